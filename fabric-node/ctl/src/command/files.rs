//! Reads manifests from files, directories and standard input.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

use fabric_client::types::Manifest;
use overlay::manifest::TEXT_MAX;

use crate::error::Problem;

/// Reads all manifests. The files of a directory are sorted by name.
pub(crate) fn read(paths: &[PathBuf], recursive: bool) -> Result<Vec<Manifest>, Problem> {
    let mut manifests = Vec::new();
    for path in paths {
        if path.as_os_str() == "-" {
            manifests.push(Manifest {
                source: "stdin".to_owned(),
                text: text(path, std::io::stdin())?,
            });
        } else if path.is_dir() {
            let files = files_in(path, recursive, &mut BTreeSet::new())?;
            if files.is_empty() {
                return Err(Problem::File {
                    path: path.clone(),
                    message: "no .yaml, .yml or .json file in it; -R includes subdirectories".into(),
                });
            }
            for file in files {
                manifests.push(open(&file)?);
            }
        } else {
            manifests.push(open(path)?);
        }
    }
    Ok(manifests)
}

/// Like `read`, but with `prune` it refuses input that looks incomplete, because the missing objects would be deleted.
pub(crate) fn read_for_apply(paths: &[PathBuf], recursive: bool, prune: bool) -> Result<Vec<Manifest>, Problem> {
    let manifests = read(paths, recursive)?;
    if let Some(empty) = manifests.iter().find(|it| prune && it.text.trim().is_empty()) {
        return Err(problem(
            empty.source.as_ref(),
            "it is empty; to prune its objects, remove the file",
        ));
    }
    for directory in paths.iter().filter(|it| prune && !recursive && it.is_dir()) {
        let mut all = files_in(directory, true, &mut BTreeSet::new())?.into_iter();
        if let Some(skipped) = all.find(|path| manifests.iter().all(|it| Path::new(&it.source) != path)) {
            return Err(problem(
                &skipped,
                "it is in a subdirectory, so its objects would be pruned; use -R, or name the files",
            ));
        }
    }
    Ok(manifests)
}

/// Follows symbolic links, and visits each directory once.
fn files_in(directory: &Path, recursive: bool, visited: &mut BTreeSet<PathBuf>) -> Result<Vec<PathBuf>, Problem> {
    let (wrong, mut files) = (|error| problem(directory, error), Vec::new());
    if !visited.insert(directory.canonicalize().map_err(wrong)?) {
        return Ok(files);
    }
    for entry in std::fs::read_dir(directory).map_err(wrong)? {
        let path = entry.map_err(wrong)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        if name.starts_with('.') {
            // Editors keep hidden copies and locks beside the files.
        } else if recursive && path.metadata().map_err(|error| problem(&path, error))?.is_dir() {
            files.extend(files_in(&path, true, visited)?);
        } else if [".yaml", ".yml", ".json"].iter().any(|it| name.ends_with(it)) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn problem(path: &Path, message: impl ToString) -> Problem {
    Problem::File {
        path: path.to_owned(),
        message: message.to_string(),
    }
}

fn open(path: &Path) -> Result<Manifest, Problem> {
    let file = std::fs::File::open(path).map_err(|error| problem(path, error))?;
    Ok(Manifest {
        source: path.display().to_string(),
        text: text(path, file)?,
    })
}

fn text(path: &Path, from: impl Read) -> Result<String, Problem> {
    let invalid = |message: String| Problem::Manifest {
        path: path.to_owned(),
        message,
    };
    let mut bytes = Vec::new();
    from.take(TEXT_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Problem::File {
            path: path.to_owned(),
            message: error.to_string(),
        })?;
    if bytes.len() > TEXT_MAX {
        return Err(invalid(format!(
            "larger than {TEXT_MAX} bytes; split it, and apply the parts without --prune"
        )));
    }
    String::from_utf8(bytes).or_else(|error| {
        if let Some(text) = overlay::text::decode(error.as_bytes().into()) {
            return Ok(text);
        }
        let good = error
            .as_bytes()
            .get(..error.utf8_error().valid_up_to())
            .unwrap_or_default();
        let line = good.iter().filter(|byte| **byte == b'\n').count() + 1;
        Err(invalid(format!("line {line}: not UTF-8; save it in that encoding")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_manifests_are_read_in_name_order() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["b.yaml", "a.json", "notes.txt", ".hidden.yaml", ".#lock.json"] {
            std::fs::write(dir.path().join(name), name).expect("written");
        }
        let texts: Vec<_> = read(&[dir.path().to_owned()], false)
            .expect("read")
            .into_iter()
            .map(|m| m.text)
            .collect();
        assert_eq!(texts, ["a.json", "b.yaml"]);
    }

    #[test]
    fn missing_file_and_empty_directory_are_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let missing = dir.path().join("missing.yaml");
        let error = read(&[missing], false).expect_err("missing").to_string();
        assert!(error.contains("missing.yaml"), "{error}");
        let error = read(&[dir.path().to_owned()], false).expect_err("empty").to_string();
        assert!(error.contains("no .yaml"), "{error}");
    }
    #[test]
    fn non_utf8_or_oversized_input_is_invalid_manifest() {
        let bad = text("red.yaml".as_ref(), &b"kind: Domain\nname: \xff\n"[..]).expect_err("not UTF-8");
        assert_eq!(bad.exit(), fabric_client::exit::Exit::InvalidManifest);
        assert!(bad.text().contains("red.yaml: line 2: not UTF-8"), "{}", bad.text());
        let huge = text("red.yaml".as_ref(), std::io::repeat(b'x')).expect_err("endless");
        assert_eq!(huge.exit(), fabric_client::exit::Exit::InvalidManifest);
    }
}
