//! The wire version used with each peer.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Effect, ReplicationAlarm, Replicator};
use crate::id::NodeId;
use crate::wire::versions::FIRST;
use crate::wire::{self, Message, SINCE_NOT_TAKEN, Versions};

/// Minimum interval between rejection notices to one node.
const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

/// The wire versions of this node, the cluster and each peer.
#[derive(Debug)]
pub(super) struct WireNegotiation {
    /// The versions that this node supports.
    pub(super) own: Versions,
    /// The cluster version.
    agreed: u16,
    /// The version negotiated with each connected peer.
    peers: BTreeMap<NodeId, u16>,
    /// When each connected peer was last notified that its records are rejected.
    notified: BTreeMap<NodeId, Duration>,
}

impl Default for WireNegotiation {
    fn default() -> Self {
        Self {
            own: Versions::SUPPORTED,
            agreed: FIRST,
            peers: BTreeMap::new(),
            notified: BTreeMap::new(),
        }
    }
}

impl WireNegotiation {
    /// The version negotiated with a peer; the first version if there is none.
    pub(super) fn version_for(&self, peer: NodeId) -> u16 {
        self.peers.get(&peer).copied().unwrap_or(FIRST)
    }

    /// The highest negotiated version, which most peers are likely to use.
    pub(super) fn highest(&self) -> u16 {
        self.peers.values().copied().max().unwrap_or(FIRST)
    }

    pub(super) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.notified.remove(&peer);
    }
}

impl Replicator {
    /// Sets the supported wire versions. The default is all versions that the software implements.
    #[must_use]
    pub fn with_wire_versions(mut self, versions: Versions) -> Self {
        self.versions.own = versions;
        self
    }

    /// Sets the version negotiated with a peer. Call it before `PeerUp`.
    pub fn set_peer_version(&mut self, peer: NodeId, version: u16) {
        self.versions.peers.insert(peer, version);
    }

    /// Sets the cluster version, which enables the messages introduced up to that version.
    pub fn set_cluster_version(&mut self, version: u16) {
        self.versions.agreed = version;
    }

    /// Sends one frame to several peers, labelled with each peer's version.
    pub(super) fn send_all(&mut self, frame: &Bytes, peers: Vec<NodeId>) {
        let mut made: BTreeMap<u16, Bytes> = BTreeMap::new();
        for to in peers {
            let version = self.versions.version_for(to);
            let frame = made
                .entry(version)
                .or_insert_with(|| wire::relabel(frame, version))
                .clone();
            self.effects.push(Effect::Send { to, frame });
        }
    }

    /// Notifies a node that its records are rejected, if it is connected and both it and the cluster version support
    /// the message.
    pub(super) fn notify_rejected(&mut self, origin: NodeId, why: &'static str, now: Duration) {
        let wire_negotiation = &mut self.versions;
        let version = wire_negotiation.agreed.min(wire_negotiation.version_for(origin));
        let lately = wire_negotiation
            .notified
            .get(&origin)
            .is_some_and(|at| now < *at + NOTICE_INTERVAL);
        if version < SINCE_NOT_TAKEN || lately || !self.peers.contains_key(&origin) {
            return;
        }
        wire_negotiation.notified.insert(origin, now);
        let why = why.to_owned();
        self.send(origin, &Message::NotTaken { why });
    }

    /// Handles a peer's notice that it rejects this node's writes.
    pub(super) fn on_rejected(&mut self, by: NodeId, why: &str) {
        self.effects.push(Effect::Count("records_not_taken", 1));
        let why = wire::sanitize_peer_text(why);
        self.effects.push(Effect::Alarm(ReplicationAlarm::NotTaken { by, why }));
    }
}
