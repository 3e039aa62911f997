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
    /// The anchors, sorted by ID.
    pub anchors: Vec<Anchor>,
}

/// An anchor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Anchor {
    /// The node ID.
    pub id: String,
    /// The node name.
    pub name: String,
    /// Its liveness, as seen by the responding node.
    pub state: PeerState,
    /// The version of the cluster record in which it became an anchor.
    pub since: u64,
}

/// `POST /v1/anchors`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnchorRequest {
    /// The name or ID of a node.
    pub node: String,
}
