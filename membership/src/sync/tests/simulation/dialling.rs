//! Simulates connection setup with the mesh's real dialling policy, instead of connecting nodes directly.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::Rng;

use super::scenarios::no_faults;
use super::{Event, FaultProfile, SimEvent, World};
use crate::id::NodeId;
use crate::mesh::dialer::Dialer;
use crate::replica::gc;

/// The policy's poll interval and the timeout of an unanswered dial, in milliseconds.
const POLL_INTERVAL_MS: u64 = 100;
const DIAL_TIMEOUT_MS: u64 = 5_000;

/// The dialling state of all nodes.
pub(super) struct Dialers {
    start: Instant,
    dialers: Vec<Dialer>,
    /// The members that each node knows, from startup or from its replica.
    known: Vec<BTreeSet<NodeId>>,
    /// The pairs that are connected.
    links: BTreeSet<[usize; 2]>,
}

impl Dialers {
    #[expect(clippy::disallowed_methods, reason = "the simulation needs a base time")]
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            dialers: Vec::new(),
            known: Vec::new(),
            links: BTreeSet::new(),
        }
    }
}

fn pair(node: usize, other: usize) -> [usize; 2] {
    [node.min(other), node.max(other)]
}

impl World {
    /// Creates the dialer of a starting node, which knows all current nodes.
    pub(super) fn open_dialer(&mut self, node: usize) {
        let Some(mesh) = &mut self.dialers else { return };
        let id = self.nodes[node].id;
        while mesh.dialers.len() <= node {
            mesh.dialers.push(Dialer::new(id));
            mesh.known.push(BTreeSet::new());
        }
        mesh.dialers[node] = Dialer::new(id);
        mesh.known[node] = self.nodes.iter().map(|node| node.id).collect();
        self.update_dialer(node);
        let life = self.nodes[node].incarnation;
        self.schedule(0, SimEvent::Dial { node, life });
    }

    /// Adds the members in a node's replica to its dialer.
    pub(super) fn update_dialer(&mut self, node: usize) {
        let Some(mesh) = self.dialers.as_mut().filter(|mesh| node < mesh.dialers.len()) else {
            return;
        };
        mesh.known[node].extend(gc::members(self.nodes[node].sync.replica()));
        let anywhere = SocketAddr::from(([192, 0, 2, 1], 7790));
        let members = mesh.known[node].iter().map(|id| (*id, vec![anywhere])).collect();
        mesh.dialers[node].set_members(members, mesh.start + self.now);
    }

    /// Starts the dials that are due on a node.
    pub(super) fn dial(&mut self, node: usize) {
        let Some(mesh) = &mut self.dialers else { return };
        for (peer, _) in mesh.dialers[node].due(mesh.start + self.now) {
            *self.counts.entry("dials").or_default() += 1;
            let to = self.resolve(node, peer);
            let answered = self.reaches(node, to);
            let late = if answered {
                self.rng.random_range(1..200)
            } else {
                DIAL_TIMEOUT_MS
            };
            let lives = [node, to].map(|node| self.nodes[node].incarnation);
            self.schedule(
                late,
                SimEvent::Dialled {
                    from: node,
                    to,
                    lives,
                    answered,
                },
            );
        }
        let life = self.nodes[node].incarnation;
        self.schedule(POLL_INTERVAL_MS * self.time_scale, SimEvent::Dial { node, life });
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let cut = [(from, to), (to, from)].iter().any(|link| self.cut.contains(link));
        self.nodes[to].up && !cut && !self.stalled.contains_key(&to) && !self.are_separated_by_removal(from, to)
    }

    /// Completes a dial. `connected` is whether it succeeded.
    pub(super) fn dialled(&mut self, from: usize, to: usize, connected: bool) {
        let ids = [from, to].map(|node| self.nodes[node].id);
        let Some(mesh) = &mut self.dialers else { return };
        if !connected {
            return mesh.dialers[from].failed(ids[1], mesh.start + self.now, &mut self.rng);
        }
        mesh.dialers[from].connected(ids[1]);
        mesh.dialers[to].connected(ids[0]);
        if mesh.links.insert(pair(from, to)) {
            self.event(from, Event::PeerUp(ids[1]));
            self.event(to, Event::PeerUp(ids[0]));
        }
    }

    /// Drops the link from `other` to a crashed node. Returns whether there was one.
    pub(super) fn drop_link(&mut self, node: usize, other: usize) -> bool {
        let id = self.nodes[node].id;
        let Some(mesh) = &mut self.dialers else { return true };
        let was_linked = mesh.links.remove(&pair(node, other));
        if was_linked {
            mesh.dialers[other].disconnected(id, mesh.start + self.now, &mut self.rng);
        }
        was_linked
    }

    fn links(&self) -> usize {
        self.dialers.as_ref().map_or(0, |mesh| mesh.links.len())
    }
}

#[test]
fn mesh_reconnects_after_crash_and_partition() {
    const ALL: usize = 5 * 4 / 2;
    let mut world = World::new(
        7,
        FaultProfile {
            dials: true,
            ..no_faults(5)
        },
    );
    world.quiet = true;
    let wait = |world: &mut World, seconds| world.advance(Duration::from_secs(seconds));
    wait(&mut world, 2);
    assert_eq!(world.links(), ALL);
    world.crash(0);
    wait(&mut world, 60);
    assert_eq!(world.links(), ALL - 4);
    world.restart(0);
    wait(&mut world, 2);
    assert_eq!(
        world.links(),
        ALL,
        "a restarted node dials regardless of its peers' backoff"
    );
    // Both sides restart while partitioned, so all dials between them fail and back off to several seconds.
    world.power_failure();
    world.split_in(2);
    wait(&mut world, 60);
    assert_eq!(world.links(), 1 + 3);
    world.cut.clear();
    wait(&mut world, 16);
    assert_eq!(world.links(), ALL);
    let dials = world.counts["dials"];
    assert!(dials < 300, "{dials} dials");
    wait(&mut world, 60);
    assert_eq!(world.counts["dials"], dials, "connected nodes do not dial");
}
