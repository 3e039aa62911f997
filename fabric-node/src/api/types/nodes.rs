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
