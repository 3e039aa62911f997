//! The chitchat configuration, shared by the product and the simulations.

use std::net::SocketAddr;
use std::time::Duration;

use chitchat::{ChitchatConfig, ChitchatId, FailureDetectorConfig, ProtocolVersion};

use super::address;
use crate::id::{ClusterId, NodeId};

/// The time between gossip rounds. Losing a node takes up to ten, which must fit in the watchdog's 8 s. A lower
/// `phi_threshold` would allow fewer rounds, but causes false alarms.
pub(crate) const INTERVAL: Duration = Duration::from_millis(750);
/// How long chitchat keeps a dead node's state. It stays in the digests for half of that, and so does a former neighbour.
const DEAD_GRACE: Duration = Duration::from_secs(40);

/// The configuration for one start of a node, identified by `generation`.
pub(crate) fn of(node: NodeId, cluster: ClusterId, generation: u64) -> ChitchatConfig {
    let own: SocketAddr = address::of(node);
    ChitchatConfig {
        chitchat_id: ChitchatId::new(node.as_str(), generation, own),
        cluster_id: cluster.to_string(),
        gossip_interval: INTERVAL,
        listen_addr: own,
        seed_nodes: Vec::new(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: 8.0,
            sampling_window_size: 1_000,
            max_interval: Duration::from_secs(10),
            initial_interval: Duration::from_secs(1),
            dead_node_grace_period: DEAD_GRACE,
        },
        marked_for_deletion_grace_period: DEAD_GRACE,
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    }
}
