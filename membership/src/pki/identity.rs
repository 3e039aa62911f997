//! A node's key and the machine that it belongs to.
//!
//! The key and the store belong together. A host that loses them becomes a different node, and a copy of them must not
//! run on another machine.

use std::fmt;
use std::path::Path;

use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use ed25519_dalek::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, KeypairBytes};
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

pub use crate::compat::pki_identity::*;
use crate::id::NodeId;
use crate::record::signed::Signer;

/// Where Linux keeps the id of the machine (machine-id(5)).
const MACHINE_ID: &str = "/etc/machine-id";

/// Why a private key could not be parsed or encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Not PKCS#8 PEM (RFC 5958, RFC 7468) of an Ed25519 key.
    #[error("not an Ed25519 private key in PKCS#8 PEM")]
    Format,
}

/// The Ed25519 private key of a node or a certificate authority. It is zeroized on drop and never printed.
#[derive(Clone)]
pub struct NodeKey {
    signing: SigningKey,
    public: [u8; 32],
}

impl NodeKey {
    /// Generates a random key.
    #[must_use]
    pub fn generate() -> Self {
        let mut seed = Zeroizing::new([0; 32]);
        rand::fill(&mut seed[..]);
        Self::from_seed(&seed)
    }

    /// Derives the key from a 32-byte secret seed.
    #[must_use]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self::from(SigningKey::from_bytes(seed))
    }

    /// Parses a key in PKCS#8 PEM, as written by `to_pem`.
    pub fn from_pem(text: &str) -> Result<Self, KeyError> {
        SigningKey::from_pkcs8_pem(text)
            .map(Self::from)
            .map_err(|_| KeyError::Format)
    }

    /// Encodes the key as PKCS#8 version 1 (without the public key), which every library can read.
    pub fn to_pem(&self) -> Result<Zeroizing<String>, KeyError> {
        self.pair().to_pkcs8_pem(LineEnding::LF).map_err(|_| KeyError::Format)
    }

    /// Like `to_pem`, in DER.
    pub(crate) fn to_der(&self) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let document = self.pair().to_pkcs8_der().map_err(|_| KeyError::Format)?;
        Ok(Zeroizing::new(document.as_bytes().to_vec()))
    }

    fn pair(&self) -> KeypairBytes {
        KeypairBytes {
            secret_key: self.signing.to_bytes(),
            public_key: None,
        }
    }

    /// The public key.
    #[must_use]
    pub fn public(&self) -> [u8; 32] {
        self.public
    }

    pub(crate) fn public_ref(&self) -> &[u8; 32] {
        &self.public
    }

    /// The node ID derived from this key.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId::of_key(&self.public())
    }

    /// Signs a message (RFC 8032). The caller must prefix it with a unique domain separation string.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> [u8; 64] {
        self.signing.sign(message).to_bytes()
    }

    /// Deterministically derives a 32-byte secret for a purpose other than signing.
    #[must_use]
    pub(crate) fn derive(&self, purpose: &str) -> Zeroizing<[u8; 32]> {
        let mut hash = Sha256::new_with_prefix(b"fabric derived key\0");
        hash.update(purpose.as_bytes());
        hash.update(b"\0");
        hash.update(Zeroizing::new(self.signing.to_bytes()).as_slice());
        Zeroizing::new(hash.finalize().into())
    }
}

impl Signer for NodeKey {
    fn id(&self) -> NodeId {
        Self::id(self)
    }

    fn sign(&self, message: &[u8]) -> [u8; 64] {
        Self::sign(self, message)
    }
}

impl From<SigningKey> for NodeKey {
    fn from(signing: SigningKey) -> Self {
        Self {
            public: signing.verifying_key().to_bytes(),
            signing,
        }
    }
}

impl fmt::Debug for NodeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.id())
    }
}

/// Whether the holder of `public` signed `message`. Verification is strict, to rule out malleable signatures.
#[must_use]
pub fn verify(public: &[u8; 32], message: &[u8], signature: &[u8; 64]) -> bool {
    VerifyingKey::from_bytes(public)
        .is_ok_and(|key| key.verify_strict(message, &Signature::from_bytes(signature)).is_ok())
}

/// The hash that binds a store to this machine, or `None` where there is no machine id.
#[must_use]
pub fn machine_hash() -> Option<String> {
    machine_hash_at(Path::new(MACHINE_ID))
}

/// Returns a keyed hash of the machine ID at `path`, since the ID itself is confidential (machine-id(5)).
fn machine_hash_at(path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    let id = text.trim();
    let hash = Sha256::new_with_prefix(b"fabric machine binding\0")
        .chain_update(id.as_bytes())
        .finalize();
    (!id.is_empty()).then(|| data_encoding::HEXLOWER.encode(&hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_through_pem() {
        let key = NodeKey::generate();
        let back = NodeKey::from_pem(&key.to_pem().unwrap()).unwrap();
        assert_eq!(back.public(), key.public());
        assert_eq!(key.id(), NodeId::of_key(&key.public()));
        assert!(matches!(
            NodeKey::from_pem("-----BEGIN PRIVATE KEY-----"),
            Err(KeyError::Format)
        ));
    }

    #[test]
    fn signature_is_bound_to_key_and_message() {
        let (key, other) = (NodeKey::generate(), NodeKey::generate());
        let signature = key.sign(b"word");
        assert!(verify(&key.public(), b"word", &signature));
        assert!(!verify(&key.public(), b"another", &signature));
        assert!(!verify(&other.public(), b"word", &signature));
    }

    #[test]
    fn debug_does_not_show_the_key() {
        let key = NodeKey::from_seed(&[0x5a; 32]);
        assert_eq!(format!("{key:?}"), format!("NodeKey({})", key.id()));
    }

    #[test]
    fn derived_keys_are_stable_and_differ_by_purpose() {
        let key = NodeKey::from_seed(&[1; 32]);
        assert_eq!(*key.derive("a"), *key.derive("a"));
        assert_ne!(*key.derive("a"), *key.derive("b"));
    }

    #[test]
    fn machine_hash_is_unique_and_hides_machine_id() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (dir.path().join("one"), dir.path().join("two"));
        std::fs::write(&one, "0123456789abcdef0123456789abcdef\n").unwrap();
        std::fs::write(&two, "1123456789abcdef0123456789abcdef\n").unwrap();
        let bound = machine_hash_at(&one).unwrap();
        assert!(!bound.contains("0123456789abcdef"));
        assert_ne!(Some(&bound), machine_hash_at(&two).as_ref());
        assert_eq!(machine_hash_at(&dir.path().join("none")), None);
    }
}
