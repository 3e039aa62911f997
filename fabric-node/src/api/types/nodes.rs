//! The JSON types for node removal.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node that is out of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeRemoved {
    /// Its id, which does not return.
    pub id: String,
    /// What it was called; the name is free.
    pub name: String,
    /// What to look after; earlier releases do not tell.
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
