//! The JSON types for removing and draining nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The result of removing a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeRemoved {
    /// The node ID, which cannot be reused.
    pub id: String,
    /// The node name, which can be reused.
    pub name: String,
    /// Consequences that need attention. Absent in earlier releases.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The result of draining or undraining a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeDrained {
    /// Its name.
    pub name: String,
    /// Whether it is drained.
    pub drained: bool,
    /// Gateways that no other node took over.
    pub warnings: Vec<String>,
}
