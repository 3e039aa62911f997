//! The JSON types for removing and draining nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Alarm, PeerState};

/// An item of `GET /v1/nodes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeSummary {
    /// The node ID.
    pub id: String,
    /// The node name.
    pub name: String,
    /// Its liveness, as seen by the responding node.
    pub state: PeerState,
    /// Whether it votes.
    pub anchor: bool,
    /// The version of its software.
    pub version: String,
    /// Its mesh addresses.
    pub addresses: Vec<String>,
    /// Seconds since it was last live; null if it has not been since the responding node started.
    pub last_contact_s: Option<u64>,
    /// Seconds until its certificate expires.
    pub certificate_left_s: Option<u64>,
    /// The endpoints attached to it; null if it does not answer, or runs a release before 0.4.
    pub endpoints: Option<usize>,
    /// Its alarms; null like `endpoints`.
    pub alarms: Option<Vec<Alarm>>,
}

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
