//! Chooses a gateway's active node from probe results. Time is counted in rounds, so a stalled daemon declares nobody
//! dead.

use std::cmp::Reverse;

use datapath_common::gateway::NODES_MAX;
use overlay::forwarding::edge::NodeState;

/// Rounds without a reply after which the last one expires.
pub(super) const MISSES: u8 = 3;

/// The last reply from some source.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Recent<T> {
    pub(super) last: T,
    rounds_left: u8,
}

impl<T: Copy> Recent<T> {
    /// Ends a round.
    pub(super) fn update(&mut self, reply: Option<T>) {
        (self.last, self.rounds_left) =
            reply.map_or((self.last, self.rounds_left.saturating_sub(1)), |it| (it, MISSES));
    }

    pub(super) fn get(&self) -> Option<T> {
        (self.rounds_left > 0).then_some(self.last)
    }

    pub(super) fn missed(&self) -> bool {
        self.rounds_left < MISSES
    }
}

/// A node's reply to probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Readiness {
    /// Higher is better; 0 means down.
    pub(super) level: u8,
    pub(super) mtu: u16,
    /// Its daemon is down, so the reply may be out of date. Not sent.
    stopped: bool,
}

impl Readiness {
    /// The readiness of a node that reaches a next hop in `families` address families.
    pub(super) fn new(families: u8, drained: bool, mtu: u16) -> Self {
        Self {
            level: (2 * families).saturating_sub(drained.into()),
            mtu,
            stopped: false,
        }
    }

    /// Ranks a node without a daemon like a drained one: it still forwards, but cannot notice that its link fails.
    pub(super) fn without_daemon(self) -> Self {
        Self {
            level: Self::new(self.level.div_ceil(2), true, 0).level,
            stopped: true,
            ..self
        }
    }

    pub(super) fn encode(self) -> u32 {
        u32::from(self.level) << 16 | u32::from(self.mtu)
    }

    pub(super) fn decode(word: u32) -> Self {
        Self {
            level: (word >> 16) as u8,
            mtu: word as u16,
            stopped: false,
        }
    }

    pub(super) fn state(self) -> NodeState {
        match self.level {
            0 => NodeState::Down,
            _ if self.stopped => NodeState::Stopped,
            level if level % 2 == 1 => NodeState::Drained,
            _ => NodeState::Ready,
        }
    }
}

/// What a node tells the others on the external segment while one of them is silent on the underlay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub(super) position: usize,
    pub(super) level: u8,
    /// The sender receives nothing from any host on the underlay.
    pub(super) isolated: bool,
    pub(super) mac: [u8; 6],
}

#[derive(Debug, Default)]
pub(super) struct Election {
    pub(super) nodes: [Recent<Readiness>; NODES_MAX],
    pub(super) heartbeats: [Recent<Heartbeat>; NODES_MAX],
    pub(super) active: usize,
}

impl Election {
    /// Chooses the first node of the highest level. If all are down, the choice stays.
    pub(super) fn choose(&mut self) {
        let levels = self
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(position, node)| Some((Reverse(node.get().filter(|it| it.level > 0)?.level), position)));
        self.active = levels.min().map_or(self.active, |(_, position)| position);
    }

    /// The nodes that are heard only on the external segment.
    pub(super) fn cut_off(&self) -> impl Iterator<Item = Heartbeat> {
        self.nodes
            .iter()
            .zip(&self.heartbeats)
            .filter(|(node, _)| node.get().is_none())
            .filter_map(|(_, it)| it.get())
    }

    /// Whether this node answers for the external addresses.
    pub(super) fn announces(&self, own: Heartbeat) -> bool {
        let rank = |it: Heartbeat| (it.level == 0, it.isolated, Reverse(it.level), it.position);
        self.active == own.position && self.cut_off().all(|rival| rank(own) < rank(rival))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(election: &mut Election, nodes: [Option<(u8, bool)>; 2]) -> usize {
        for (node, reply) in election.nodes.iter_mut().zip(nodes) {
            node.update(reply.map(|(families, drained)| Readiness::new(families, drained, 1500)));
        }
        election.choose();
        election.active
    }

    #[test]
    fn the_first_ready_node_is_active() {
        let (ready, drained, down) = (Some((1, false)), Some((1, true)), Some((0, false)));
        let mut election = Election::default();
        for (replies, active) in [
            ([ready, ready], 0),
            ([None, ready], 0),
            ([None, ready], 0),
            ([None, ready], 1),
            ([down, down], 1),
            ([drained, down], 0),
            ([drained, ready], 1),
            ([ready, ready], 0),
            ([ready, Some((2, false))], 1),
        ] {
            assert_eq!(round(&mut election, replies), active, "{replies:?}");
        }
    }

    #[test]
    fn a_node_without_a_daemon_is_active_only_if_no_other_is_ready() {
        for (families, active) in [(1, 1), (0, 0)] {
            let mut election = Election::default();
            election.nodes[0].update(Some(Readiness::new(1, false, 1500).without_daemon()));
            election.nodes[1].update(Some(Readiness::new(families, false, 1500)));
            election.choose();
            assert_eq!(
                (election.active, election.nodes[0].last.state()),
                (active, NodeState::Stopped)
            );
        }
    }

    #[test]
    fn exactly_one_of_two_partitioned_nodes_announces() {
        for (isolated, winner) in [
            ([false, false], 0),
            ([true, false], 1),
            ([false, true], 0),
            ([true, true], 0),
        ] {
            let beat = |position: usize| Heartbeat {
                position,
                level: 2,
                isolated: isolated[position],
                mac: [2; 6],
            };
            for own in [0, 1] {
                let mut election = Election::default();
                election.heartbeats[1 - own].update(Some(beat(1 - own)));
                round(&mut election, [0, 1].map(|node| (node == own).then_some((1, false))));
                assert_eq!(election.announces(beat(own)), own == winner, "{isolated:?}");
            }
        }
    }
}
