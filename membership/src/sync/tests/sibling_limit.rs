//! Tests a member that signs too many concurrent versions.

use super::ring::{HONEST, Ring};
use crate::record::batch::IntentBatch;
use crate::record::signed::Signer as _;
use crate::record::{Dot, Intent, Key, VersionVector};
use crate::sim::fixture::{Host, domain, stamp};
use crate::sync::*;

/// One version of an object, with `context` as its context.
fn version(writer: &Host, name: &str, counter: u64, context: VersionVector) -> Batch {
    let intent = Intent {
        scope: domain("red"),
        key: Key::new("K", name),
        dot: Dot {
            writer: writer.id(),
            counter,
        },
        context,
        stamp: stamp(1_000 - counter),
        author: "x".into(),
        body: None,
    };
    let signed = Signed::sign(intent, writer).unwrap();
    Batch::Intents(IntentBatch::new(domain("red"), vec![signed]).unwrap())
}

#[test]
fn nodes_converge_after_receiving_different_excess_siblings() {
    let mut ring = Ring::new();
    let honest = ring.write_object(0, "a", "mine");
    ring.settle();
    // Before the nodes exchange anything, each receives a different subset that exceeds the limit.
    for counter in 1..=30 {
        let batch = version(&ring.attacker.clone(), "a", counter, VersionVector::default());
        ring.attacker_pushes(counter as usize % HONEST, &batch);
    }
    ring.run_seconds(60);
    assert!(
        ring.is_converged(),
        "{:?}",
        (0..HONEST).map(|node| ring.dots(node, "a")).collect::<Vec<_>>()
    );
    let mut kept: Vec<u64> = ring
        .dots(0, "a")
        .into_iter()
        .filter(|dot| dot.writer == ring.attacker.id())
        .map(|dot| dot.counter)
        .collect();
    kept.sort_unstable();
    assert_eq!(kept, (23..=30).collect::<Vec<u64>>(), "the highest counters are kept");
    assert!(
        ring.dots(0, "a").contains(&honest),
        "another writer's version is not evicted"
    );
    assert_eq!(ring.counts.get("scopes_in_doubt"), None);
    assert_eq!(
        ring.reported,
        (0..HONEST).map(|node| (node, ring.attacker.id())).collect()
    );

    // While more siblings arrive in reverse order, honest writes still replicate, and one resolves the conflict.
    for counter in (31..=90).rev() {
        let batch = version(&ring.attacker.clone(), "a", counter, VersionVector::default());
        ring.attacker_pushes(counter as usize % HONEST, &batch);
    }
    let other = ring.write_object(1, "b", "meanwhile");
    ring.run_seconds(5);
    assert!(ring.is_converged());
    assert!((0..HONEST).all(|node| ring.dots(node, "b") == [other]));
    let last = ring.write_object(2, "a", "resolved");
    ring.run_seconds(5);
    assert!((0..HONEST).all(|node| ring.dots(node, "a") == [last]));
    assert!(ring.is_converged());
}
