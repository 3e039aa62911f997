//! The identity file: a user's key and certificate, and the cluster's roots.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use membership::identity::NodeKey;
use membership::pki::{PkiError, Roots, User};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::ctl::error::Problem;
use crate::wallclock;

/// Maximum number of bytes read from the file.
const FILE_MAX: u64 = 64 * 1024;
const KEY_BEGIN: &str = "-----BEGIN PRIVATE KEY-----";
const KEY_END: &str = "-----END PRIVATE KEY-----";

/// A user's credentials, and the roots for verifying the cluster's nodes.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) key: NodeKey,
    /// The user's certificate (DER).
    pub(crate) certificate: Bytes,
    pub(crate) roots: Roots,
}

impl Identity {
    /// Reads the file. Refuses a certificate that is not currently valid.
    pub(crate) fn read(path: &Path) -> Result<Self, Problem> {
        let text = text(path).map_err(|error| file_problem(path, error))?;
        Self::parse(&text).map_err(|wrong| match wrong {
            ParseError::Form(message) => Problem::File {
                path: path.to_owned(),
                message: format!("no identity: {message}; create one with `fabricctl user create`"),
            },
            ParseError::Certificate(error) => Problem::Identity {
                path: path.to_owned(),
                why: error.to_string(),
            },
        })
    }

    fn parse(text: &str) -> Result<Self, ParseError> {
        let key = key(text).ok_or(ParseError::Form("it has no Ed25519 private key"))?;
        let mut certificates = Vec::new();
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
            let certificate = certificate.map_err(|_| ParseError::Form("a certificate in it is damaged"))?;
            certificates.push(Bytes::from(certificate.to_vec()));
        }
        let Some((certificate, roots)) = certificates.split_first().filter(|(_, roots)| !roots.is_empty()) else {
            return Err(ParseError::Form("it must have a certificate and the cluster's roots"));
        };
        let cluster = User::parse(certificate)?.cluster;
        let roots = Roots::new(cluster, roots)?;
        roots.check_user(certificate, wallclock::since_epoch())?;
        Ok(Self {
            key,
            certificate: certificate.clone(),
            roots,
        })
    }
}

/// Why the contents of a file are not a valid identity.
enum ParseError {
    Form(&'static str),
    Certificate(PkiError),
}

impl From<PkiError> for ParseError {
    fn from(error: PkiError) -> Self {
        Self::Certificate(error)
    }
}

fn key(text: &str) -> Option<NodeKey> {
    let begin = text.find(KEY_BEGIN)?;
    let end = begin + text.get(begin..)?.find(KEY_END)? + KEY_END.len();
    NodeKey::from_pem(text.get(begin..end)?).ok()
}

fn text(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    File::open(path)?.take(FILE_MAX).read_to_string(&mut text)?;
    Ok(text)
}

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
pub(crate) fn write(path: &Path, parts: &[&str], applied_state: bool) -> io::Result<()> {
    let draft = temp_path(path);
    let written = write_temp(&draft, parts).and_then(|()| match applied_state {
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

    #[test]
    fn invalid_identity_file_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.pem");
        assert!(matches!(Identity::read(&path), Err(Problem::File { .. })));
        let key = NodeKey::generate().to_pem().expect("PEM").to_string();
        for text in ["", "junk", &key, &format!("{KEY_END}{KEY_BEGIN}")] {
            std::fs::write(&path, text).expect("written");
            let wrong = Identity::read(&path).expect_err(text);
            assert_eq!(wrong.exit().code(), 2, "{wrong}");
            assert!(wrong.to_string().contains("no identity"), "{wrong}");
        }
    }
}
