//! Simulates fleets of watchdogs. `FABRIC_PEERS` sets their size.
//!
//! A ping is answered at once, as QUIC retransmits within a tick. One in ten of the other messages is lost.

use std::collections::VecDeque;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;

/// The seconds within which every node must have lost a failed peer.
const DEADLINE: u32 = 11;

struct Fleet {
    ids: Vec<NodeId>,
    numbers: BTreeMap<NodeId, usize>,
    nodes: Vec<Watchdog>,
    /// The nodes from this number on run release 0.3.
    upgraded: usize,
    /// Datagrams by receiver and sender.
    received: Vec<Vec<u32>>,
    is_cut: Box<dyn Fn(usize, usize) -> bool>,
    sent: usize,
    rng: StdRng,
}

fn size() -> usize {
    std::env::var("FABRIC_PEERS").map_or(200, |peers| peers.parse().unwrap())
}

impl Fleet {
    fn new(size: usize, upgraded: usize) -> Self {
        let mut rng = StdRng::seed_from_u64(1);
        let ids = Vec::from_iter((0..size).map(|_| NodeId::of_key(&rng.random())));
        let mut fleet = Self {
            numbers: ids.iter().copied().zip(0..).collect(),
            nodes: ids.iter().map(|id| Watchdog::new(*id)).collect(),
            ids,
            upgraded,
            received: vec![vec![1; size]; size],
            is_cut: Box::new(|_, _| false),
            sent: 0,
            rng,
        };
        fleet.connect(0..upgraded, 0..size);
        fleet.run(3);
        fleet
    }

    fn connect(&mut self, nodes: Range<usize>, peers: Range<usize>) {
        for node in nodes {
            for peer in peers.clone().filter(|peer| *peer != node) {
                self.nodes[node].connected(self.ids[peer], peer < self.upgraded);
            }
        }
    }

    fn run(&mut self, seconds: u32) {
        for node in (0..self.upgraded).cycle().take(self.upgraded * seconds as usize) {
            for legacy in self.upgraded..self.ids.len() {
                self.received[node][legacy] += u32::from(!(self.is_cut)(node, legacy));
            }
            let effects = self.nodes[node].tick(|peer| self.received[node][self.numbers[&peer]].into());
            effects
                .close
                .into_iter()
                .for_each(|peer| self.nodes[node].disconnected(peer));
            self.deliver(effects.send.into_iter().map(|sent| (node, sent)).collect());
        }
    }

    fn deliver(&mut self, mut queue: VecDeque<(usize, (NodeId, Message))>) {
        while let Some((from, (to, message))) = queue.pop_front() {
            let to = self.numbers[&to];
            assert!(to < self.upgraded, "an earlier release got {message:?}");
            self.sent += 1;
            if (self.is_cut)(from, to) || message != Message::Ping && self.rng.random_ratio(1, 10) {
                continue;
            }
            self.received[to][from] += 1;
            self.received[from][to] += 1;
            let received = |peer| self.received[to][self.numbers[&peer]].into();
            let answers = self.nodes[to].receive(self.ids[from], message, received);
            queue.extend(answers.into_iter().map(|sent| (to, sent)));
        }
    }

    #[track_caller]
    fn assert_lost(&self, nodes: Range<usize>, lost: &[Range<usize>]) {
        let lost = BTreeMap::from_iter(
            lost.iter()
                .cloned()
                .flatten()
                .map(|peer| (self.ids[peer], Silence::Lost)),
        );
        for node in nodes {
            let silences = self.nodes[node].silences();
            let suspects = silences.values().filter(|it| **it == Silence::Suspect).count();
            assert!(
                silences == lost,
                "node {node}: {} of {} silent, {suspects} suspect",
                silences.len(),
                lost.len()
            );
        }
    }
}

#[test]
fn idle_traffic_per_node_does_not_grow() {
    let [small, large] = [50, size()].map(|size| {
        let mut fleet = Fleet::new(size, size);
        fleet.sent = 0;
        fleet.run(12);
        fleet.assert_lost(0..size, &[]);
        fleet.sent / size
    });
    assert!(small > 0 && large <= small + small / 10, "{small} and {large} messages");
}

#[test]
fn both_sides_of_a_partition_lose_each_other_in_time() {
    let size = size();
    for cut in [1, size / 10] {
        let mut fleet = Fleet::new(size, size);
        fleet.is_cut = Box::new(move |a, b| (a < cut) != (b < cut));
        fleet.run(DEADLINE);
        let sides = [0..cut, cut..size];
        fleet.assert_lost(0..cut, &sides[1..]);
        fleet.assert_lost(cut..size, &sides[..1]);

        fleet.is_cut = Box::new(|_, _| false);
        fleet.connect(0..cut, cut..size);
        fleet.connect(cut..size, 0..cut);
        fleet.run(SUSPECT);
        fleet.assert_lost(0..size, &[]);
    }
}

#[test]
fn broken_link_is_closed_but_its_peer_is_not_lost() {
    let mut fleet = Fleet::new(100, 100);
    let far = ring::around(&fleet.nodes[0].ring, fleet.ids[0]).nth(50).unwrap();
    let number = fleet.numbers[&far];
    fleet.is_cut = Box::new(move |a, b| (a.min(b), a.max(b)) == (0, number));
    fleet.nodes[0].expect_answer(far, |_| fleet.received[0][number].into());
    for _ in 0..3 * DEADLINE {
        fleet.run(1);
        assert_ne!(fleet.nodes[0].silences().get(&far), Some(&Silence::Lost));
    }
    assert!(!fleet.nodes[0].ring.contains(&far));
}

#[test]
fn failures_of_either_release_are_found_during_a_rolling_upgrade() {
    let (size, batch) = (size(), size() / 10);
    let mut fleet = Fleet::new(size, 0);
    for first in (0..size).step_by(batch) {
        let restarted = first..size.min(first + batch);
        for node in &mut fleet.nodes[..first] {
            fleet.ids[restarted.clone()]
                .iter()
                .for_each(|peer| node.disconnected(*peer));
        }
        fleet.run(1);
        fleet.upgraded = restarted.end;
        fleet.connect(restarted.clone(), 0..size);
        fleet.connect(0..first, restarted.clone());
        fleet.run(SUSPECT);
        fleet.assert_lost(0..restarted.end, &[]);
        if first == 4 * batch {
            fleet.is_cut = Box::new(move |a, b| a.min(b) == 0 || a.max(b) == size - 1);
            fleet.run(DEADLINE);
            fleet.assert_lost(1..restarted.end, &[0..1, size - 1..size]);
            fleet.is_cut = Box::new(|_, _| false);
            fleet.connect(0..restarted.end, 0..size);
        }
    }
}

#[test]
fn flapping_neighbour_causes_few_broadcasts() {
    let mut node = Fleet::new(50, 50).nodes.remove(0);
    let neighbour = *node.nearest().first().unwrap();
    let broadcasts = (0..200).filter(|second| {
        node.connected(neighbour, true);
        node.disconnected(neighbour);
        let sent = node.tick(|_| 1000 + second).send;
        sent.iter().any(|(_, message)| matches!(message, Message::Report(_)))
    });
    assert_eq!(broadcasts.count() as u32, BROADCAST_BURST + 200 / BROADCAST_INTERVAL);
}
