//! Derives each member's liveness from two signals that fail in different ways: gossip, which also learns of a node
//! through others, and the direct mesh connection. No I/O: the time is passed in.
//!
//! | gossip | mesh | |
//! |---|---|---|
//! | live | connected | live |
//! | live | lost | suspect |
//! | lost | connected | suspect |
//! | lost for less than 5 s | lost | suspect |
//! | lost for longer | lost | dead |

pub(crate) mod clock_skew;
pub(crate) mod gossip;
pub(crate) mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// How long a disconnected node stays suspect after gossip loses it, before it is considered dead.
const SUSPECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
struct Peer {
    /// When gossip lost the node; `None` while gossip considers it alive.
    lost: Option<Instant>,
    connected: bool,
}

impl Peer {
    fn liveness(self, now: Instant) -> Liveness {
        match (self.lost, self.connected) {
            (None, true) => Liveness::Live,
            (None, false) | (Some(_), true) => Liveness::Suspect,
            (Some(since), false) if now.duration_since(since) < SUSPECT_TIMEOUT => Liveness::Suspect,
            (Some(_), false) => Liveness::Dead,
        }
    }
}

/// Tracks the liveness of all members.
#[derive(Debug, Default)]
pub(crate) struct LivenessTracker {
    peers: BTreeMap<NodeId, Peer>,
    live: BTreeSet<NodeId>,
    connected: BTreeSet<NodeId>,
}

impl LivenessTracker {
    /// Sets the members, excluding this node. A new member that gossip has not seen counts as lost at `now`.
    pub(crate) fn set_members(&mut self, members: &BTreeSet<NodeId>, now: Instant) {
        self.peers.retain(|id, _| members.contains(id));
        for id in members {
            let lost = (!self.live.contains(id)).then_some(now);
            let connected = self.connected.contains(id);
            self.peers.entry(*id).or_insert(Peer { lost, connected });
        }
    }

    /// Updates the nodes that gossip considers alive.
    pub(crate) fn set_gossip_live(&mut self, live: BTreeSet<NodeId>, now: Instant) {
        for (id, peer) in &mut self.peers {
            peer.lost = match (live.contains(id), peer.lost) {
                (true, _) => None,
                (false, None) => Some(now),
                (false, since) => since,
            };
        }
        self.live = live;
    }

    /// Records that a connection came up.
    pub(crate) fn connected(&mut self, id: NodeId) {
        self.connected.insert(id);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.connected = true;
        }
    }

    /// Records that the connection was lost.
    pub(crate) fn disconnected(&mut self, id: NodeId) {
        self.connected.remove(&id);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.connected = false;
        }
    }

    /// The members that gossip considers alive.
    pub(crate) fn gossip_live(&self) -> BTreeSet<NodeId> {
        let live = self.peers.iter().filter(|(_, peer)| peer.lost.is_none());
        live.map(|(id, _)| *id).collect()
    }

    /// Whether a node is a member.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.peers.contains_key(&id)
    }

    /// The liveness of every member.
    pub(crate) fn all(&self, now: Instant) -> BTreeMap<NodeId, Liveness> {
        self.peers.iter().map(|(id, peer)| (*id, peer.liveness(now))).collect()
    }
}

/// A member's liveness, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// It is connected, and gossip considers it alive.
    Live,
    /// Only gossip or only the mesh connection has lost it, or gossip lost it less than 5 s ago.
    Suspect,
    /// Both gossip and the mesh connection have lost it.
    Dead,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId::of_key(&[n; 32])
    }

    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    /// A tracker with one live member.
    fn live_peer(now: Instant) -> LivenessTracker {
        let mut watch = LivenessTracker::default();
        watch.set_members(&BTreeSet::from([node(1)]), now);
        watch.set_gossip_live(BTreeSet::from([node(1)]), now);
        watch.connected(node(1));
        assert_eq!(watch.all(now)[&node(1)], Liveness::Live);
        watch
    }

    #[test]
    fn losing_one_signal_makes_peer_suspect() {
        let now = start();
        let mut watch = live_peer(now);
        watch.disconnected(node(1));
        assert_eq!(watch.all(now + 100 * SUSPECT_TIMEOUT)[&node(1)], Liveness::Suspect);
        let mut watch = live_peer(now);
        watch.set_gossip_live(BTreeSet::new(), now);
        assert_eq!(watch.all(now + 100 * SUSPECT_TIMEOUT)[&node(1)], Liveness::Suspect);
    }

    #[test]
    fn losing_both_signals_makes_peer_dead_until_they_return() {
        let now = start();
        let mut watch = live_peer(now);
        let gossip_lost = now + Duration::from_secs(2);
        watch.set_gossip_live(BTreeSet::new(), gossip_lost);
        watch.disconnected(node(1));
        assert_eq!(
            watch.all(gossip_lost + SUSPECT_TIMEOUT / 2)[&node(1)],
            Liveness::Suspect
        );
        watch.set_gossip_live(BTreeSet::new(), gossip_lost + SUSPECT_TIMEOUT / 2);
        assert_eq!(watch.all(gossip_lost + SUSPECT_TIMEOUT)[&node(1)], Liveness::Dead);
        watch.connected(node(1));
        assert_eq!(
            watch.all(gossip_lost + 2 * SUSPECT_TIMEOUT)[&node(1)],
            Liveness::Suspect
        );
        watch.set_gossip_live(BTreeSet::from([node(1)]), gossip_lost + 2 * SUSPECT_TIMEOUT);
        assert_eq!(watch.all(gossip_lost + 2 * SUSPECT_TIMEOUT)[&node(1)], Liveness::Live);
    }

    #[test]
    fn new_member_inherits_earlier_signals_or_times_out() {
        let now = start();
        let mut watch = LivenessTracker::default();
        watch.set_gossip_live(BTreeSet::from([node(2)]), now);
        watch.connected(node(2));
        watch.set_members(&BTreeSet::from([node(1), node(2)]), now);
        assert_eq!(watch.all(now)[&node(1)], Liveness::Suspect);
        assert_eq!(watch.all(now + SUSPECT_TIMEOUT)[&node(1)], Liveness::Dead);
        assert_eq!(watch.all(now + SUSPECT_TIMEOUT)[&node(2)], Liveness::Live);
        watch.set_members(&BTreeSet::from([node(2)]), now);
        assert_eq!(watch.all(now).len(), 1);
    }
}
