//! Simulated clients, each of which owns one key and writes it through random peers.
//!
//! A patient client uses a peer only once it has the client's previous write, and must end with its last write or a
//! later one. A hasty client does not wait, so its writes can become siblings. If the peer's clock is behind, the
//! earlier write is then the visible one, but the last write is kept.

use std::time::Duration;

use rand::Rng;

use super::agreement::includes;
use super::scenarios::faultless_world;
use super::{Ack, HOUR, Mark, World};
use crate::id::Scope;
use crate::record::{Dot, Intent, Key};
use crate::replica::siblings::Siblings;
use crate::sim::fixture::{domain, write};

const PATIENT_CLIENTS: usize = 3;
const HASTY_CLIENTS: usize = 2;

/// A client's write history.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// The node and dot of each write that later writes depend on, acknowledged or not.
    writes: Vec<(usize, Dot)>,
    /// The versions of all writes.
    all: Vec<Dot>,
    /// Whether it stopped waiting for some earlier writes because a node lost its disk.
    lost_writes: bool,
}

impl Client {
    /// Stops waiting for the writes made through a node that lost its disk, since they may be lost.
    pub(super) fn forget(&mut self, node: usize) {
        let before = self.writes.len();
        self.writes.retain(|(through, _)| *through != node);
        self.lost_writes |= self.writes.len() != before;
    }
}

fn name(client: usize) -> String {
    format!("client-{client}")
}

/// Hasty clients use a separate scope, because their unresolved conflicts block tombstone collection.
fn scope(client: usize) -> Scope {
    domain(if client < PATIENT_CLIENTS { "red" } else { "green" })
}

impl World {
    pub(super) fn open_clients(&mut self) {
        let hasty = if self.faults.hasty_clients { HASTY_CLIENTS } else { 0 };
        self.clients.resize_with(PATIENT_CLIENTS + hasty, Client::default);
    }

    pub(super) fn write_as_client(&mut self) {
        let client = self.rng.random_range(0..self.clients.len());
        for _ in 0..if client < PATIENT_CLIENTS { 1 } else { 3 } {
            let node = self.rng.random_range(0..self.nodes.len());
            self.write_through(node, client);
        }
    }

    fn write_through(&mut self, node: usize, client: usize) {
        let (scope, name) = (scope(client), name(client));
        let key = Key::new("K", &name);
        let last = self.clients[client].writes.last().map(|(_, dot)| *dot);
        let replica = self.nodes[node].sync.replica();
        if client < PATIENT_CLIENTS && last.is_some_and(|last| !replica.has_version(&scope, &key, last)) {
            return;
        }
        let text = self.order.to_string();
        let kept = self.rng.random_bool(0.6);
        for (_, dot) in self
            .write_objects(node, scope, vec![write(&name, kept.then_some(&text))])
            .into_iter()
            .flatten()
        {
            self.clients[client].writes.push((node, dot));
            self.clients[client].all.push(dot);
        }
    }

    /// Checks that each patient client's key ends with its last acknowledged write that survived on a disk, or a later
    /// one. The key may be absent only if such a write deleted it. Hasty clients get only the general check that an
    /// acknowledged write is stored or superseded.
    pub(super) fn check_clients(&self) {
        for (number, client) in self.clients.iter().enumerate().take(PATIENT_CLIENTS) {
            let key = Key::new("K", &name(number));
            let is_acknowledged = |dot: &Dot| {
                let with =
                    |ack: &Ack| matches!(&ack.mark, Mark::Intents { dots, .. } if dots.contains(&(key.clone(), *dot)));
                self.acknowledged.iter().any(with)
            };
            let Some(last) = client.all.iter().rposition(is_acknowledged) else {
                continue;
            };
            for node in self.members() {
                let held = node.sync.replica().intent(&domain("red"), &key);
                assert!(
                    self.is_valid_final_value(client, &key, last, held),
                    "{key} is {held:?}, the last write was {:?}",
                    client.all[last]
                );
            }
        }
    }

    fn is_valid_final_value(&self, client: &Client, key: &Key, last: usize, held: Option<&Siblings>) -> bool {
        let (written, later) = (client.all[last], &client.all[last..]);
        let made = self.written_versions[&(domain("red"), key.clone())].iter();
        let deletes = |version: &&Intent| version.body.is_none() && later.contains(&version.dot);
        let Some(held) = held else {
            return made.clone().filter(deletes).any(|version| includes(version, written));
        };
        let shown = held.visible();
        // After a disk loss, the client's later writes may be siblings of its earlier ones.
        let beside = || client.lost_writes && client.all.contains(&shown.dot);
        later.contains(&shown.dot) || includes(shown, written) || beside()
    }
}

/// The bodies of the test object's siblings on a node, the visible one first.
fn texts(world: &World, node: usize) -> Vec<Vec<u8>> {
    let held = world.nodes[node]
        .sync
        .replica()
        .intent(&domain("red"), &Key::new("K", "own"));
    let bodies = held
        .into_iter()
        .flat_map(Siblings::all)
        .filter_map(|version| version.body.as_ref());
    bodies.map(|body| body.bytes.to_vec()).collect()
}

#[test]
fn concurrent_write_through_lagging_clock_is_kept_as_sibling() {
    let mut world = faultless_world(3);
    world.quiet = true;
    (world.nodes[0].skew, world.nodes[1].skew) = (HOUR + Duration::from_secs(5), HOUR);
    world.advance(Duration::from_secs(5));
    let writes = |world: &mut World, node, text| {
        let made = world.write_objects(node, domain("red"), vec![write("own", Some(text))]);
        assert!(made.is_some(), "the node must not be busy");
    };
    writes(&mut world, 0, "first");
    writes(&mut world, 1, "last");
    world.advance(Duration::from_secs(5));
    for node in 0..3 {
        assert_eq!(texts(&world, node), [&b"first"[..], b"last"]);
    }
    // The next write resolves the conflict, regardless of clock skew.
    writes(&mut world, 1, "settled");
    world.advance(Duration::from_secs(5));
    for node in 0..3 {
        assert_eq!(texts(&world, node), [b"settled"]);
    }
}
