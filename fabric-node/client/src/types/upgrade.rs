//! The JSON types for the cluster version.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PeerState;

/// `GET /v1/cluster/upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upgrade {
    /// The wire version that the cluster agreed on: a node that supports only older ones is refused.
    pub agreed: u16,
    /// The next wire version, if the responding node supports it.
    pub next: Option<u16>,
    /// All nodes, sorted by name and ID.
    pub nodes: Vec<UpgradeNode>,
}

/// The wire versions of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpgradeNode {
    /// The node ID.
    pub id: String,
    /// The node name.
    pub name: String,
    /// Version of its software.
    pub software: String,
    /// Oldest wire version that it supports.
    pub oldest: u16,
    /// Newest wire version that it supports.
    pub newest: u16,
    /// Its liveness, as seen by the responding node.
    pub state: PeerState,
    /// Why this node blocks the next version; null if it does not.
    pub obstacle: Option<String>,
}
