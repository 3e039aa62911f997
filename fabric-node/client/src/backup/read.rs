//! Reads and verifies a backup.

use std::io::{self, BufRead, Read as _};

use membership::hlc::Stamp;
use membership::id::Label;
use membership::record::{Body, Key};
use overlay::manifest;
use overlay::object::Kind;
use sha2::{Digest as _, Sha256};

use super::{Allocations, FORMAT, Header, ObjectLine, PackageLine, Trailer, Version};

/// Maximum line length in bytes, enough for an object with any realistic number of versions.
const LINE_MAX: u64 = 16 * 1024 * 1024;

/// The contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backup {
    /// The backup's origin.
    pub head: Header,
    /// The versions, grouped by object.
    pub versions: Vec<SavedVersion>,
    /// The number of objects.
    pub objects: u64,
    /// The packages of its Functions.
    pub packages: Vec<Vec<u8>>,
    /// The addresses that its endpoints had besides those in their specs.
    pub allocations: Allocations,
}

/// A version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedVersion {
    /// The object's domain.
    pub domain: Label,
    /// The object's kind and name.
    pub key: Key,
    /// When it was written.
    pub stamp: Stamp,
    /// The author of the version.
    pub author: String,
    /// The encoded spec; `None` for a deletion.
    pub body: Option<Body>,
}

/// Why a file cannot be used as a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading the file failed.
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file has no backup header.
    #[error("not a backup file: create one with `fabricctl backup FILE`")]
    NotABackup,
    /// Made by a later release.
    #[error("it has format {0}, and this release reads up to {FORMAT}: use the release that wrote it, or a later one")]
    Newer(u32),
    /// The last line is missing.
    #[error("it is truncated after line {0}: use another copy of it")]
    Truncated(usize),
    /// The contents do not match the digest.
    #[error("it is damaged: its digest does not match its content; use another copy of it")]
    Damaged,
    /// The digest matches, but a line cannot be parsed.
    #[error("line {line}: {why}")]
    Line {
        /// Its number, from 1.
        line: usize,
        /// What is wrong with it.
        why: String,
    },
}

impl Backup {
    /// The number of domains in the backup.
    #[must_use]
    pub fn domains(&self) -> usize {
        let mut domains: Vec<&Label> = self.versions.iter().map(|version| &version.domain).collect();
        domains.sort_unstable();
        domains.dedup();
        domains.len()
    }
}

/// Reads a whole backup. Objects are parsed only after the digest has been verified.
pub fn read(mut from: impl BufRead) -> Result<Backup, BackupError> {
    let first = line(&mut from)?;
    let head = head(&first)?;
    let mut digest = Sha256::new();
    digest.update(&first);
    let (mut lines, mut packages) = (Vec::new(), Vec::new());
    loop {
        let next = line(&mut from)?;
        if next.last() != Some(&b'\n') {
            return Err(BackupError::Truncated(lines.len() + packages.len() + 1));
        }
        if let Ok(tail) = serde_json::from_slice::<Trailer>(&next) {
            verify_trailer(&tail, digest, lines.len(), &mut from)?;
            let (versions, allocations) = objects(&lines)?;
            return Ok(Backup {
                allocations,
                head,
                versions,
                objects: tail.objects,
                packages,
            });
        }
        digest.update(&next);
        match serde_json::from_slice(&next) {
            Ok(PackageLine { package }) => packages.push(
                data_encoding::BASE64
                    .decode(package.as_bytes())
                    .map_err(|_| BackupError::Damaged)?,
            ),
            Err(_) => lines.push(next),
        }
    }
}

fn line(from: &mut impl BufRead) -> Result<Vec<u8>, BackupError> {
    let mut line = Vec::new();
    from.take(LINE_MAX).read_until(b'\n', &mut line)?;
    Ok(line)
}

fn head(line: &[u8]) -> Result<Header, BackupError> {
    let value: serde_json::Value = serde_json::from_slice(line).map_err(|_| BackupError::NotABackup)?;
    let format = value.get("fabric_backup").and_then(serde_json::Value::as_u64);
    match format.map(u32::try_from) {
        None | Some(Ok(0)) => Err(BackupError::NotABackup),
        Some(Ok(format)) if (1..=FORMAT).contains(&format) => {
            serde_json::from_value(value).map_err(|_| BackupError::Damaged)
        }
        Some(format) => Err(BackupError::Newer(format.unwrap_or(u32::MAX))),
    }
}

/// Checks the trailer's digest and object count, and that no data follows it.
fn verify_trailer(tail: &Trailer, digest: Sha256, objects: usize, from: &mut impl BufRead) -> Result<(), BackupError> {
    let found = data_encoding::HEXLOWER.encode(&digest.finalize());
    let goes_on = !line(from)?.is_empty();
    if found != tail.sha256 || u64::try_from(objects).ok() != Some(tail.objects) || goes_on {
        return Err(BackupError::Damaged);
    }
    Ok(())
}

fn objects(lines: &[Vec<u8>]) -> Result<(Vec<SavedVersion>, Allocations), BackupError> {
    let (mut all, mut allocations) = (Vec::new(), Allocations::new());
    for (index, bytes) in lines.iter().enumerate() {
        // Line numbers start at 1, and line 1 is the header.
        let wrong = |why: String| BackupError::Line { line: index + 2, why };
        let line: ObjectLine = serde_json::from_slice(bytes).map_err(|error| wrong(error.to_string()))?;
        for version in &line.versions {
            all.push(parse_version(&line, version).map_err(wrong)?);
        }
        if !line.addresses.is_empty()
            && let (Ok(domain), Ok(name)) = (line.domain.parse(), line.name.parse())
        {
            allocations.entry(domain).or_default().insert(name, line.addresses);
        }
    }
    Ok((all, allocations))
}

fn parse_version(line: &ObjectLine, version: &Version) -> Result<SavedVersion, String> {
    let ObjectLine { domain, kind, name, .. } = line;
    let domain: Label = domain.parse().map_err(|error| format!("domain: {error}"))?;
    let body = match (&version.spec, &version.body) {
        (None, body) => body.clone(),
        (Some(spec), _) => {
            let object = match kind.parse() {
                Ok(Kind::Domain) => serde_json::json!({"kind": kind, "name": name, "spec": spec}),
                Ok(_) => serde_json::json!({"kind": kind, "domain": domain, "name": name, "spec": spec}),
                Err(error) => return Err(error.to_string()),
            };
            Some(encode_spec(&object.to_string())?)
        }
    };
    Ok(SavedVersion {
        domain,
        key: Key::new(kind, name),
        stamp: Stamp {
            millis: version.millis,
            logical: version.logical,
        },
        author: version.author.clone(),
        body,
    })
}

/// Encodes a manifest's spec as a record body.
fn encode_spec(manifest: &str) -> Result<Body, String> {
    let read = manifest::parse("backup", manifest).map_err(|errors| {
        let errors: Vec<String> = errors
            .iter()
            .map(|error| format!("{}: {}", error.path, error.cause))
            .collect();
        errors.join("; ")
    })?;
    let object = read.first().ok_or("there is no object in it")?;
    Ok(object.object.spec.encode())
}
