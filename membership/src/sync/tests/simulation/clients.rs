//! Clients that each own a key and write it through random peers. Most write through a peer once it has their last write, and
//! end with that one or a later one. Hasty ones do not wait. A peer that has not heard of their last write cannot replace it,
//! and its clock may be behind: what is shown then may be an earlier one, but the last one stands beside it.

use std::time::Duration;

use rand::Rng;

use super::agreement::knows;
use super::scenarios::quiet;
use super::{Ack, HOUR, Mark, World};
use crate::id::Scope;
use crate::record::{Dot, Intent, Key};
use crate::replica::siblings::Siblings;
use crate::sim::fixture::{domain, write};

const PATIENT: usize = 3;
const HASTY: usize = 2;

/// What a client wrote.
#[derive(Debug, Default)]
pub(super) struct Client {
    /// Node and version of each write that it builds on, whether or not it was acknowledged.
    writes: Vec<(usize, Dot)>,
    /// The versions of all writes.
    all: Vec<Dot>,
    /// It wrote without having seen all that it wrote before, since a node lost its disk.
    forgot: bool,
}

impl Client {
    /// A node lost its disk: what it took may be lost, and is not waited for.
    pub(super) fn forget(&mut self, node: usize) {
        let before = self.writes.len();
        self.writes.retain(|(through, _)| *through != node);
        self.forgot |= self.writes.len() != before;
    }
}

fn name(client: usize) -> String {
    format!("client-{client}")
}

/// Conflicts that are open keep the tombstones of their scope.
fn scope(client: usize) -> Scope {
    domain(if client < PATIENT { "red" } else { "green" })
}

impl World {
    pub(super) fn open_clients(&mut self) {
        let hasty = if self.weather.hasty { HASTY } else { 0 };
        self.clients.resize_with(PATIENT + hasty, Client::default);
    }

    pub(super) fn write_as_client(&mut self) {
        let client = self.rng.random_range(0..self.clients.len());
        for _ in 0..if client < PATIENT { 1 } else { 3 } {
            let node = self.rng.random_range(0..self.nodes.len());
            self.write_through(node, client);
        }
    }

    fn write_through(&mut self, node: usize, client: usize) {
        let (scope, name) = (scope(client), name(client));
        let key = Key::new("K", &name);
        let last = self.clients[client].writes.last().map(|(_, dot)| *dot);
        let replica = self.nodes[node].sync.replica();
        if client < PATIENT && last.is_some_and(|last| !replica.has_version(&scope, &key, last)) {
            return;
        }
        let text = self.order.to_string();
        let kept = self.rng.random_bool(0.6);
        for (_, dot) in self
            .want(node, scope, vec![write(&name, kept.then_some(&text))])
            .into_iter()
            .flatten()
        {
            self.clients[client].writes.push((node, dot));
            self.clients[client].all.push(dot);
        }
    }

    /// The final value is the last acknowledged write of the client that a disk kept, or a later one. There is none only if
    /// that one or a later one deletes. Of what hasty clients wrote as much is asked as of all that was acknowledged: it is
    /// there, shown or beside what is, or who knew it replaced it.
    pub(super) fn check_clients(&self) {
        for (number, client) in self.clients.iter().enumerate().take(PATIENT) {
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
                    self.is_right(client, &key, last, held),
                    "{key} is {held:?}, the last write was {:?}",
                    client.all[last]
                );
            }
        }
    }

    fn is_right(&self, client: &Client, key: &Key, last: usize, held: Option<&Siblings>) -> bool {
        let (written, later) = (client.all[last], &client.all[last..]);
        let made = self.made[&(domain("red"), key.clone())].iter();
        let deletes = |version: &&Intent| version.body.is_none() && later.contains(&version.dot);
        let Some(held) = held else {
            return made.clone().filter(deletes).any(|version| knows(version, written));
        };
        let shown = held.shown();
        // A client that had to forget wrote beside what it had written.
        let beside = || client.forgot && client.all.contains(&shown.dot);
        later.contains(&shown.dot) || knows(shown, written) || beside()
    }
}

/// What a node holds of an object, the shown version first.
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
fn the_last_write_through_a_peer_whose_clock_is_behind_stands_beside_the_one_before() {
    let mut world = quiet(3);
    world.quiet = true;
    (world.nodes[0].skew, world.nodes[1].skew) = (HOUR + Duration::from_secs(5), HOUR);
    world.go_on(Duration::from_secs(5));
    let writes = |world: &mut World, node, text| {
        let made = world.want(node, domain("red"), vec![write("own", Some(text))]);
        assert!(made.is_some(), "it is not busy");
    };
    writes(&mut world, 0, "first");
    writes(&mut world, 1, "last");
    world.go_on(Duration::from_secs(5));
    for node in 0..3 {
        assert_eq!(texts(&world, node), [&b"first"[..], b"last"]);
    }
    // Any further one settles it, whatever its peer's clock says.
    writes(&mut world, 1, "settled");
    world.go_on(Duration::from_secs(5));
    for node in 0..3 {
        assert_eq!(texts(&world, node), [b"settled"]);
    }
}
