//! The cluster record and the node records.
//!
//! [`Scope::System`]: crate::id::Scope::System

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::compat::record_node::*;
use crate::id::{ClusterId, Label, NodeId};

/// Key kind of the configuration changes to [`Cluster`]. The key name is the change's version in decimal.
pub const CLUSTER_KIND: &str = "Cluster";
/// Key kind of [`NodeRecord`]; its only key name per origin is `node`.
pub const NODE_KIND: &str = "Node";

/// The current list of anchors: the voting nodes that acknowledge exclusive claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchors {
    /// Increases with each change of the list.
    pub version: u64,
    /// 1 to 7 nodes, ascending.
    pub nodes: Vec<NodeId>,
    /// The previous lists, newest first. Claims acknowledged under them remain valid.
    #[serde(skip)]
    pub earlier: Vec<PreviousAnchors>,
}

/// A superseded list of anchors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousAnchors {
    /// Its version.
    pub version: u64,
    /// Its anchors, excluding those since removed from the cluster.
    pub nodes: Vec<NodeId>,
    /// The number of acknowledgements that formed a quorum of the original list.
    pub majority: usize,
}

impl Anchors {
    /// Creates a list with no known predecessors.
    #[must_use]
    pub fn new(version: u64, nodes: Vec<NodeId>) -> Self {
        Self {
            version,
            nodes,
            earlier: Vec::new(),
        }
    }

    /// The number of acknowledgements that form a quorum.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }
}

/// The cluster record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Never changes.
    pub id: ClusterId,
    /// The display name.
    pub name: Label,
    /// Trusted root certificates (DER); two during a CA rotation.
    pub roots: Vec<Bytes>,
    /// The voting nodes.
    pub anchors: Anchors,
}

/// A node's description of itself. Its certificate proves that the cluster admitted the node with this key, so this is
/// the only fact accepted from an unknown origin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node's name.
    pub name: Label,
    /// Leaf certificate (DER); carries the public key whose hash is the node's id.
    pub certificate: Bytes,
    /// The addresses of its mesh endpoint, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// The oldest and newest wire versions that it supports.
    pub wire: (u16, u16),
    /// Whether the node accepts object writes. Only the node itself enforces this; others use it to report which nodes
    /// accept writes. Its signed versions are merged regardless: the flag can change, so enforcing it at receivers
    /// would make the merge result depend on arrival order.
    pub intent: bool,
    /// The software version, for display.
    pub software: String,
}
