//! The backup format: the objects of all domains as JSON lines, written by any node and read by `fabric-node init
//! --restore`. A backup contains no keys and no attachments. This module uses no socket, replica or clock.
//!
//! ```text
//! {"fabric_backup":1,"cluster":"…","cluster_name":"fabric","node_name":"h1","taken":"…","software":"…"}
//! {"domain":"red","kind":"Network","name":"lan","versions":[{"millis":…,"logical":0,"author":"alice@h1","spec":{…}}]}
//! …
//! {"package":"…"}
//! {"objects":1,"sha256":"…"}
//! ```
//!
//! The last line has the digest of all preceding bytes, so a truncated or modified file is rejected. An object in
//! conflict has all its versions, the current one first. A version without `spec` and `body` is a deletion.

mod read;
mod write;

use std::collections::BTreeMap;
use std::net::IpAddr;

use membership::id::Label;
use membership::record::Body;
pub use read::{Backup, BackupError, SavedVersion, read};
use serde::{Deserialize, Serialize};
use serde_json::Value;
pub use write::Writer;

pub use crate::compat::*;

/// The format that this release writes, and the newest that it reads.
pub const FORMAT: u32 = 1;

/// The allocated addresses, by domain and endpoint.
pub type Allocations = BTreeMap<Label, BTreeMap<Label, Vec<IpAddr>>>;

/// The first line, which describes the backup's origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The format of the file.
    #[serde(rename = "fabric_backup")]
    pub format: u32,
    /// The cluster ID.
    pub cluster: String,
    /// The cluster name.
    pub cluster_name: String,
    /// The node that wrote it.
    pub node_name: String,
    /// When the backup was taken (RFC 3339).
    pub taken: String,
    /// The release that wrote it.
    pub software: String,
}

/// An object with its versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ObjectLine {
    domain: String,
    kind: String,
    name: String,
    versions: Vec<Version>,
    /// An endpoint's allocated addresses. Releases up to 0.3 ignore them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<IpAddr>,
}

/// One version of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Version {
    /// The physical part of its timestamp.
    millis: u64,
    /// The logical part of its timestamp.
    logical: u32,
    author: String,
    /// The decoded spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    spec: Option<Value>,
    /// The raw body, in place of a spec that the writing node could not decode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body: Option<Body>,
}

/// A function package, in base64.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PackageLine {
    package: String,
}

/// The last line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Trailer {
    objects: u64,
    sha256: String,
}

#[cfg(test)]
mod tests;
