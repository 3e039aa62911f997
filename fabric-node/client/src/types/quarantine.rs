//! The JSON types for quarantined domains.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A domain that is quarantined on this host: its installed forwarding state is kept, and no changes are applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quarantined {
    /// The domain.
    pub domain: String,
    /// The number of consecutive crashes while processing the domain.
    pub crashes: u32,
    /// The time of the last crash (RFC 3339).
    pub since: String,
    /// What is known about the cause.
    pub why: String,
    /// The domain's digest at the last crash. If the digest changes, the host retries once.
    pub digest: String,
    /// Up to five of the domain's latest writes, newest first. The cause is probably among them.
    pub written_last: Vec<Suspect>,
}

/// A recent write that may have caused the crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Suspect {
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// When it was written (RFC 3339).
    pub stamp: String,
    /// The author, as `user@node`.
    pub author: String,
    /// The name of the node that accepted the write.
    pub node_name: String,
}

/// The result of releasing a domain from quarantine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Released {
    /// The domain, which is retried immediately.
    pub domain: String,
}
