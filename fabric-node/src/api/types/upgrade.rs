//! The JSON types for the cluster version.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PeerState;

/// `GET /v1/cluster/upgrade`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upgrade {
    /// The wire version that the cluster agreed on: a node that supports only older ones is refused.
    pub agreed: u16,
    /// The next one, if the node that answers supports it.
    pub next: Option<u16>,
    /// All nodes, by name and id.
    pub nodes: Vec<UpgradeNode>,
}

/// The wire versions of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UpgradeNode {
    /// Its id.
    pub id: String,
    /// For people.
    pub name: String,
    /// Version of its software.
    pub software: String,
    /// Oldest wire version that it supports.
    pub oldest: u16,
    /// Newest wire version that it supports.
    pub newest: u16,
    /// How it looks from the node that answers.
    pub state: PeerState,
    /// Why the next version cannot be agreed on because of it; null if it can.
    pub obstacle: Option<String>,
}
