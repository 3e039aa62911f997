//! The identity file: a user's key and certificate, and the cluster's roots.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use bytes::Bytes;
use membership::identity::NodeKey;
use membership::pki::{PkiError, Roots, User};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::error::Error;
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
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let text = text(path).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => Error::Identity {
                path: path.to_owned(),
                why: error.to_string(),
            },
            _ => Error::File {
                path: path.to_owned(),
                message: error.to_string(),
            },
        })?;
        Self::parse(&text).map_err(|wrong| match wrong {
            ParseError::Form(message) => Error::File {
                path: path.to_owned(),
                message: format!("no identity: {message}; create one with `fabricctl user create NAME --role ROLE`"),
            },
            ParseError::Certificate(error) => Error::Identity {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_identity_file_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.pem");
        assert!(matches!(Identity::read(&path), Err(Error::File { .. })));
        let key = NodeKey::generate().to_pem().expect("PEM").to_string();
        for text in ["", "junk", &key, &format!("{KEY_END}{KEY_BEGIN}")] {
            std::fs::write(&path, text).expect("written");
            let wrong = Identity::read(&path).expect_err(text);
            assert!(matches!(wrong, Error::File { .. }), "{wrong}");
            assert!(wrong.to_string().contains("no identity"), "{wrong}");
        }
    }
}
