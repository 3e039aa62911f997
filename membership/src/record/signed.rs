//! Values with their Ed25519 signatures (RFC 8032).
//!
//! A [`Signed`] value was signed locally, verified, or read from this node's own disk. Which keys are trusted is left
//! to the [`Keyring`].
//!
//! ```text
//!  Raw:  signature (64) | format (1) | postcard of the value          at most Content::SIZE_MAX bytes
//!  signed, and hashed to the record's digest:  context | 0x00 | format | postcard of the value
//! ```
//!
//! [`Keyring`]: crate::record::keyring::Keyring

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use ed25519_dalek::VerifyingKey;
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize};

use crate::id::NodeId;
use crate::record::{Body, Digest, Fact, Head, Intent, LARGE_RECORD_MAX, RECORD_MAX};

/// Bytes of an Ed25519 signature.
pub const SIGNATURE_LEN: usize = 64;

/// The only encoding version of signed values.
const FORMAT: u8 = 1;

/// Signs on behalf of a node. Implemented by the owner of the private key.
pub trait Signer {
    /// The node it signs as.
    fn id(&self) -> NodeId;

    /// The Ed25519 signature over exactly this message.
    fn sign(&self, message: &[u8]) -> [u8; SIGNATURE_LEN];
}

/// A type whose values are signed.
pub trait Content: Serialize + DeserializeOwned {
    /// Domain separation string, so that a signature over one type is never valid for another.
    const CONTEXT: &'static str;
    /// The largest record that may be signed.
    const SIZE_MAX: usize = RECORD_MAX;

    /// The node that must have signed the value.
    fn signer(&self) -> NodeId;

    /// The value's body, if it has one. It must be the last encoded field.
    fn body(&mut self) -> Option<&mut Body>;
}

impl Content for Fact {
    const CONTEXT: &'static str = "fabric fact";

    fn signer(&self) -> NodeId {
        self.origin
    }

    fn body(&mut self) -> Option<&mut Body> {
        self.body.as_mut()
    }
}

impl Content for Head {
    const CONTEXT: &'static str = "fabric head";

    fn signer(&self) -> NodeId {
        self.origin
    }

    fn body(&mut self) -> Option<&mut Body> {
        None
    }
}

impl Content for Intent {
    const CONTEXT: &'static str = "fabric intent";
    const SIZE_MAX: usize = LARGE_RECORD_MAX;

    fn signer(&self) -> NodeId {
        self.dot.writer
    }

    fn body(&mut self) -> Option<&mut Body> {
        self.body.as_mut()
    }
}

/// Why bytes are not a signed value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignedError {
    /// Larger than [`Content::SIZE_MAX`].
    #[error("a record of {0} bytes is too large")]
    TooLarge(usize),
    /// Shorter than a signature, trailing bytes, or not the expected type.
    #[error("a record is malformed")]
    Malformed,
    /// Written by a later version of the software.
    #[error("a record has format {0}, only format {FORMAT} is supported")]
    Format(u8),
    /// The signature does not verify against this node's key.
    #[error("a record has a bad signature of node {0}")]
    BadSignature(NodeId),
}

/// The undecoded wire and disk form of a signed value. At most [`LARGE_RECORD_MAX`] bytes.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Raw(Bytes);

impl Raw {
    /// Wraps bytes from disk or the wire, checking only their length.
    pub fn new(bytes: Bytes) -> Result<Self, SignedError> {
        match bytes.len() {
            len if len > LARGE_RECORD_MAX => Err(SignedError::TooLarge(len)),
            len if len <= SIGNATURE_LEN => Err(SignedError::Malformed),
            _ => Ok(Self(bytes)),
        }
    }

    /// The encoded record, including its signature.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The length in bytes.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The last `len` bytes, without copying.
    fn tail(&self, len: usize) -> Option<Bytes> {
        Some(self.0.slice(self.len().checked_sub(len)?..))
    }

    fn split(&self) -> Option<(&[u8; SIGNATURE_LEN], &[u8])> {
        self.0.split_first_chunk()
    }
}

impl fmt::Debug for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Raw({} bytes)", self.0.len())
    }
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(RawVisitor)
    }
}

/// Checks the length before copying.
struct RawVisitor;

impl de::Visitor<'_> for RawVisitor {
    type Value = Raw;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a signed record of at most {LARGE_RECORD_MAX} bytes")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Raw, E> {
        if bytes.len() > LARGE_RECORD_MAX || bytes.len() <= SIGNATURE_LEN {
            return Err(E::invalid_length(bytes.len(), &self));
        }
        Ok(Raw(Bytes::copy_from_slice(bytes)))
    }
}

/// A value with the exact bytes that its author signed, which are stored and relayed. Clones share the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signed<T>(Arc<Parts<T>>);

#[derive(Debug, PartialEq, Eq)]
struct Parts<T> {
    value: T,
    raw: Raw,
    digest: Digest,
}

impl<T> Signed<T> {
    /// The value.
    pub fn value(&self) -> &T {
        &self.0.value
    }

    /// The bytes to store and relay.
    pub fn raw(&self) -> &Raw {
        &self.0.raw
    }

    /// The record's digest. It covers the signed message, but not the signature.
    pub fn digest(&self) -> Digest {
        self.0.digest
    }
}

impl<T: Content> Signed<T> {
    /// Signs a value as its author.
    pub fn sign(value: T, signer: &dyn Signer) -> Result<Self, SignedError> {
        let payload = postcard::to_extend(&value, vec![FORMAT]).map_err(|_| SignedError::Malformed)?;
        let message = message(T::CONTEXT, &payload);
        let digest = Digest::of(&[&message]);
        let raw = Raw::new([signer.sign(&message).as_slice(), &payload].concat().into())?;
        if raw.len() > T::SIZE_MAX {
            return Err(SignedError::TooLarge(raw.len()));
        }
        Ok(Self::new(value, raw, digest))
    }

    /// Decodes a value, then checks that `key` belongs to its signer and that the signature is valid.
    pub fn verify(raw: Raw, key: &VerifyingKey) -> Result<Self, SignedError> {
        let signed = Self::decode_unverified(raw)?;
        signed.check(key)?;
        Ok(signed)
    }

    /// Verifies a value from [`Self::decode_unverified`]: `key` must belong to its signer, and the signature must be
    /// valid.
    pub fn check(&self, key: &VerifyingKey) -> Result<(), SignedError> {
        let signer = self.value().signer();
        let (signature, payload) = self.raw().split().ok_or(SignedError::Malformed)?;
        let good = NodeId::of_key(key.as_bytes()) == signer && check(key, T::CONTEXT, payload, signature);
        good.ok_or(SignedError::BadSignature(signer))
    }

    /// Decodes a value without checking its signature. Use it only for data from this node's own disk, or to find out
    /// which key to verify with.
    pub fn decode_unverified(raw: Raw) -> Result<Self, SignedError> {
        let (_, payload) = raw.split().ok_or(SignedError::Malformed)?;
        let value = match payload {
            [FORMAT, value @ ..] => match postcard::take_from_bytes(value) {
                Ok((value, [])) => value,
                _ => return Err(SignedError::Malformed),
            },
            [format, ..] => return Err(SignedError::Format(*format)),
            [] => return Err(SignedError::Malformed),
        };
        let digest = Digest::of(&[T::CONTEXT.as_bytes(), &[0], payload]);
        Ok(Self::new(value, raw, digest))
    }

    /// Makes the body share the tail of the signed bytes, to avoid a second copy of every object in memory.
    fn new(mut value: T, raw: Raw, digest: Digest) -> Self {
        if let Some(body) = value.body()
            && let Some(signed) = raw.tail(body.bytes.len()).filter(|signed| *signed == body.bytes)
        {
            body.bytes = signed;
        }
        Self(Arc::new(Parts { value, raw, digest }))
    }
}

/// Signs a payload that is not a record, under its own domain separation string.
#[must_use]
pub fn sign_bytes(signer: &dyn Signer, context: &str, payload: &[u8]) -> [u8; SIGNATURE_LEN] {
    signer.sign(&message(context, payload))
}

/// Whether `key` signed these bytes under this context.
#[must_use]
pub fn check(key: &VerifyingKey, context: &str, payload: &[u8], signature: &[u8; SIGNATURE_LEN]) -> bool {
    let signature = ed25519_dalek::Signature::from_bytes(signature);
    key.verify_strict(&message(context, payload), &signature).is_ok()
}

fn message(context: &str, payload: &[u8]) -> Vec<u8> {
    [context.as_bytes(), &[0], payload].concat()
}
