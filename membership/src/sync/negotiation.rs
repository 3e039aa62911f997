//! The wire version used with each peer.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Effect, Sync, Trouble};
use crate::id::NodeId;
use crate::wire::versions::FIRST;
use crate::wire::{self, Message, SINCE_NOT_TAKEN, Versions};

/// Minimum interval between rejection notices to one node.
const TOLD: Duration = Duration::from_secs(60);

/// The wire versions of this node, the cluster and each peer.
#[derive(Debug)]
pub(super) struct Speech {
    /// The versions that this node supports.
    pub(super) own: Versions,
    /// The cluster version.
    agreed: u16,
    /// The version negotiated with each connected peer.
    peers: BTreeMap<NodeId, u16>,
    /// When each connected peer was last notified that its records are rejected.
    told: BTreeMap<NodeId, Duration>,
}

impl Default for Speech {
    fn default() -> Self {
        Self {
            own: Versions::OWN,
            agreed: FIRST,
            peers: BTreeMap::new(),
            told: BTreeMap::new(),
        }
    }
}

impl Speech {
    /// The version negotiated with a peer; the first version if there is none.
    pub(super) fn with(&self, peer: NodeId) -> u16 {
        self.peers.get(&peer).copied().unwrap_or(FIRST)
    }

    /// The highest negotiated version, which most peers are likely to use.
    pub(super) fn usual(&self) -> u16 {
        self.peers.values().copied().max().unwrap_or(FIRST)
    }

    pub(super) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.told.remove(&peer);
    }
}

impl Sync {
    /// Sets the supported wire versions. The default is all versions that the software implements.
    #[must_use]
    pub fn speaking(mut self, versions: Versions) -> Self {
        self.speech.own = versions;
        self
    }

    /// Sets the version negotiated with a peer. Call it before `PeerUp`.
    pub fn speaks(&mut self, peer: NodeId, version: u16) {
        self.speech.peers.insert(peer, version);
    }

    /// Sets the cluster version, which enables the messages introduced up to that version.
    pub fn agree(&mut self, version: u16) {
        self.speech.agreed = version;
    }

    /// Sends one frame to several peers, labelled with each peer's version.
    pub(super) fn send_all(&mut self, frame: &Bytes, peers: Vec<NodeId>) {
        let mut made: BTreeMap<u16, Bytes> = BTreeMap::new();
        for to in peers {
            let version = self.speech.with(to);
            let frame = made
                .entry(version)
                .or_insert_with(|| wire::relabel(frame, version))
                .clone();
            self.effects.push(Effect::Send { to, frame });
        }
    }

    /// Notifies a node that its records are rejected, if it is connected and both it and the cluster version support
    /// the message.
    pub(super) fn tell_not_taken(&mut self, origin: NodeId, why: &'static str, now: Duration) {
        let speech = &mut self.speech;
        let version = speech.agreed.min(speech.with(origin));
        let lately = speech.told.get(&origin).is_some_and(|at| now < *at + TOLD);
        if version < SINCE_NOT_TAKEN || lately || !self.peers.contains_key(&origin) {
            return;
        }
        speech.told.insert(origin, now);
        let why = why.to_owned();
        self.send(origin, &Message::NotTaken { why });
    }

    /// Handles a peer's notice that it rejects this node's writes.
    pub(super) fn hear_not_taken(&mut self, by: NodeId, why: &str) {
        self.effects.push(Effect::Count("records_not_taken", 1));
        let why = wire::plain(why);
        self.effects.push(Effect::Alarm(Trouble::NotTaken { by, why }));
    }
}
