//! Signing keys and signatures.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use ed25519_dalek::SigningKey;
use ed25519_dalek::pkcs8::spki::der::pem::LineEnding;
use ed25519_dalek::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _};
use overlay::function::Signer;

use super::{open, unusable};
use crate::error::Problem;

pub(super) fn keygen(path: &Path) -> Result<Signer, Problem> {
    let key = SigningKey::from_bytes(&rand::random());
    let pem = key.to_pkcs8_pem(LineEnding::LF).map_err(unusable(path))?;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(pem.as_bytes()))
        .map_err(unusable(path))?;
    Ok(Signer(key.verifying_key().to_bytes()))
}

pub(super) fn sign(package: &Path, path: &Path) -> Result<Signer, Problem> {
    let pem = fs::read_to_string(path).map_err(unusable(path))?;
    let key = SigningKey::from_pkcs8_pem(pem.trim())
        .map_err(|_| "not an Ed25519 private key in PEM format")
        .map_err(unusable(path))?;
    fs::write(package, open(package)?.encode(Some(&key))).map_err(unusable(package))?;
    Ok(Signer(key.verifying_key().to_bytes()))
}
