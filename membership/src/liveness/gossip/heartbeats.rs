//! Validates heartbeats.
//!
//! Only heartbeats from members and about neighbours are accepted. While a node is connected, only that node can announce a new
//! generation, and relayed heartbeats cannot run far ahead of its own. A lying member can therefore at most mislead
//! gossip about which nodes are alive, and gossip alone decides nothing. No I/O: the time is passed in.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::seq::IteratorRandom as _;

use super::filter::{Heartbeat, InvalidGossip};
use crate::id::NodeId;

/// How far a relayed heartbeat may exceed the node's own last one, plus `HEARTBEAT_LEAD_PER_SECOND` for each second
/// since. A node increments its heartbeat with every round and every message.
const HEARTBEAT_LEAD_MAX: u64 = 1_000;
const HEARTBEAT_LEAD_PER_SECOND: u64 = 200;
/// How long an offence stays visible to operators.
const OFFENCE_RETENTION: Duration = Duration::from_secs(600);
/// Maximum offences kept.
const OFFENCES_MAX: usize = 32;

/// A peer's gossip misbehaviour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Offence {
    /// It sent a message that was rejected.
    #[error("sent gossip that was refused: {0}")]
    InvalidMessage(InvalidGossip),
    /// Its heartbeat for this node contradicts the node's own. The peer may only have relayed the forgery.
    #[error("relays gossip about node {0} that contradicts that node's own")]
    Forged(NodeId),
}

/// The last heartbeat received directly from a node.
#[derive(Debug, Clone, Copy)]
struct DirectHeartbeat {
    heartbeat: Heartbeat,
    at: Instant,
    /// Whether it arrived over the current connection.
    current: bool,
}

/// Tracks which peers' gossip is accepted, and each node's own heartbeats. Initially no peer is accepted.
#[derive(Debug, Default)]
pub(crate) struct HeartbeatValidator {
    members: BTreeSet<NodeId>,
    neighbours: BTreeSet<NodeId>,
    connected: BTreeSet<NodeId>,
    muted: BTreeMap<NodeId, Instant>,
    direct: BTreeMap<NodeId, DirectHeartbeat>,
    /// Per node, the highest relayed heartbeat that its own heartbeats do not support, and the peer that sent it.
    suspicious: BTreeMap<NodeId, (Heartbeat, NodeId)>,
    offences: BTreeMap<(NodeId, Offence), Instant>,
    /// The sender of the last message passed to chitchat.
    last_sender: Option<NodeId>,
}

impl HeartbeatValidator {
    /// Sets the members, excluding this node, and the neighbours among them. Returns the new neighbours.
    pub(crate) fn set_members(&mut self, members: BTreeSet<NodeId>, neighbours: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        self.direct.retain(|node, _| neighbours.contains(node));
        self.suspicious.retain(|node, _| neighbours.contains(node));
        let added = &neighbours - &self.neighbours;
        (self.members, self.neighbours) = (members, neighbours);
        added
    }

    /// The neighbours that are not in `live`.
    pub(crate) fn missing(&self, live: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.neighbours.difference(live).copied().collect()
    }

    /// Records that a connection to a node came up or was lost. Its earlier heartbeats may predate a restart.
    pub(crate) fn set_connected(&mut self, node: NodeId, connected: bool) {
        if connected {
            self.connected.insert(node);
        } else {
            self.connected.remove(&node);
        }
        if let Some(own) = self.direct.get_mut(&node) {
            own.current = false;
        }
    }

    /// Ignores a node's gossip until `until`.
    pub(crate) fn mute(&mut self, node: NodeId, until: Instant) {
        self.muted.insert(node, until);
    }

    /// The currently muted nodes.
    pub(crate) fn muted(&mut self, now: Instant) -> BTreeSet<NodeId> {
        self.muted.retain(|_, until| *until > now);
        self.muted.keys().copied().collect()
    }

    /// Records the sender of the message that chitchat is processing, or `None` if no peer is to blame for a failure.
    pub(crate) fn set_last_sender(&mut self, from: Option<NodeId>) {
        self.last_sender = from;
    }

    /// Returns and clears the sender of the last message passed to chitchat.
    pub(crate) fn take_last_sender(&mut self) -> Option<NodeId> {
        self.last_sender.take()
    }

    /// Whether a node's messages are accepted: it is a member and not muted.
    pub(crate) fn accepts_from(&mut self, node: NodeId, now: Instant) -> bool {
        self.members.contains(&node) && !self.muted(now).contains(&node)
    }

    pub(crate) fn is_neighbour(&self, node: NodeId) -> bool {
        self.neighbours.contains(&node)
    }

    /// Whether a node is a member, but no neighbour.
    pub(crate) fn is_distant(&self, node: NodeId) -> bool {
        !self.is_neighbour(node) && self.members.contains(&node)
    }

    /// The number of neighbours.
    pub(crate) fn peers(&self) -> usize {
        self.neighbours.len()
    }

    /// The node to start an exchange with. chitchat goes on choosing former neighbours for a while.
    pub(crate) fn partner(&self, chosen: NodeId) -> Option<NodeId> {
        match self.is_distant(chosen) {
            true => self.neighbours.iter().copied().choose(&mut rand::rng()),
            false => Some(chosen),
        }
    }

    /// Validates a heartbeat that `from` reports for `node`. Returns the value to accept, possibly capped.
    pub(crate) fn validate(
        &mut self,
        from: NodeId,
        node: NodeId,
        heartbeat: Heartbeat,
        now: Instant,
    ) -> Option<Heartbeat> {
        if !self.is_neighbour(node) {
            return None;
        }
        if from == node {
            return self.accept_direct(node, heartbeat, now);
        }
        let own = match self.direct.get(&node) {
            None => return Some(heartbeat),
            Some(own) => *own,
        };
        if heartbeat.generation < own.heartbeat.generation {
            return None;
        }
        if heartbeat.generation > own.heartbeat.generation {
            if own.current {
                self.record_suspicious(from, node, heartbeat);
            }
            return (!own.current).then_some(heartbeat);
        }
        let seconds = now.saturating_duration_since(own.at).as_secs();
        let most = own
            .heartbeat
            .heartbeat
            .saturating_add(HEARTBEAT_LEAD_MAX)
            .saturating_add(HEARTBEAT_LEAD_PER_SECOND.saturating_mul(seconds));
        if heartbeat.heartbeat > most {
            self.record_suspicious(from, node, heartbeat);
        }
        Some(Heartbeat {
            heartbeat: heartbeat.heartbeat.min(most),
            ..heartbeat
        })
    }

    fn record_suspicious(&mut self, from: NodeId, node: NodeId, heartbeat: Heartbeat) {
        let boldest = self.suspicious.entry(node).or_insert((heartbeat, from));
        if heartbeat > boldest.0 {
            *boldest = (heartbeat, from);
        }
    }

    /// Accepts a node's own heartbeat. Heartbeats only rise, so an earlier relayed one that is still far ahead was
    /// forged.
    fn accept_direct(&mut self, node: NodeId, said: Heartbeat, now: Instant) -> Option<Heartbeat> {
        let before = self.direct.get(&node);
        if before.is_some_and(|before| before.current && said < before.heartbeat) {
            // The message was reordered in transit.
            return None;
        }
        let current = self.connected.contains(&node);
        self.direct.insert(
            node,
            DirectHeartbeat {
                heartbeat: said,
                at: now,
                current,
            },
        );
        if let Some((claimed, by)) = self.suspicious.remove(&node) {
            let ahead = claimed.heartbeat > said.heartbeat.saturating_add(HEARTBEAT_LEAD_MAX);
            if claimed.generation > said.generation || (claimed.generation == said.generation && ahead) {
                self.report(by, Offence::Forged(node), now);
            }
        }
        Some(said)
    }

    /// A node's generation, if it reported that itself over the current connection.
    pub(crate) fn generation(&self, node: NodeId) -> Option<u64> {
        let own = self.direct.get(&node).filter(|own| own.current)?;
        Some(own.heartbeat.generation)
    }

    /// Records an offence. Returns true and logs it if it is new.
    pub(crate) fn report(&mut self, node: NodeId, offence: Offence, now: Instant) -> bool {
        self.offences
            .retain(|_, at| now.saturating_duration_since(*at) < OFFENCE_RETENTION);
        let key = (node, offence);
        if self.offences.len() >= OFFENCES_MAX && !self.offences.contains_key(&key) {
            return false;
        }
        let first = self.offences.insert(key, now).is_none();
        if first {
            tracing::warn!(peer = %node, "a peer {offence}");
        }
        first
    }

    /// The offences of the last ten minutes.
    pub(crate) fn offences(&self, now: Instant) -> Vec<(NodeId, Offence)> {
        let fresh = |at: Instant| now.saturating_duration_since(at) < OFFENCE_RETENTION;
        let shown = self.offences.iter().filter(|(_, at)| fresh(**at));
        shown.map(|(offence, _)| *offence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::gossip::filter::tests::node;

    fn beat(generation: u64, heartbeat: u64) -> Heartbeat {
        Heartbeat { generation, heartbeat }
    }

    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    /// Node 0's validator, with members 1 to 3. Member 1 is connected and has sent its own heartbeat `heartbeat`.
    fn validator(heartbeat: Heartbeat, now: Instant) -> HeartbeatValidator {
        let mut heartbeat_validator = HeartbeatValidator::default();
        heartbeat_validator.set_members((1..=3).map(node).collect(), (1..=3).map(node).collect());
        heartbeat_validator.set_connected(node(1), true);
        assert_eq!(
            heartbeat_validator.validate(node(1), node(1), heartbeat, now),
            Some(heartbeat)
        );
        heartbeat_validator
    }

    #[test]
    fn heartbeats_of_non_members_and_self_are_dropped() {
        let now = start();
        let mut heartbeat_validator = validator(beat(1, 1), now);
        assert_eq!(heartbeat_validator.validate(node(1), node(9), beat(1, 1), now), None);
        assert_eq!(heartbeat_validator.validate(node(1), node(0), beat(1, 1), now), None);
        assert_eq!(
            heartbeat_validator.validate(node(1), node(2), beat(5, 5), now),
            Some(beat(5, 5)),
            "a relayed heartbeat is accepted until the node sends its own"
        );
    }

    #[test]
    fn forged_generation_is_dropped_and_reported() {
        let now = start();
        let mut heartbeat_validator = validator(beat(7, 1), now);
        assert_eq!(heartbeat_validator.validate(node(2), node(1), beat(8, 1), now), None);
        assert_eq!(heartbeat_validator.generation(node(1)), Some(7));
        assert_eq!(
            heartbeat_validator.offences(now),
            [],
            "the node may just have restarted"
        );
        heartbeat_validator.validate(node(1), node(1), beat(7, 2), now);
        assert_eq!(heartbeat_validator.offences(now), [(node(2), Offence::Forged(node(1)))]);
        assert_eq!(heartbeat_validator.offences(now + OFFENCE_RETENTION), []);
    }

    #[test]
    fn relayed_restart_is_accepted_after_disconnect() {
        let now = start();
        let mut heartbeat_validator = validator(beat(7, 1), now);
        heartbeat_validator.set_connected(node(1), false);
        assert_eq!(
            heartbeat_validator.validate(node(2), node(1), beat(8, 1), now),
            Some(beat(8, 1))
        );
        assert_eq!(heartbeat_validator.generation(node(1)), None);
        heartbeat_validator.set_connected(node(1), true);
        assert_eq!(
            heartbeat_validator.validate(node(2), node(1), beat(8, 2), now),
            Some(beat(8, 2))
        );
        heartbeat_validator.validate(node(1), node(1), beat(8, 3), now);
        assert_eq!(heartbeat_validator.generation(node(1)), Some(8));
        assert_eq!(
            heartbeat_validator.validate(node(2), node(1), beat(7, 900), now),
            None,
            "the earlier generation is obsolete"
        );
        assert_eq!(heartbeat_validator.offences(now), []);
    }

    #[test]
    fn restart_first_learned_from_a_relay_is_not_reported_as_forged() {
        let now = start();
        let mut heartbeat_validator = validator(beat(7, 1), now);
        assert_eq!(heartbeat_validator.validate(node(2), node(1), beat(8, 1), now), None);
        heartbeat_validator.validate(node(1), node(1), beat(8, 2), now);
        assert_eq!(heartbeat_validator.offences(now), []);
    }

    #[test]
    fn heartbeats_far_ahead_are_capped() {
        let now = start();
        let mut heartbeat_validator = validator(beat(1, 100), now);
        let fresh = beat(1, 100 + HEARTBEAT_LEAD_MAX);
        assert_eq!(heartbeat_validator.validate(node(2), node(1), fresh, now), Some(fresh));
        assert_eq!(
            heartbeat_validator.validate(node(2), node(1), beat(1, u64::MAX), now),
            Some(fresh)
        );
        let later = now + Duration::from_secs(10);
        let most = beat(1, 100 + HEARTBEAT_LEAD_MAX + 10 * HEARTBEAT_LEAD_PER_SECOND);
        assert_eq!(
            heartbeat_validator.validate(node(3), node(1), beat(1, u64::MAX), later),
            Some(most)
        );
        heartbeat_validator.validate(node(1), node(1), beat(1, 500), later);
        assert_eq!(
            heartbeat_validator.offences(later),
            [(node(2), Offence::Forged(node(1)))],
            "the first sender of the highest value is reported"
        );
    }

    #[test]
    fn reordered_direct_heartbeats_are_not_reported_as_forged() {
        let now = start();
        let mut heartbeat_validator = validator(beat(1, 100), now);
        assert_eq!(heartbeat_validator.validate(node(1), node(1), beat(1, 99), now), None);
        assert_eq!(
            heartbeat_validator.validate(node(1), node(1), beat(1, 101), now),
            Some(beat(1, 101))
        );
        assert_eq!(heartbeat_validator.offences(now), []);
        // A node that started with a full disk may have a lower generation, which a new connection allows.
        heartbeat_validator.set_connected(node(1), true);
        assert_eq!(
            heartbeat_validator.validate(node(1), node(1), beat(0, 1), now),
            Some(beat(0, 1))
        );
        assert_eq!(heartbeat_validator.generation(node(1)), Some(0));
    }

    #[test]
    fn muting_affects_one_peer_and_expires() {
        let now = start();
        let mut heartbeat_validator = validator(beat(1, 1), now);
        let until = now + super::super::MUTE_DURATION;
        heartbeat_validator.set_last_sender(Some(node(1)));
        assert_eq!(
            (
                heartbeat_validator.take_last_sender(),
                heartbeat_validator.take_last_sender()
            ),
            (Some(node(1)), None)
        );
        heartbeat_validator.mute(node(1), until);
        assert!(
            !heartbeat_validator.accepts_from(node(1), now)
                && heartbeat_validator.accepts_from(node(2), now)
                && !heartbeat_validator.accepts_from(node(9), now)
        );
        assert_eq!(heartbeat_validator.muted(now), BTreeSet::from([node(1)]));
        assert!(heartbeat_validator.accepts_from(node(1), until));
        assert_eq!(heartbeat_validator.muted(until), BTreeSet::new());
    }

    #[test]
    fn exchanges_start_only_with_neighbours() {
        let mut validator = HeartbeatValidator::default();
        validator.set_members((1..=3).map(node).collect(), [node(1)].into());
        assert_eq!([1, 2].map(|n| validator.partner(node(n))), [Some(node(1)); 2]);
    }

    #[test]
    fn offences_are_bounded() {
        let now = start();
        let mut heartbeat_validator = validator(beat(1, 1), now);
        for n in 0..=255 {
            heartbeat_validator.report(node(n), Offence::InvalidMessage(InvalidGossip::Keys), now);
        }
        assert_eq!(heartbeat_validator.offences(now).len(), OFFENCES_MAX);
    }
}
