//! Tests a member that exceeds its total quota.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::ring::{HONEST, Ring};
use crate::record::batch::IntentBatch;
use crate::record::signed::Signer as _;
use crate::record::{Dot, Key, VersionVector};
use crate::replica::writer::{self, AuthorError};
use crate::replica::{Limits, Usage};
use crate::sim::fixture::{Host, StubCertifier, domain, stamp, write};
use crate::sync::*;

const SCOPES: [&str; 3] = ["blue", "green", "red"];

/// A distinct object for each counter, spread over the scopes. Without `text`, it is a tombstone.
fn object(writer: &Host, counter: u64, text: Option<&str>, context: VersionVector) -> Batch {
    let scope = domain(SCOPES[counter as usize % SCOPES.len()]);
    version(writer, scope, &format!("o{counter}"), counter, text, context)
}

fn version(writer: &Host, scope: Scope, name: &str, counter: u64, text: Option<&str>, context: VersionVector) -> Batch {
    let writer::Write { key, body } = write(name, text);
    let intent = Intent {
        scope: scope.clone(),
        key,
        dot: Dot {
            writer: writer.id(),
            counter,
        },
        context,
        stamp: stamp(counter),
        author: "x".into(),
        body,
    };
    let signed = Signed::sign(intent, writer).unwrap();
    Batch::Intents(IntentBatch::new(scope, vec![signed]).unwrap())
}

fn shuffled(counters: std::ops::RangeInclusive<u64>, seed: u64) -> Vec<u64> {
    let mut counters: Vec<u64> = counters.collect();
    counters.shuffle(&mut StdRng::seed_from_u64(seed));
    counters
}

/// The counters of the writer's versions that a node holds.
fn held(sync: &Replicator, writer: NodeId) -> BTreeSet<u64> {
    let replica = sync.replica();
    let siblings = replica.scopes().flat_map(|scope| replica.intents(scope));
    let dots = siblings.flat_map(|(_, siblings)| siblings.all().map(|version| version.dot));
    dots.filter(|dot| dot.writer == writer).map(|dot| dot.counter).collect()
}

impl Ring {
    /// Asserts that all nodes have converged, keep exactly these versions of the attacker, and report only the
    /// attacker.
    fn assert_keeps_only(&self, counters: std::ops::RangeInclusive<u64>) {
        for sync in &self.syncs {
            assert_eq!(held(sync, self.attacker.id()), counters.clone().collect());
        }
        assert!(self.is_converged());
        assert_eq!(
            self.reported,
            (0..HONEST).map(|node| (node, self.attacker.id())).collect()
        );
        assert_eq!(self.counts.get("scopes_in_doubt"), None);
    }
}

#[test]
fn object_count_limit_keeps_newest_versions_on_all_nodes() {
    let limits = Limits {
        versions: 50,
        ..Limits::default()
    };
    for seed in 0..3 {
        let mut ring = Ring::with_limits(limits);
        let attacker = ring.attacker.clone();
        let before = ring.write_object(0, "before", "mine");
        // Before the nodes exchange anything, each receives a different subset that exceeds the limit.
        for counter in shuffled(1..=240, seed) {
            let batch = object(&attacker, counter, Some("x"), VersionVector::default());
            ring.attacker_pushes(counter as usize % HONEST, &batch);
        }
        ring.run_seconds(40);
        ring.assert_keeps_only(191..=240);
        let after = ring.write_object(1, "after", "mine");
        ring.run_seconds(5);
        for node in 0..HONEST {
            assert_eq!(
                (ring.dots(node, "before"), ring.dots(node, "after")),
                (vec![before], vec![after])
            );
        }

        // Deletions take effect on all nodes, and evicted versions do not return.
        for counter in shuffled(221..=240, seed) {
            let context = VersionVector([(attacker.id(), counter)].into());
            let scope = domain(SCOPES[counter as usize % SCOPES.len()]);
            let batch = version(&attacker, scope, &format!("o{counter}"), 100 + counter, None, context);
            ring.attacker_pushes(counter as usize % HONEST, &batch);
        }
        ring.run_seconds(40);
        assert!(ring.is_converged());
        let expected: BTreeSet<u64> = (191..=220).chain(321..=340).collect();
        assert_eq!(held(&ring.syncs[0], attacker.id()), expected);
    }
}

#[test]
fn object_byte_limit_keeps_newest_versions_on_all_nodes() {
    let limits = Limits {
        version_bytes: 20_000,
        ..Limits::default()
    };
    let mut ring = Ring::with_limits(limits);
    let attacker = ring.attacker.clone();
    // Varying sizes leave spare room that an older, smaller version would fit into.
    let text = |counter: u64| "x".repeat((counter as usize * 977) % 3_000);
    let (mut first, mut bytes) = (90, 0);
    for counter in (1..=90).rev() {
        let batch = object(&attacker, counter, Some(&text(counter)), VersionVector::default());
        let Batch::Intents(batch) = batch else { unreachable!() };
        if bytes < limits.version_bytes {
            first = counter;
        }
        bytes += batch.versions()[0].raw().len();
    }
    for counter in shuffled(1..=90, 7) {
        let batch = object(&attacker, counter, Some(&text(counter)), VersionVector::default());
        ring.attacker_pushes(counter as usize % HONEST, &batch);
    }
    ring.run_seconds(40);
    ring.assert_keeps_only(first..=90);
}

#[test]
fn fact_limit_keeps_first_scopes_on_all_nodes() {
    let limits = Limits {
        facts: 35,
        ..Limits::default()
    };
    let mut ring = Ring::with_limits(limits);
    let attacker = ring.attacker.clone();
    let mut attacker_replica = Replica::default();
    attacker.write_facts(&mut attacker_replica, &Scope::System, 1, vec![attacker.record()]);
    let facts = |attacker_replica: &mut Replica, scope: &Scope, names: std::ops::Range<u8>| {
        let writes = names.map(|name| write(&name.to_string(), Some("x"))).collect();
        attacker.write_facts(attacker_replica, scope, 1, writes).batch
    };
    let scopes: Vec<Scope> = (0..9).map(|n| domain(&format!("s{n}"))).collect();
    for (at, scope) in scopes.iter().enumerate().rev() {
        let batch = facts(&mut attacker_replica, scope, 0..10);
        ring.attacker_pushes(at % HONEST, &batch);
    }
    ring.run_seconds(60);
    let kept = |ring: &Ring, node: usize| -> Vec<usize> {
        let replica = ring.syncs[node].replica();
        let of = |scope| replica.facts_from(scope, attacker.id()).count();
        scopes.iter().map(of).collect()
    };
    // The node record counts as one fact, so the first four scopes fill the limit.
    for node in 0..HONEST {
        assert_eq!(kept(&ring, node), [10, 10, 10, 10, 0, 0, 0, 0, 0]);
    }
    assert!(ring.is_converged());
    assert_eq!(ring.reported, (0..HONEST).map(|node| (node, attacker.id())).collect());

    // More facts in an early scope evict the last scope that was kept.
    let batch = facts(&mut attacker_replica, &scopes[1], 10..16);
    ring.attacker_pushes(1, &batch);
    let own = ring.write_object(2, "own", "x");
    ring.run_seconds(60);
    for node in 0..HONEST {
        assert_eq!(kept(&ring, node), [10, 16, 10, 0, 0, 0, 0, 0, 0]);
        assert_eq!(ring.dots(node, "own"), [own]);
    }
    assert!(ring.is_converged());
}

/// Evicted records that a crash restored are removed at startup, from memory and from disk.
#[test]
fn quota_is_enforced_again_at_startup() {
    let (own, attacker) = (Host::new(1), Host::new(9));
    let mut replica = Replica::default();
    for counter in 1..=20 {
        let batch = object(&attacker, counter, Some("x"), VersionVector::default());
        replica.merge(&batch).unwrap();
    }
    attacker.write_facts(
        &mut replica,
        &domain("s0"),
        1,
        vec![write("a", Some("1")), write("b", Some("1"))],
    );
    attacker.write_facts(&mut replica, &domain("s1"), 1, vec![write("a", Some("1"))]);
    let limits = Limits {
        versions: 5,
        facts: 2,
        ..Limits::default()
    };
    let mut sync = Replicator::new(&own.public(), replica.with_limits(limits), Box::new(StubCertifier));
    assert_eq!(held(&sync, attacker.id()), (16..=20).collect());
    let Usage { versions, facts, .. } = sync.replica().usage(attacker.id());
    assert_eq!((versions, facts), (5, 2));
    let effects = sync.handle(Event::Tick, Duration::ZERO, &mut StdRng::seed_from_u64(1));
    let removed = effects.iter().map(|effect| match effect {
        Effect::Persist(Change::Intents(change)) => change.removed.len(),
        Effect::Persist(Change::Forgotten(scope, node)) => {
            assert_eq!((scope, *node), (&domain("s1"), attacker.id()));
            100
        }
        _ => 0,
    });
    assert_eq!(removed.sum::<usize>(), 115);
}

#[test]
fn one_domain_cannot_use_up_a_nodes_quota() {
    let host = Host::new(1);
    let mut replica = Replica::default().with_limits(Limits {
        versions: 1024,
        domain_versions: 2,
        ..Limits::default()
    });
    let stored = ["red", "blue", "green"].map(|name| {
        let add = |n: &u64| {
            let writes = || vec![write(&n.to_string(), Some("x"))];
            match writer::intents(&replica, &host, &domain(name), "me", writes(), stamp(*n)) {
                Ok(_) => drop(host.write_intents(&mut replica, &domain(name), *n, writes())),
                Err(error) => return error != AuthorError::DomainFull,
            }
            true
        };
        (0..1024).take_while(add).count()
    });
    assert_eq!(stored, [384, 192, 96]);
}

/// An honest node refuses writes that its peers would not keep, but still allows deletions.
#[test]
fn writer_refuses_writes_above_its_quota() {
    let (host, red) = (Host::new(1), domain("red"));
    let limits = Limits {
        versions: 32,
        facts: 3,
        ..Limits::default()
    };
    let mut replica = Replica::default().with_limits(limits);
    for n in 0..30 {
        host.write_intents(&mut replica, &red, n, vec![write(&n.to_string(), Some("x"))]);
    }
    let wants = |replica: &Replica, text| {
        writer::intents(replica, &host, &red, "me", vec![write("more", text)], stamp(99)).map(drop)
    };
    assert_eq!(wants(&replica, Some("x")), Err(AuthorError::FullOfObjects));
    assert_eq!(wants(&replica, None), Ok(()));

    host.write_facts(
        &mut replica,
        &red,
        1,
        vec![write("a", Some("1")), write("b", Some("1"))],
    );
    let write_facts = |scope: &str, names: &[&str]| {
        let writes = names.iter().map(|name| write(name, Some("2"))).collect();
        writer::facts(&replica, &host, &domain(scope), writes, stamp(99)).map(drop)
    };
    assert_eq!(
        write_facts("red", &["a", "b", "c"]),
        Ok(()),
        "overwritten facts do not count twice"
    );
    assert_eq!(write_facts("blue", &["a"]), Ok(()));
    assert_eq!(write_facts("blue", &["a", "b"]), Err(AuthorError::FullOfFacts));
}

/// One writer's versions, some of which replace others, arrive in random order. Once they are all offered again, every
/// order yields the same state.
#[test]
fn eviction_is_independent_of_arrival_order() {
    let attacker = Host::new(9);
    let limits = Limits {
        versions: 12,
        version_bytes: 9_000,
        ..Limits::default()
    };
    for seed in 0..60 {
        let batches: Vec<Batch> = (1..=40)
            .map(|counter| {
                let name = format!("o{}", counter * 7 % 23);
                // A later version of the same object either replaces the earlier one or becomes its sibling.
                let context = match counter % 4 {
                    0 => VersionVector::default(),
                    _ => VersionVector([(attacker.id(), counter - 1)].into()),
                };
                let text = "x".repeat((counter as usize * (seed as usize + 131)) % 1_500);
                let scope = domain(SCOPES[(counter * 7 % 23) as usize % SCOPES.len()]);
                version(
                    &attacker,
                    scope,
                    &name,
                    counter,
                    (counter % 5 != 0).then_some(text.as_str()),
                    context,
                )
            })
            .collect();
        let run = |seed: u64| {
            let mut replica = Replica::default().with_limits(limits);
            for round in 0..3 {
                for at in shuffled(0..=39, seed * 3 + round) {
                    let Batch::Intents(batch) = &batches[at as usize] else {
                        unreachable!()
                    };
                    if !replica.is_over_version_quota(&batch.versions()[0]) {
                        replica.merge(&batches[at as usize]).unwrap();
                        replica.enforce_quota(attacker.id());
                    }
                }
            }
            let usage = replica.usage(attacker.id());
            assert!(usage.versions <= 12 && usage.version_bytes < 9_000 + 2_000, "{usage:?}");
            replica.root_of_roots()
        };
        let roots: BTreeSet<_> = (0..6).map(|order| run(seed * 100 + order)).collect();
        assert_eq!(roots.len(), 1, "seed {seed}");
    }
}

/// Evicting an origin's facts in a scope deletes all their rows and no others.
#[test]
fn evicted_facts_are_deleted_from_disk() {
    let mut disk = crate::sim::crash_disk::CrashDisk::default();
    let store = disk.open();
    let (host, other, mut replica) = (Host::new(1), Host::new(2), Replica::default());
    let (red, blue) = (domain("red"), domain("blue"));
    let made = [
        host.write_facts(
            &mut replica,
            &red,
            1,
            vec![write("a", Some("1")), write("b", Some("1"))],
        ),
        host.write_facts(&mut replica, &blue, 1, vec![write("a", Some("1"))]),
        other.write_facts(&mut replica, &red, 1, vec![write("a", Some("1"))]),
    ];
    let changes: Vec<Change> = made.into_iter().map(|made| made.change).collect();
    store.commit(&changes, crate::store::Durable::Before).unwrap();
    let gone = Change::Forgotten(red.clone(), host.id());
    store.commit(&[gone], crate::store::Durable::Before).unwrap();
    let loaded = store.load(Host::new(3).id()).unwrap();
    assert_eq!(loaded.forgotten, 0);
    let count = |scope: &Scope, host: &Host| loaded.replica.facts_from(scope, host.id()).count();
    assert_eq!(
        [count(&red, &host), count(&blue, &host), count(&red, &other)],
        [0, 1, 1]
    );
    assert_eq!(loaded.replica.fact(&red, host.id(), &Key::new("K", "b")), None);
}
