//! The JSON types for history, diffs, rollbacks and conflicts.
//!
//! As in [`super::types`], scripts depend on the field names and their order.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::version::Version;

/// Maximum number of history entries in one response.
pub const HISTORY_LIMIT_MAX: usize = 1_000;

/// `GET /v1/domains/{domain}/history`: the versions that the responding node has merged and still stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// The domain.
    pub domain: String,
    /// The versions, newest first by their writers' timestamps.
    pub entries: Vec<HistoryEntry>,
    /// Whether older versions are stored. Raise `limit` to get them.
    pub more: bool,
}

/// A version of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryEntry {
    /// When it was written (RFC 3339).
    pub stamp: String,
    /// The version ID.
    pub version: Version,
    /// The object's kind.
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// The effect of the write.
    pub action: Written,
    /// The author, as `user@node`.
    pub author: String,
    /// The ID of the node that accepted the write.
    pub node: String,
    /// Name of that node.
    pub node_name: String,
    /// Whether this version is current, conflicting or superseded.
    pub state: VersionState,
    /// Whether it replaced a version that the responding node lacks, because the node was offline or has discarded it.
    pub gap: bool,
    /// The object's spec in this version; null for a deletion, or if only a later release can decode it.
    #[schema(value_type = Option<std::collections::BTreeMap<String, serde_json::Value>>)]
    pub spec: Option<serde_json::Value>,
}

/// The effect of a write on its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Written {
    /// The object was created.
    Created,
    /// The object was modified.
    Configured,
    /// The object was deleted.
    Deleted,
}

/// Whether a version is current, conflicting or superseded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum VersionState {
    /// The object's current version.
    Shown,
    /// A version that is concurrent with the current one and conflicts with it.
    Sibling,
    /// A later version superseded it.
    Replaced,
}

/// `GET /v1/domains/{domain}/history?…`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct HistoryQuery {
    /// Only objects of this kind.
    pub kind: Option<String>,
    /// Only objects of this name.
    pub name: Option<String>,
    /// The maximum number of entries; 100 by default, at most 1000.
    #[param(minimum = 1, maximum = 1000)]
    pub limit: usize,
}

impl Default for HistoryQuery {
    fn default() -> Self {
        Self {
            kind: None,
            name: None,
            limit: 100,
        }
    }
}

/// `GET /v1/domains/{domain}/diff?at=…`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct DiffQuery {
    /// A time (RFC 3339), an age (`15m`), or a version, meaning the time it was written. Defaults to the present.
    pub at: String,
}

/// The differences between a domain at an earlier time and its current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Diff {
    /// The domain.
    pub domain: String,
    /// The earlier time (RFC 3339).
    pub at: String,
    /// The objects that differ, sorted by kind and name.
    pub objects: Vec<ObjectDiff>,
    /// Objects whose earlier state the responding node does not know, such as `Network red/front`.
    pub unknown: Vec<String>,
    /// Whether the response was truncated.
    pub more: bool,
}

/// The earlier and the current state of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObjectDiff {
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The earlier state; null if the object did not exist.
    pub then: Option<Side>,
    /// The current state; null if the object does not exist.
    pub now: Option<Side>,
}

/// The state of an object at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Side {
    /// The version that was current at that time.
    pub version: Version,
    /// When that was written (RFC 3339).
    pub stamp: String,
    /// The author of that version.
    pub author: String,
    /// The spec; null if only a later release can decode it.
    #[schema(value_type = Option<std::collections::BTreeMap<String, serde_json::Value>>)]
    pub spec: Option<serde_json::Value>,
}

/// `POST /v1/domains/{domain}/rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// A time (RFC 3339), an age (`15m`), or a version, meaning the time it was written.
    pub to: String,
    /// Report the changes and anything that prevents them, without writing.
    #[serde(default)]
    #[schema(default = false)]
    pub dry_run: bool,
}

/// The result of a rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RolledBack {
    /// The domain.
    pub domain: String,
    /// The time that was restored (RFC 3339).
    pub to: String,
    /// Whether this was a dry run.
    pub dry_run: bool,
    /// The changed objects, sorted by kind and name.
    pub objects: Vec<RolledBackObject>,
    /// The addresses and attachments that could not be brought back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A rollback's change to one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RolledBackObject {
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The effect on the object.
    pub action: Written,
    /// The earlier version that this change restored; null if the object was deleted.
    pub as_of: Option<Version>,
}

/// `GET /v1/conflicts?…`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields, default)]
pub struct ConflictsQuery {
    /// List only this domain.
    pub domain: Option<String>,
}

/// `GET /v1/conflicts`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Conflicts {
    /// Objects that were written concurrently on several nodes, sorted by domain, kind and name.
    pub conflicts: Vec<Conflict>,
    /// Writes that were discarded because the node that accepted them was removed before they reached a quorum of
    /// anchors. Lists up to 1,000 that reached this node, sorted by domain, kind and name.
    pub void: Vec<VoidVersion>,
}

/// A discarded write of a removed node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VoidVersion {
    /// The object's domain.
    pub domain: String,
    /// Kind of the object.
    pub kind: String,
    /// Name of the object.
    pub name: String,
    /// The version ID.
    pub version: Version,
    /// When it was written (RFC 3339).
    pub stamp: String,
    /// The author, as `user@node`.
    pub author: String,
    /// The ID of the removed node that accepted the write.
    pub node: String,
    /// The name of that node.
    pub node_name: String,
    /// Whether the write was a deletion.
    pub deleted: bool,
    /// The discarded spec; null for a deletion, or if only a later release can decode it.
    #[schema(value_type = Option<std::collections::BTreeMap<String, serde_json::Value>>)]
    pub spec: Option<serde_json::Value>,
}

/// An object with conflicting versions. A write on a node that has received all of them resolves the conflict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Conflict {
    /// Its domain.
    pub domain: String,
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The object's version, derived from all conflicting versions. As a precondition, it matches exactly this set.
    pub version: Version,
    /// What is applied until the conflict is resolved.
    pub in_force: String,
    /// The conflicting versions, the current one first.
    pub versions: Vec<ConflictVersion>,
}

/// One of an object's conflicting versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConflictVersion {
    /// The version ID, to pass as `take` when resolving the conflict.
    pub version: Version,
    /// When it was written (RFC 3339).
    pub stamp: String,
    /// The author, as `user@node`.
    pub author: String,
    /// The ID of the node that accepted the write.
    pub node: String,
    /// Name of that node.
    pub node_name: String,
    /// Whether it deletes the object.
    pub deleted: bool,
    /// The fields in which it differs from the current version, such as `spec.subnets`.
    pub differs: Vec<String>,
    /// The spec; null for a deletion, or if only a later release can decode it.
    #[schema(value_type = Option<std::collections::BTreeMap<String, serde_json::Value>>)]
    pub spec: Option<serde_json::Value>,
}

/// `POST /v1/domains/{domain}/{kind}/{name}/resolve`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resolve {
    /// The version to keep.
    pub take: Version,
}

/// The result of resolving a conflict.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Resolved {
    /// The object's domain.
    pub domain: String,
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Whether it was deleted.
    pub deleted: bool,
    /// The version whose content was kept.
    pub took: Version,
}
