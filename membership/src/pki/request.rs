//! Certificate signing requests for users (PKCS #10, RFC 2986), so that the private key never leaves the user's
//! machine. Only a request's public key and signature are used; the CA decides the certificate's contents.

use rcgen::{CertificateParams, CertificateSigningRequestParams, PKCS_ED25519, PublicKeyData as _};

use super::authority::{RcgenSigner, subject_name};
use super::identity::NodeKey;
use super::{PkiError, encode_pem};
use crate::id::Label;

/// Maximum size of a request, in bytes.
const REQUEST_MAX: usize = 16 * 1024;

/// Creates a signed request in PEM.
pub fn make(key: &NodeKey, name: &Label) -> Result<String, PkiError> {
    let failed = |error: rcgen::Error| PkiError::Issue(error.to_string());
    let mut params = CertificateParams::default();
    params.distinguished_name = subject_name(name.to_string());
    let request = params.serialize_request(&RcgenSigner(key)).map_err(failed)?;
    encode_pem("CERTIFICATE REQUEST", request.der())
}

/// Verifies a request's (PEM) signature and returns its Ed25519 public key.
pub fn public_key(pem: &str) -> Result<[u8; 32], PkiError> {
    if pem.len() > REQUEST_MAX {
        return Err(PkiError::Request(format!("larger than {REQUEST_MAX} bytes")));
    }
    let request =
        CertificateSigningRequestParams::from_pem(pem).map_err(|error| PkiError::Request(error.to_string()))?;
    let key = &request.public_key;
    if *key.algorithm() != PKCS_ED25519 {
        return Err(PkiError::Request("its key is not of the kind Ed25519".to_owned()));
    }
    let wrong = |_| PkiError::Request("its key has a wrong length".to_owned());
    key.der_bytes().try_into().map_err(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_validly_signed_request_yields_its_key() {
        let (key, name) = (NodeKey::from_seed(&[1; 32]), "alice".parse().unwrap());
        let request = make(&key, &name).unwrap();
        assert_eq!(public_key(&request), Ok(key.public()));
        // Insert this key into a request signed with another key.
        let other = make(&NodeKey::from_seed(&[2; 32]), &name).unwrap();
        let forged = splice(&request, &other, &key.public());
        assert!(matches!(public_key(&forged), Err(PkiError::Request(_))));
        for junk in [
            "",
            "alice",
            "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n",
        ] {
            assert!(matches!(public_key(junk), Err(PkiError::Request(_))), "{junk}");
        }
        assert!(matches!(
            public_key(&"x".repeat(REQUEST_MAX + 1)),
            Err(PkiError::Request(_))
        ));
    }

    /// Returns `other` with its public key replaced by that of `request`.
    fn splice(request: &str, other: &str, mine: &[u8; 32]) -> String {
        use rustls::pki_types::{CertificateSigningRequestDer, pem::PemObject as _};
        let der = |pem: &str| CertificateSigningRequestDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (request, mut forged) = (der(request), der(other).to_vec());
        let at = request.windows(32).position(|window| window == mine).unwrap();
        forged[at..at + 32].copy_from_slice(mine);
        encode_pem("CERTIFICATE REQUEST", &forged).unwrap()
    }

    #[test]
    fn non_ed25519_key_is_refused() {
        let key = rcgen::KeyPair::generate().unwrap();
        let request = CertificateParams::default().serialize_request(&key).unwrap();
        assert!(matches!(public_key(&request.pem().unwrap()), Err(PkiError::Request(why)) if why.contains("kind")));
    }
}
