//! The JSON types for encryption between hosts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of the encrypted tunnel from one node to another. It carries only the domains that ask for encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum PeerEncryption {
    /// The tunnel works.
    Encrypted,
    /// Both nodes have keys, but there is no handshake, or probes through the tunnel are lost.
    Down,
    /// WireGuard is not ready on one of the nodes.
    NoKey,
}

impl PeerEncryption {
    /// Its name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Encrypted => "encrypted",
            Self::Down => "down",
            Self::NoKey => "no-key",
        }
    }
}

/// Encryption on the responding node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptionStatus {
    /// Whether a userspace WireGuard runs instead of the kernel's.
    pub userspace: bool,
    /// The epoch of its newest key; null if it has none.
    pub epoch: Option<u64>,
    /// The UDP ports of its WireGuard devices: two during a rotation.
    pub ports: Vec<u16>,
    /// The number of peers to which the encrypted tunnel works.
    pub encrypted_peers: usize,
    /// The nodes that have not finished a key rotation.
    pub rotation_waits_for: Vec<String>,
    /// What has failed and how to fix it; null if nothing.
    pub problem: Option<String>,
}

/// `GET /v1/encryption`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterEncryption {
    /// The newest key epoch, which each rotation raises; null if no node has a key.
    pub epoch: Option<u64>,
    /// The nodes that have not finished a key rotation.
    pub rotation_waits_for: Vec<String>,
    /// All nodes, by name.
    pub nodes: Vec<NodeEncryption>,
}

/// A node's key and tunnels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeEncryption {
    /// The node name.
    pub name: String,
    /// The epoch of its newest key; null if it has none.
    pub epoch: Option<u64>,
    /// That public key, in Base64.
    pub public_key: Option<String>,
    /// Its tunnel to each other node, by name; null if it did not answer.
    pub peers: Option<BTreeMap<String, PeerEncryption>>,
}
