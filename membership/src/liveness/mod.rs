//! Derives each member's liveness from two signals that fail in different ways: the direct connection, and what other
//! nodes hear. The latter comes from the mesh's watchdog, and for neighbours also from [`gossip`]. No I/O: the time is passed in.
//!
//! | connection | other nodes | |
//! |---|---|---|
//! | up | hear it | live |
//! | up | do not | suspect |
//! | down | have heard it within 8 s | suspect |
//! | down | have not | dead |

pub(crate) mod clock_skew;
pub(crate) mod gossip;
pub(crate) mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::id::NodeId;
use crate::mesh::watchdog::Silence;

/// The time that gossip needs to see a neighbour that is new, or has just connected.
const GOSSIP_GRACE: Duration = Duration::from_secs(8);

/// The time that a new connection must last before its peer is live. The two nodes exchange their records meanwhile.
const SETTLE_TIME: Duration = Duration::from_millis(400);

/// Tracks the liveness of all members.
#[derive(Debug, Default)]
pub(crate) struct LivenessTracker {
    members: BTreeSet<NodeId>,
    /// The neighbours, each with the end of its grace period while that lasts.
    neighbours: BTreeMap<NodeId, Option<Instant>>,
    gossip_live: BTreeSet<NodeId>,
    connected: BTreeSet<NodeId>,
    /// The new connections, with the end of their `SETTLE_TIME`.
    settling: BTreeMap<NodeId, Instant>,
    silences: BTreeMap<NodeId, Silence>,
}

impl LivenessTracker {
    /// Sets the members, excluding this node, and those of them that it gossips with.
    pub(crate) fn set_members(&mut self, members: BTreeSet<NodeId>, neighbours: &BTreeSet<NodeId>, now: Instant) {
        self.members = members;
        self.neighbours.retain(|id, _| neighbours.contains(id));
        for id in neighbours {
            self.neighbours.entry(*id).or_insert(Some(now + GOSSIP_GRACE));
        }
    }

    /// Updates the nodes that gossip considers alive.
    pub(crate) fn set_gossip_live(&mut self, live: BTreeSet<NodeId>) {
        self.gossip_live = live;
    }

    /// Takes the watchdog's findings, and ends grace periods. Returns whether anything changed.
    pub(crate) fn update(&mut self, silences: BTreeMap<NodeId, Silence>, now: Instant) -> bool {
        let ended = self
            .neighbours
            .values_mut()
            .filter_map(|grace| grace.take_if(|end| *end <= now));
        let settled = self.settling.extract_if(.., |_, end| *end <= now);
        let has_changed = ended.count() + settled.count() > 0 || silences != self.silences;
        self.silences = silences;
        has_changed
    }

    /// Records that a connection came up.
    pub(crate) fn connected(&mut self, id: NodeId, now: Instant) {
        if self.connected.insert(id) {
            self.settling.insert(id, now + SETTLE_TIME);
        }
        self.neighbours
            .entry(id)
            .and_modify(|grace| *grace = Some(now + GOSSIP_GRACE));
    }

    /// Records that the connection was lost.
    pub(crate) fn disconnected(&mut self, id: NodeId) {
        self.connected.remove(&id);
    }

    /// The members that this node or others hear.
    pub(crate) fn heard(&self) -> BTreeSet<NodeId> {
        self.members.iter().copied().filter(|id| self.is_heard(*id)).collect()
    }

    /// Whether a node is a member.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.members.contains(&id)
    }

    /// The liveness of every member.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Liveness> {
        self.members.iter().map(|id| (*id, self.liveness(*id))).collect()
    }

    fn is_heard(&self, id: NodeId) -> bool {
        !self.silences.contains_key(&id) && (self.neighbours.get(&id) != Some(&None) || self.gossip_live.contains(&id))
    }

    fn liveness(&self, id: NodeId) -> Liveness {
        match self.connected.contains(&id) {
            true if self.is_heard(id) && !self.settling.contains_key(&id) => Liveness::Live,
            false if self.silences.get(&id) == Some(&Silence::Lost) && !self.gossip_live.contains(&id) => {
                Liveness::Dead
            }
            _ => Liveness::Suspect,
        }
    }
}

/// A member's liveness, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// It is connected and responsive.
    Live,
    /// Only this node or only the others have lost it, or it has been silent for less than 8 s.
    Suspect,
    /// Both this node and the others have lost it.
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

    #[test]
    fn peer_is_dead_only_when_every_signal_has_lost_it() {
        use Liveness::{Dead, Live, Suspect};
        let (now, peers) = (start(), |is_in: bool| BTreeSet::from_iter(is_in.then(|| node(1))));
        for (is_connected, gossip, silence, expected) in [
            (true, Some(true), None, Live),
            (true, None, None, Live),
            (true, Some(false), None, Suspect),
            (true, None, Some(Silence::Lost), Suspect),
            (false, Some(true), Some(Silence::Lost), Suspect),
            (false, Some(false), Some(Silence::Suspect), Suspect),
            (false, None, None, Suspect),
            (false, Some(false), Some(Silence::Lost), Dead),
            (false, None, Some(Silence::Lost), Dead),
        ] {
            let mut tracker = LivenessTracker::default();
            tracker.set_members(peers(true), &peers(gossip.is_some()), now);
            tracker.set_gossip_live(peers(gossip == Some(true)));
            tracker.connected(node(1), now);
            if !is_connected {
                tracker.disconnected(node(1));
            }
            tracker.update(
                silence.map(|it| (node(1), it)).into_iter().collect(),
                now + GOSSIP_GRACE,
            );
            assert_eq!(
                tracker.all()[&node(1)],
                expected,
                "{is_connected} {gossip:?} {silence:?}"
            );
        }
    }

    #[test]
    fn new_neighbour_stays_live_while_gossip_finds_it() {
        let (now, members) = (start(), BTreeSet::from([node(1)]));
        let mut tracker = LivenessTracker::default();
        tracker.connected(node(1), now);
        tracker.set_members(members.clone(), &members, now + GOSSIP_GRACE);
        tracker.update(BTreeMap::new(), now + GOSSIP_GRACE);
        assert_eq!(tracker.heard(), members);
        assert!(tracker.update(BTreeMap::new(), now + 2 * GOSSIP_GRACE));
        assert_eq!(tracker.all()[&node(1)], Liveness::Suspect);
    }
}
