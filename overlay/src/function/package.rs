//! The package file. Lengths are 32-bit big-endian, and the signature covers all bytes before the key.
//!
//! ```text
//! "FABRICF1" | length | manifest (JSON) | length | eBPF object | Ed25519 key (32) | signature (64)
//! ```

use std::fmt;

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::manifest::FunctionManifest;

const MAGIC: &[u8] = b"FABRICF1";
/// Maximum package size in bytes, so that a package fits in one RPC between nodes.
pub const PACKAGE_MAX: usize = 512 * 1024;

/// A parsed package, whose signature is valid if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    pub manifest: FunctionManifest,
    /// The ELF file.
    pub object: Vec<u8>,
    /// The signer's public key; `None` if unsigned.
    pub signer: Option<Signer>,
}

/// Why a package is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PackageError {
    /// The magic number is missing.
    #[error("not a function package; `fabricctl function build` makes one")]
    Format,
    /// The file is larger than [`PACKAGE_MAX`].
    #[error("the package is larger than 512 KiB")]
    TooLarge,
    /// The section lengths do not match the file size.
    #[error("the package is truncated or has trailing bytes")]
    Truncated,
    /// The signature does not match.
    #[error("the signature is invalid: the package was altered after it was signed")]
    Signature,
    /// The manifest is invalid.
    #[error("invalid manifest: {0}")]
    Manifest(String),
    /// The package has no signature, but needs one.
    #[error("the package is unsigned; sign it with `fabricctl function sign`")]
    Unsigned,
}

impl Package {
    /// Parses a file and verifies its signature.
    pub fn parse(bytes: &[u8]) -> Result<Self, PackageError> {
        if bytes.len() > PACKAGE_MAX {
            return Err(PackageError::TooLarge);
        }
        let (manifest, rest) = section(bytes.strip_prefix(MAGIC).ok_or(PackageError::Format)?)?;
        let (object, trailer) = section(rest)?;
        let signer = (!trailer.is_empty())
            .then(|| verify(&bytes[..bytes.len() - trailer.len()], trailer))
            .transpose()?;
        let manifest: FunctionManifest = serde_json::from_slice(manifest)
            .map_err(|error| PackageError::Manifest(error.to_string().escape_debug().to_string()))?;
        manifest.check().map_err(PackageError::Manifest)?;
        Ok(Self {
            manifest,
            object: object.to_vec(),
            signer,
        })
    }

    /// Serializes the package, and signs it if a key is given.
    #[must_use]
    pub fn encode(&self, key: Option<&SigningKey>) -> Vec<u8> {
        let manifest = serde_json::to_vec(&self.manifest).expect("a manifest has only string keys");
        let mut bytes = MAGIC.to_vec();
        for section in [&manifest, &self.object] {
            bytes.extend((section.len() as u32).to_be_bytes());
            bytes.extend(section);
        }
        if let Some(key) = key {
            let signature = key.sign(&bytes).to_bytes();
            bytes.extend(key.verifying_key().to_bytes().into_iter().chain(signature));
        }
        bytes
    }
}

fn section(bytes: &[u8]) -> Result<(&[u8], &[u8]), PackageError> {
    let (length, rest) = bytes.split_first_chunk().ok_or(PackageError::Truncated)?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        .ok_or(PackageError::Truncated)
}

fn verify(content: &[u8], trailer: &[u8]) -> Result<Signer, PackageError> {
    let (key, signature) = trailer.split_first_chunk().ok_or(PackageError::Truncated)?;
    let signature = Signature::from_slice(signature).map_err(|_| PackageError::Truncated)?;
    VerifyingKey::from_bytes(key)
        .and_then(|key| key.verify_strict(content, &signature))
        .map_err(|_| PackageError::Signature)?;
    Ok(Signer(*key))
}

macro_rules! prefixed_hex {
    ($($(#[$doc:meta])+ $name:ident $prefix:literal;)+) => {$(
        $(#[$doc])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(pub [u8; 32]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}{}", $prefix, HEX.encode(&self.0))
            }
        }

        impl TryFrom<String> for $name {
            type Error = &'static str;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                let bytes = text.trim().strip_prefix($prefix).and_then(|hex| HEX.decode(hex.as_bytes()).ok()?.try_into().ok());
                bytes.map(Self).ok_or(concat!("expected `", $prefix, "` and 64 hexadecimal digits"))
            }
        }

        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }
    )+};
}

prefixed_hex! {
    /// The public key of a package's signer.
    Signer "ed25519:";
    /// The SHA-256 of a package file.
    Digest "sha256:";
}

impl Digest {
    /// The digest of a file.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }
}
