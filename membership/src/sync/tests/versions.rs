//! Tests nodes with different wire versions.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::record::Key;
use crate::record::signed::Signer as _;
use crate::replica::writer::{self, Write};
use crate::sim::fixture::{Host, StubCertifier, domain, stamp, write};
use crate::sync::*;
use crate::wire::versions::FIRST;
use crate::wire::{self, Versions};

/// A chain of nodes, each connected only to its neighbours.
struct Line {
    hosts: Vec<Host>,
    supported: Vec<Versions>,
    syncs: Vec<Replicator>,
    /// The (sender, receiver, wire version) of the frames sent.
    labels: BTreeSet<(usize, usize, u8)>,
    alarms: Vec<(usize, ReplicationAlarm)>,
    queue: Vec<(usize, usize, Bytes)>,
    now: Duration,
    rng: StdRng,
}

impl Line {
    fn new(newest: &[u16]) -> Self {
        let hosts: Vec<Host> = (1..).take(newest.len()).map(Host::new).collect();
        let speak: Vec<Versions> = newest.iter().map(|max| Versions::up_to(*max).unwrap()).collect();
        let sync = |(host, speak): (&Host, &Versions)| {
            Replicator::new(&host.public(), Replica::default(), Box::new(StubCertifier)).with_wire_versions(*speak)
        };
        let mut line = Self {
            syncs: hosts.iter().zip(&speak).map(sync).collect(),
            hosts,
            supported: speak,
            labels: BTreeSet::new(),
            alarms: Vec::new(),
            queue: Vec::new(),
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(1),
        };
        for node in 0..line.syncs.len() {
            let write = line.hosts[node].record();
            line.write_facts(node, &Scope::System, vec![write]);
        }
        line
    }

    fn connect(&mut self) {
        for left in 0..self.syncs.len() - 1 {
            let right = left + 1;
            let version = self.supported[left].common(self.supported[right], FIRST).unwrap();
            for (node, other) in [(left, right), (right, left)] {
                let other = self.hosts[other].id();
                self.syncs[node].set_peer_version(other, version);
                self.event(node, Event::PeerUp(other));
            }
        }
        self.settle();
    }

    fn write_facts(&mut self, node: usize, scope: &Scope, writes: Vec<Write>) {
        let made = writer::facts(self.syncs[node].replica(), &self.hosts[node], scope, writes, stamp(1)).unwrap();
        self.event(node, Event::LocalBatch(made.batch));
    }

    fn write_objects(&mut self, node: usize, scope: &Scope, writes: Vec<Write>) {
        let (replica, host) = (self.syncs[node].replica(), &self.hosts[node]);
        let made = writer::intents(replica, host, scope, "test", writes, stamp(1)).unwrap();
        self.event(node, Event::LocalBatch(made.batch));
    }

    fn event(&mut self, node: usize, event: Event) {
        for effect in self.syncs[node].handle(event, self.now, &mut self.rng) {
            match effect {
                Effect::Send { to, frame } => {
                    let to = self.hosts.iter().position(|host| host.id() == to).unwrap();
                    self.labels.insert((node, to, frame[0]));
                    self.queue.push((node, to, frame));
                }
                Effect::Alarm(alarm) => self.alarms.push((node, alarm)),
                _ => {}
            }
        }
    }

    fn settle(&mut self) {
        let mut rounds = 0;
        while !self.queue.is_empty() {
            rounds += 1;
            assert!(rounds < 1_000, "the message exchange does not terminate");
            for (from, to, frame) in std::mem::take(&mut self.queue) {
                let from = self.hosts[from].id();
                self.event(to, Event::Frame(from, frame));
            }
        }
    }

    /// Runs anti-entropy repair, because so few nodes do not forward pushes.
    fn repair(&mut self) {
        for _ in 0..40 {
            self.now += TICK;
            for node in 0..self.syncs.len() {
                self.event(node, Event::Tick);
            }
            self.settle();
        }
    }

    /// The raw bytes of all records that a node stores in a scope.
    fn raw_records(&self, node: usize, scope: &Scope) -> BTreeSet<Vec<u8>> {
        let replica = self.syncs[node].replica();
        let facts = self.hosts.iter().filter_map(|host| replica.origin(scope, host.id()));
        let facts = facts.flat_map(|held| held.current.values().map(|fact| fact.raw().as_bytes().to_vec()));
        let objects = replica.intents(scope).flat_map(|(_, held)| held.versions());
        let objects = objects.map(|version| version.raw().as_bytes().to_vec());
        facts.chain(objects).collect()
    }
}

/// A record with an arbitrary kind and body that no release understands.
fn arbitrary_record() -> impl Strategy<Value = Write> {
    let body = (any::<u16>(), proptest::collection::vec(any::<u8>(), 0..300));
    let key = ("[A-Z][a-z]{0,9}", "[a-z0-9]{1,9}");
    (key, body).prop_map(|((kind, name), (version, bytes))| Write {
        key: Key::new(&kind, &name),
        body: Some(Body {
            version,
            bytes: bytes.into(),
        }),
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn older_node_relays_unknown_records_unchanged(
        facts in proptest::collection::vec(arbitrary_record(), 1..8),
        objects in proptest::collection::vec(arbitrary_record(), 1..8),
        before in any::<bool>(),
    ) {
        let (mut line, red) = (Line::new(&[2, 1, 2]), domain("red"));
        let one_each = |writes: Vec<Write>| -> Vec<Write> {
            let by_key: BTreeMap<Key, Write> = writes.into_iter().map(|write| (write.key.clone(), write)).collect();
            by_key.into_values().collect()
        };
        let (facts, objects) = (one_each(facts), one_each(objects));
        if before {
            line.connect();
        }
        line.write_facts(0, &red, facts.clone());
        line.write_objects(0, &red, objects.clone());
        line.settle();
        line.connect();
        line.repair();
        let written = line.raw_records(0, &red);
        prop_assert_eq!(written.len(), facts.len() + objects.len());
        for node in [1, 2] {
            prop_assert_eq!(&line.raw_records(node, &red), &written);
            prop_assert_eq!(line.syncs[node].replica().root(&red), line.syncs[0].replica().root(&red));
        }
        prop_assert!(line.alarms.is_empty(), "{:?}", line.alarms);
        prop_assert!(line.labels.iter().all(|(_, _, label)| *label == 1), "every link includes the version 1 node");
    }
}

#[test]
fn each_link_uses_newest_common_version() {
    let (mut line, red) = (Line::new(&[2, 2, 1]), domain("red"));
    line.connect();
    line.labels.clear();
    line.write_objects(0, &red, vec![write("a", Some("1"))]);
    line.settle();
    line.repair();
    assert_eq!(line.raw_records(2, &red), line.raw_records(0, &red));
    let between = |a, b| -> BTreeSet<u8> {
        let ends = line
            .labels
            .iter()
            .filter(|(from, to, _)| (*from, *to) == (a, b) || (*from, *to) == (b, a));
        ends.map(|(_, _, label)| *label).collect()
    };
    assert_eq!(between(0, 1), [2].into());
    assert_eq!(between(1, 2), [1].into());
}

/// Pushes more concurrent versions of one object than the sibling limit allows.
fn exceed_sibling_limit(line: &mut Line, node: usize) {
    let red = domain("red");
    let host = line.hosts[node].clone();
    for n in 0..=SIBLINGS_MAX {
        // Each is written from an empty replica, so all are concurrent.
        let writes = vec![write("a", Some(&n.to_string()))];
        let made = writer::intents(&Replica::default(), &host, &red, "test", writes, stamp(n as u64 + 1)).unwrap();
        let Batch::Intents(batch) = made.batch else { panic!() };
        let push = Message::Push(wire::RawBatch::Intents {
            scope: red.clone(),
            after: Default::default(),
            versions: batch.to_raw(),
        });
        line.queue.push((node, 1 - node, wire::encode(&push).unwrap()));
        line.settle();
    }
}

#[test]
fn rejection_notice_requires_cluster_version_2() {
    for (newest, agreed, notified) in [([2, 2], 2, true), ([2, 2], 1, false), ([2, 1], 2, false)] {
        let mut line = Line::new(&newest);
        line.connect();
        line.syncs.iter_mut().for_each(|sync| sync.set_cluster_version(agreed));
        exceed_sibling_limit(&mut line, 0);
        let over = line
            .alarms
            .iter()
            .filter(|(node, it)| *node == 1 && matches!(it, ReplicationAlarm::OverQuota { .. }));
        assert_eq!(over.count(), 1);
        let alarms: Vec<String> = line
            .alarms
            .iter()
            .filter(|(node, it)| *node == 0 && matches!(it, ReplicationAlarm::NotTaken { .. }))
            .map(|(_, it)| it.to_string())
            .collect();
        let why = "it has written too many concurrent versions of one object";
        let by = line.hosts[1].id();
        let wanted = format!("node {by} rejects this node's writes: {why}");
        assert_eq!(
            alarms,
            notified.then_some(wanted).into_iter().collect::<Vec<_>>(),
            "{newest:?} {agreed}"
        );
        assert!(
            !line
                .alarms
                .iter()
                .any(|(_, it)| matches!(it, ReplicationAlarm::BadFrame { .. }))
        );
        exceed_sibling_limit(&mut line, 0);
        let again = line
            .alarms
            .iter()
            .filter(|(_, it)| matches!(it, ReplicationAlarm::NotTaken { .. }));
        assert_eq!(again.count(), usize::from(notified), "at most one notice per minute");
    }
}
