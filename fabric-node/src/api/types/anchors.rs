//! The JSON types for anchors.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PeerState;

/// `GET /v1/anchors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Anchors {
    /// Version of the cluster record, which rises with each configuration change.
    pub version: u64,
    /// How many anchors must agree.
    pub majority: usize,
    /// By id.
    pub anchors: Vec<Anchor>,
}

/// An anchor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Anchor {
    /// Its id.
    pub id: String,
    /// For people.
    pub name: String,
    /// How it looks from the node that answers.
    pub state: PeerState,
    /// The version of the cluster record that made it one.
    pub since: u64,
}

/// `POST /v1/anchors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnchorRequest {
    /// Name or id of a node.
    pub node: String,
}
