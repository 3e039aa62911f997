//! Reads manifests from files, directories and standard input.

use std::io::Read;
use std::path::{Path, PathBuf};

use overlay::manifest::TEXT_MAX;

use crate::api::types::Manifest;
use crate::ctl::error::Problem;

/// All manifests, those of a directory by name.
pub(crate) fn read(paths: &[PathBuf], recursive: bool) -> Result<Vec<Manifest>, Problem> {
    let mut manifests = Vec::new();
    for path in paths {
        if path.as_os_str() == "-" {
            manifests.push(Manifest {
                source: "stdin".to_owned(),
                text: text(path, std::io::stdin())?,
            });
        } else if path.is_dir() {
            let files = files_in(path, recursive)?;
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

fn files_in(directory: &Path, recursive: bool) -> Result<Vec<PathBuf>, Problem> {
    let wrong = |message: String| Problem::File {
        path: directory.to_owned(),
        message,
    };
    let entries = std::fs::read_dir(directory).map_err(|error| wrong(error.to_string()))?;
    let paths: Result<Vec<PathBuf>, _> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
    // Editors keep hidden copies and locks beside the files.
    let is_hidden = |path: &PathBuf| {
        path.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    };
    let is_manifest = |path: &PathBuf| {
        path.extension()
            .and_then(|ending| ending.to_str())
            .is_some_and(|ending| matches!(&*ending.to_ascii_lowercase(), "yaml" | "yml" | "json"))
    };
    let mut files = Vec::new();
    for path in paths
        .map_err(|error| wrong(error.to_string()))?
        .into_iter()
        .filter(|it| !is_hidden(it))
    {
        if recursive && path.is_dir() && !path.is_symlink() {
            files.extend(files_in(&path, true)?);
        } else if is_manifest(&path) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn open(path: &Path) -> Result<Manifest, Problem> {
    let wrong = |error: std::io::Error| Problem::File {
        path: path.to_owned(),
        message: error.to_string(),
    };
    let file = std::fs::File::open(path).map_err(wrong)?;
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
        return Err(invalid(format!("larger than {TEXT_MAX} bytes; apply it in parts")));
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
    fn a_directory_gives_its_manifests_by_name() {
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
    fn what_cannot_be_read_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let missing = dir.path().join("missing.yaml");
        let error = read(&[missing], false).expect_err("missing").to_string();
        assert!(error.contains("missing.yaml"), "{error}");
        let error = read(&[dir.path().to_owned()], false).expect_err("empty").to_string();
        assert!(error.contains("no .yaml"), "{error}");
    }
    #[test]
    fn what_is_no_text_is_an_invalid_manifest_with_its_line() {
        let bad = text("red.yaml".as_ref(), &b"kind: Domain\nname: \xff\n"[..]).expect_err("not UTF-8");
        assert_eq!(bad.exit(), crate::exit::Exit::InvalidManifest);
        assert!(bad.text().contains("red.yaml: line 2: not UTF-8"), "{}", bad.text());
        let huge = text("red.yaml".as_ref(), std::io::repeat(b'x')).expect_err("endless");
        assert_eq!(huge.exit(), crate::exit::Exit::InvalidManifest);
    }
}
