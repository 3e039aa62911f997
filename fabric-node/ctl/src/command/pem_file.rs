//! Writes identity and certificate files.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::error::Problem;

/// Converts an I/O error on an identity file to a command error.
pub(crate) fn file_problem(path: &Path, error: io::Error) -> Problem {
    let why = error.to_string();
    let path = path.to_owned();
    match error.kind() {
        io::ErrorKind::PermissionDenied => Problem::Identity { path, why },
        io::ErrorKind::AlreadyExists => Problem::File {
            path,
            message: "the file already exists; choose another name, or replace it with --force".to_owned(),
        },
        _ => Problem::File { path, message: why },
    }
}

/// Atomically writes the concatenated parts to a file with mode 0600. Overwrites only with `force`.
pub(crate) fn write(path: &Path, parts: &[&str], force: bool) -> io::Result<()> {
    let draft = temp_path(path);
    let written = write_temp(&draft, parts).and_then(|()| match force {
        true => std::fs::rename(&draft, path),
        // Unlike a rename, this fails if the file exists.
        false => std::fs::hard_link(&draft, path).and_then(|()| std::fs::remove_file(&draft)),
    });
    if written.is_err() {
        // Best effort: report the original error.
        let _gone = std::fs::remove_file(&draft);
    }
    written
}

fn write_temp(draft: &Path, parts: &[&str]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(draft)?;
    for part in parts {
        file.write_all(part.as_bytes())?;
    }
    file.sync_all()
}

/// A temporary name in the file's directory, unique to this process.
fn temp_path(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(format!(".{}.draft", std::process::id()));
    path.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn file_is_private_and_overwritten_only_with_force() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("alice.pem");
        write(&path, &["one\n", "two\n"], false).expect("written");
        let mode = std::fs::metadata(&path).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let again = write(&path, &["three"], false).expect_err("the file exists");
        assert_eq!(again.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), "one\ntwo\n");
        write(&path, &["three"], true).expect("replaced");
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), "three");
        assert_eq!(
            std::fs::read_dir(dir.path()).expect("readable").count(),
            1,
            "no temporary file is left"
        );
        assert!(write(&dir.path().join("none/alice.pem"), &["x"], false).is_err());
    }
}
