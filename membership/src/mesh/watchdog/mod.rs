//! Finds silent connections at a cost that does not depend on the cluster's size. No I/O: the mesh calls it.
//!
//! A node always watches its neighbours among the connected peers. It checks any other peer when it has sent it something,
//! when one of that peer's neighbours reports it, or when many of its own neighbours fall silent at once. Before it counts
//! a peer as lost, it asks that peer's neighbours, as in SWIM's indirect probe. Time is counted in ticks, so a pause of
//! this node is not held against its peers.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ring;
use crate::id::NodeId;

pub(crate) const TICK: Duration = Duration::from_secs(1);
/// Ticks of silence after which a peer is reported, suspected, and disconnected.
const REPORT: u32 = 3;
const SUSPECT: u32 = 4;
const TIMEOUT: u32 = 8;
/// The responsive neighbours on each side of a peer that report it.
const REPORTERS: usize = 2;
/// The nodes on each side of a peer that may vouch for it. One further would not watch it if this node lay between them.
const WITNESSES: usize = ring::REACH - 1;
/// The share of silent neighbours that suggests a partition, across which no report arrives.
const PARTITION_PERCENT: usize = 30;
/// Ticks between questions about a lost peer, which may have returned without reaching this node.
const LOST_INTERVAL: u32 = 30;
/// After a burst, messages to all peers go out only once in so many ticks. They would feed an overload otherwise.
const BROADCAST_INTERVAL: u32 = 10;
const BROADCAST_BURST: u32 = 8;
/// The most nodes in a message, so that it fits in a datagram.
const NODES_MAX: usize = 64;

/// A datagram between watchdogs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// QUIC's acknowledgement is the answer.
    Ping,
    /// These neighbours of the sender are silent.
    Report(Vec<NodeId>),
    /// Asks which of these nodes the receiver hears.
    Ask(Vec<NodeId>),
    /// The answer, unless it would be empty.
    Heard(Vec<NodeId>),
}

/// How long neither this node nor a witness has heard a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Silence {
    Suspect,
    Lost,
}

/// What the mesh must do after a tick.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) send: Vec<(NodeId, Message)>,
    pub(crate) close: Vec<NodeId>,
}

/// A peer that is being watched, or is not connected.
#[derive(Debug, Default)]
struct Check {
    /// The datagrams that its connection had received at the last tick.
    received: u64,
    /// Ticks since this node has heard it.
    silent: u32,
    /// Ticks since this node or a witness has.
    unconfirmed: u32,
    /// Nobody has heard it since it became known here.
    is_new: bool,
}

#[derive(Debug)]
pub(crate) struct Watchdog {
    own: NodeId,
    /// The connected peers that run a watchdog.
    ring: BTreeSet<NodeId>,
    /// The other connected peers. Releases up to 0.3 send keep-alives to all, and take any datagram for gossip.
    legacy: BTreeSet<NodeId>,
    checks: BTreeMap<NodeId, Check>,
    /// The neighbours for the next report.
    unreported: BTreeSet<NodeId>,
    /// Ticks until the whole burst of broadcasts is available again.
    broadcast_debt: u32,
    is_partitioned: bool,
}

impl Watchdog {
    pub(crate) fn new(own: NodeId) -> Self {
        Self {
            own,
            ring: BTreeSet::new(),
            legacy: BTreeSet::new(),
            checks: BTreeMap::new(),
            unreported: BTreeSet::new(),
            broadcast_debt: 0,
            is_partitioned: false,
        }
    }

    /// Sets the members, excluding this node.
    pub(crate) fn set_members(&mut self, members: &BTreeSet<NodeId>) {
        let is_connected = |node: &NodeId| self.ring.contains(node) || self.legacy.contains(node);
        self.checks
            .retain(|node, _| members.contains(node) || is_connected(node));
        for node in members.iter().filter(|node| !is_connected(node)) {
            self.checks.entry(*node).or_insert(Check {
                unconfirmed: REPORT - 1,
                is_new: true,
                ..Check::default()
            });
        }
    }

    pub(crate) fn connected(&mut self, peer: NodeId, has_watchdog: bool) {
        let (its, other) = match has_watchdog {
            true => (&mut self.ring, &mut self.legacy),
            false => (&mut self.legacy, &mut self.ring),
        };
        its.insert(peer);
        self.unreported.remove(&peer);
        other.remove(&peer);
        self.checks.insert(peer, Check::default());
    }

    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        if self.hears(peer) && self.nearest().contains(&peer) {
            // Another peer may have missed the close.
            self.unreported.insert(peer);
        }
        self.ring.remove(&peer);
        self.legacy.remove(&peer);
        self.checks.entry(peer).or_default();
    }

    /// Watches a peer until its connection receives something. `received` counts that connection's datagrams.
    pub(crate) fn expect_answer(&mut self, peer: NodeId, received: impl Fn(NodeId) -> u64) {
        self.check(peer, 0, received);
    }

    /// Returns the messages to send.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        received: impl Fn(NodeId) -> u64,
    ) -> Vec<(NodeId, Message)> {
        match message {
            Message::Ping => Vec::new(),
            Message::Report(nodes) => self.check_reported(nodes, received),
            Message::Ask(mut nodes) => {
                nodes.retain(|node| self.hears(*node));
                Vec::from_iter((!nodes.is_empty()).then_some((from, Message::Heard(nodes))))
            }
            Message::Heard(nodes) => {
                for node in nodes {
                    self.checks
                        .entry(node)
                        .and_modify(|check| (check.unconfirmed, check.is_new) = (0, false));
                }
                Vec::new()
            }
        }
    }

    pub(crate) fn tick(&mut self, received: impl Fn(NodeId) -> u64) -> Effects {
        let (neighbours, mut effects) = (ring::neighbours(&self.ring, self.own), Effects::default());
        self.checks.retain(|peer, check| {
            let (has_watchdog, is_legacy) = (self.ring.contains(peer), self.legacy.contains(peer));
            let count = (has_watchdog || is_legacy).then(|| received(*peer));
            if let Some(received) = count.filter(|count| *count != check.received) {
                *check = Check {
                    received,
                    ..Check::default()
                };
                return is_legacy || neighbours.contains(peer);
            }
            (check.silent, check.unconfirmed) = (check.silent + 1, check.unconfirmed + 1);
            if has_watchdog && check.silent >= TIMEOUT {
                effects.close.push(*peer);
            } else if has_watchdog {
                effects.send.push((*peer, Message::Ping));
            }
            true
        });
        neighbours.iter().for_each(|peer| self.expect_answer(*peer, &received));
        let silent = neighbours.iter().filter(|peer| self.silent(**peer) >= REPORT).count();
        let is_partitioned = silent * 100 > neighbours.len() * PARTITION_PERCENT;
        self.broadcast_debt = self.broadcast_debt.saturating_sub(1);
        self.is_partitioned &= is_partitioned;
        if is_partitioned && !self.is_partitioned && self.take_broadcast() {
            self.is_partitioned = true;
            effects
                .send
                .extend(self.check_reported(Vec::from_iter(self.ring.clone()), received));
        }
        self.report(&mut effects);
        self.ask_witnesses(&mut effects);
        effects
    }

    /// The peers that have been silent for too long.
    pub(crate) fn silences(&self) -> BTreeMap<NodeId, Silence> {
        let silence = |check: &Check| match check.unconfirmed {
            TIMEOUT.. => Some(Silence::Lost),
            ticks => (ticks >= SUSPECT || check.is_new).then_some(Silence::Suspect),
        };
        self.checks
            .iter()
            .filter_map(|(peer, check)| Some((*peer, silence(check)?)))
            .collect()
    }

    /// Returns whether the check is new.
    fn check(&mut self, peer: NodeId, silent: u32, received: impl Fn(NodeId) -> u64) -> bool {
        let is_new = !self.checks.contains_key(&peer) && self.ring.contains(&peer);
        if is_new {
            self.checks.insert(
                peer,
                Check {
                    received: received(peer),
                    silent,
                    unconfirmed: silent,
                    is_new: false,
                },
            );
        }
        is_new
    }

    /// The silence that the reporter has seen counts towards the timeout.
    fn check_reported(&mut self, mut nodes: Vec<NodeId>, received: impl Fn(NodeId) -> u64) -> Vec<(NodeId, Message)> {
        nodes.retain(|node| self.check(*node, REPORT - 1, &received));
        nodes.into_iter().map(|node| (node, Message::Ping)).collect()
    }

    fn take_broadcast(&mut self) -> bool {
        let is_allowed = self.broadcast_debt < BROADCAST_BURST * BROADCAST_INTERVAL;
        self.broadcast_debt += if is_allowed { BROADCAST_INTERVAL } else { 0 };
        is_allowed
    }

    fn silent(&self, peer: NodeId) -> u32 {
        self.checks.get(&peer).map_or(0, |check| check.silent)
    }

    /// A responsive peer is silent for at most one tick.
    fn hears(&self, peer: NodeId) -> bool {
        self.silent(peer) <= 1 && (self.ring.contains(&peer) || self.legacy.contains(&peer))
    }

    /// The peers that this node would report.
    fn nearest(&self) -> BTreeSet<NodeId> {
        let side = |peers: &mut dyn Iterator<Item = NodeId>| {
            let mut responsive = 0;
            Vec::from_iter(peers.take(ring::REACH).take_while(|peer| {
                let is_near = responsive < REPORTERS;
                responsive += usize::from(self.hears(*peer));
                is_near
            }))
        };
        let around = || ring::around(&self.ring, self.own);
        side(&mut around())
            .into_iter()
            .chain(side(&mut around().rev()))
            .collect()
    }

    /// Reports each peer three times, because datagrams may be lost.
    fn report(&mut self, effects: &mut Effects) {
        let mut nodes = std::mem::take(&mut self.unreported);
        nodes.extend(
            self.nearest()
                .into_iter()
                .filter(|peer| [REPORT, REPORT + 1, TIMEOUT].contains(&self.silent(*peer))),
        );
        if nodes.is_empty() || !self.take_broadcast() {
            self.unreported = nodes;
            return;
        }
        for nodes in Vec::from_iter(nodes).chunks(NODES_MAX) {
            effects
                .send
                .extend(self.ring.iter().map(|peer| (*peer, Message::Report(nodes.to_vec()))));
        }
    }

    /// Asks each silent peer's nearest responsive neighbour, on alternating sides.
    fn ask_witnesses(&self, effects: &mut Effects) {
        let is_due =
            |ticks: u32| (REPORT..TIMEOUT).contains(&ticks) || ticks >= TIMEOUT && ticks.is_multiple_of(LOST_INTERVAL);
        let mut questions: BTreeMap<NodeId, Vec<NodeId>> = BTreeMap::new();
        for (peer, check) in self.checks.iter().filter(|(_, check)| is_due(check.unconfirmed)) {
            let (around, is_heard) = (ring::around(&self.ring, *peer), |witness: &NodeId| self.hears(*witness));
            let witness = match check.unconfirmed % 2 {
                0 => around.take(WITNESSES).find(is_heard),
                _ => around.rev().take(WITNESSES).find(is_heard),
            };
            if let Some(witness) = witness {
                questions.entry(witness).or_default().push(*peer);
            }
        }
        for (witness, nodes) in questions {
            effects.send.extend(
                nodes
                    .chunks(NODES_MAX)
                    .map(|nodes| (witness, Message::Ask(nodes.to_vec()))),
            );
        }
    }
}
