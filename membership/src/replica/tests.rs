//! Tests that merging records into a replica gives the same result in any order, grouping and repetition.

pub(crate) mod sibling_limit;

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::writer::{self, Write};
use super::*;
use crate::record::batch::IntentBatch;
use crate::record::signed::Signer;
use crate::sim::fixture::{Host, domain, stamp, write};

/// The number of hosts in a randomly generated test run.
const HOSTS: std::ops::RangeInclusive<u8> = 3..=7;
const CASES: u32 = 256;

/// One action of a host in a randomly generated test run. The first field selects the host.
#[derive(Debug, Clone)]
enum Step {
    /// The host publishes or withdraws facts.
    WriteFacts(u8, Vec<(u8, bool)>),
    /// The host writes or deletes objects.
    WriteIntents(u8, Vec<(u8, bool)>),
    /// The first host merges the second host's whole replica.
    MergeFrom(u8, u8),
    /// The host rolls back to before it last published facts, as if its disk were restored.
    RestoreDisk(u8),
}

fn step() -> impl Strategy<Value = Step> {
    let host = || 0..*HOSTS.end();
    let writes =
        || proptest::collection::btree_map(0u8..4, any::<bool>(), 1..4).prop_map(|map| map.into_iter().collect());
    prop_oneof![
        4 => (host(), writes()).prop_map(|(host, writes)| Step::WriteFacts(host, writes)),
        4 => (host(), writes()).prop_map(|(host, writes)| Step::WriteIntents(host, writes)),
        3 => (host(), host()).prop_map(|(to, from)| Step::MergeFrom(to, from)),
        1 => host().prop_map(Step::RestoreDisk),
    ]
}

fn writes(names: &[(u8, bool)], text: usize) -> Vec<Write> {
    let text = text.to_string();
    names
        .iter()
        .map(|(name, kept)| write(&format!("n{name}"), kept.then_some(text.as_str())))
        .collect()
}

/// A replica's whole state, as batches that any other replica can merge.
fn everything(replica: &Replica) -> Vec<Batch> {
    let mut batches = Vec::new();
    for scope in replica.scopes() {
        for held in replica.heads(scope) {
            batches.push(Batch::Facts(FactBatch::new(held.head.clone(), held.after(0)).unwrap()));
        }
        let versions = replica
            .intents(scope)
            .flat_map(|(_, siblings)| siblings.versions())
            .cloned()
            .collect();
        batches.push(Batch::Intents(IntentBatch::new(scope.clone(), versions).unwrap()));
    }
    batches
}

/// Runs `steps` on `count` hosts. Returns all batches that they wrote, and each host's whole state after each step.
fn play(count: u8, steps: &[Step]) -> (Vec<Batch>, Vec<Vec<Batch>>) {
    let scope = domain("red");
    let hosts: Vec<Host> = (1..=count).map(Host::new).collect();
    let mut replicas: Vec<Replica> = hosts.iter().map(|_| Replica::default()).collect();
    let mut before: Vec<Vec<Batch>> = hosts.iter().map(|_| Vec::new()).collect();
    let (mut written, mut states) = (Vec::new(), Vec::new());
    let index_of = |host: u8| usize::from(host % count);
    for (number, step) in steps.iter().enumerate() {
        let at = number as u64 + 1;
        match step {
            Step::WriteFacts(host, names) => {
                let index = index_of(*host);
                before[index] = everything(&replicas[index]);
                written.push(
                    hosts[index]
                        .write_facts(&mut replicas[index], &scope, at, writes(names, number))
                        .batch,
                );
            }
            Step::WriteIntents(host, names) => {
                let index = index_of(*host);
                written.push(
                    hosts[index]
                        .write_intents(&mut replicas[index], &scope, at, writes(names, number))
                        .batch,
                );
            }
            Step::MergeFrom(to, from) => {
                for batch in everything(&replicas[index_of(*from)]) {
                    replicas[index_of(*to)].merge(&batch).unwrap();
                }
            }
            Step::RestoreDisk(host) => {
                let index = index_of(*host);
                replicas[index] = Replica::default();
                for batch in &before[index] {
                    replicas[index].merge(batch).unwrap();
                }
            }
        }
        states.extend(replicas.iter().map(everything));
    }
    (written, states)
}

fn merge_all<'a>(batches: impl IntoIterator<Item = &'a Batch>) -> Replica {
    let mut replica = Replica::default();
    for batch in batches {
        replica.merge(batch).unwrap();
    }
    replica
}

fn joined(a: &[Batch], b: &[Batch]) -> Replica {
    merge_all(a.iter().chain(b))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, ..ProptestConfig::default() })]

    #[test]
    fn merging_replicas_is_commutative_associative_and_idempotent(
        hosts in HOSTS,
        steps in proptest::collection::vec(step(), 1..16),
        [a, b, c] in [any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<prop::sample::Index>()],
    ) {
        let (_, states) = play(hosts, &steps);
        let [a, b, c] = [a, b, c].map(|index| index.get(&states));
        let root = |replica: &Replica| replica.root_of_roots();
        prop_assert_eq!(root(&joined(a, b)), root(&joined(b, a)));
        prop_assert_eq!(root(&joined(a, a)), root(&merge_all(a)));
        let left = joined(&everything(&joined(a, b)), c);
        let right = joined(a, &everything(&joined(b, c)));
        prop_assert_eq!(root(&left), root(&right));
        prop_assert_eq!(everything(&left), everything(&right), "equal roots mean equal contents");
    }

    #[test]
    fn replicas_converge_for_any_delivery_order_of_batches(
        hosts in HOSTS,
        steps in proptest::collection::vec(step(), 1..16),
        order in any::<[u64; 2]>(),
    ) {
        // Skip disk restores. After one, replicas converge only by exchanging whole states, which the previous test
        // covers.
        let steps: Vec<_> = steps.into_iter().filter(|step| !matches!(step, Step::RestoreDisk(_))).collect();
        let (written, _) = play(hosts, &steps);
        let roots = order.map(|seed| {
            let mut shuffled: Vec<_> = written.iter().enumerate().collect();
            shuffled.sort_by_key(|(index, _)| Digest::of(&[&seed.to_le_bytes(), &index.to_le_bytes()]));
            let mut replica = Replica::default();
            // Batches that arrive too early are refused, so repeat. Each round merges at least one more of each host's
            // batches.
            let round = |replica: &mut Replica| {
                let changes = |(_, batch): &&(usize, &Batch)| replica.merge(batch).is_ok_and(|merged| merged.change.is_some());
                shuffled.iter().filter(changes).count()
            };
            while round(&mut replica) > 0 {}
            for batch in &written {
                assert!(replica.merge(batch).is_ok_and(|merged| merged.change.is_none()), "every batch is already merged");
            }
            replica.root_of_roots()
        });
        prop_assert_eq!(roots[0], roots[1]);
    }
}

#[test]
fn fact_batch_is_merged_only_if_no_current_fact_is_missing() {
    let (host, scope) = (Host::new(1), domain("red"));
    let mut origin = Replica::default();
    let first = host.write_facts(
        &mut origin,
        &scope,
        1,
        vec![write("a", Some("1")), write("b", Some("1"))],
    );
    host.write_facts(&mut origin, &scope, 2, vec![write("a", Some("2"))]);
    let third = host.write_facts(&mut origin, &scope, 3, vec![write("a", Some("3"))]);
    let mut other = merge_all([&first.batch]);
    assert_eq!(
        other.merge(&third.batch).map(|merged| merged.change.is_some()),
        Ok(true),
        "the skipped batch is superseded"
    );
    let fourth = host.write_facts(&mut origin, &scope, 4, vec![write("b", Some("4"))]);
    let mut empty = Replica::default();
    assert_eq!(
        empty.merge(&fourth.batch),
        Err(Gap {
            origin: host.id(),
            forked: false
        })
    );
    assert_eq!(
        empty.root_of_roots(),
        Replica::default().root_of_roots(),
        "a batch with a gap must not be visible"
    );
    let held = origin.origin(&scope, host.id()).unwrap();
    let rest = FactBatch::new(held.head.clone(), held.after(3)).unwrap();
    other.merge(&Batch::Facts(rest)).unwrap();
    assert_eq!(other.root(&scope), origin.root(&scope));
}

#[test]
fn markers_of_withdrawn_facts_are_eventually_dropped() {
    let (host, scope) = (Host::new(1), domain("red"));
    let mut origin = Replica::default();
    let mut follower = Replica::default();
    let mut late = Replica::default();
    for number in 0..100 {
        let name = format!("n{number}");
        let made = host.write_facts(&mut origin, &scope, number, vec![write(&name, Some("x"))]);
        follower.merge(&made.batch).unwrap();
        if number == 0 {
            late.merge(&made.batch).unwrap();
        }
        let made = host.write_facts(&mut origin, &scope, number, vec![write(&name, None)]);
        follower.merge(&made.batch).unwrap();
    }
    let head = origin.head(&scope, host.id()).unwrap().clone();
    assert!(head.floor > 0 && head.count < 70, "{head:?}");
    assert_eq!(
        follower.root(&scope),
        origin.root(&scope),
        "a current replica needs no full set"
    );
    assert_eq!(follower.facts(&scope).count(), 0);
    let held = origin.origin(&scope, host.id()).unwrap();
    let rest = FactBatch::new(held.head.clone(), held.after(1)).unwrap();
    late.merge(&Batch::Facts(rest)).unwrap();
    assert_eq!(
        late.root(&scope),
        origin.root(&scope),
        "a replica behind the floor takes the full set"
    );
    assert_eq!(late.facts(&scope).count(), 0);
}

#[test]
fn replicas_with_contradicting_facts_of_one_node_converge_on_one_copy() {
    let (host, scope) = (Host::new(1), domain("red"));
    let mut one = Replica::default();
    host.write_facts(&mut one, &scope, 1, vec![write("a", Some("1"))]);
    let mut two = merge_all(&everything(&one));
    host.write_facts(&mut one, &scope, 2, vec![write("a", Some("left"))]);
    host.write_facts(&mut two, &scope, 2, vec![write("a", Some("right"))]);
    let states = [everything(&one), everything(&two)];
    let mut forked = Vec::new();
    for (replica, state) in [(&mut one, &states[1]), (&mut two, &states[0])] {
        for batch in state {
            forked.extend(replica.merge(batch).unwrap().forked);
        }
    }
    assert_eq!(forked, [host.id(); 2]);
    assert_eq!(one.root(&scope), two.root(&scope));
    // Facts that follow on from the copy that lost are refused, and reported as a contradiction (`forked`).
    let lost = if everything(&one) == states[0] {
        &states[1]
    } else {
        &states[0]
    };
    let mut loser = merge_all(lost);
    let next = host.write_facts(&mut loser, &scope, 3, vec![write("b", Some("3"))]);
    assert_eq!(
        one.merge(&next.batch),
        Err(Gap {
            origin: host.id(),
            forked: true
        })
    );
}

#[test]
fn recovery_after_disk_restore_does_not_revive_facts_whose_withdrawal_was_garbage_collected() {
    let (host, scope) = (Host::new(1), domain("red"));
    let mut before = Replica::default();
    host.write_facts(
        &mut before,
        &scope,
        1,
        vec![write("kept", Some("1")), write("gone", Some("1"))],
    );
    let mut peers = merge_all(&everything(&before));
    host.write_facts(&mut peers, &scope, 2, vec![write("gone", None)]);
    let many = |body| (0..200).map(|n| write(&format!("many-{n}"), body)).collect::<Vec<_>>();
    host.write_facts(&mut peers, &scope, 3, many(Some("1")));
    host.write_facts(&mut peers, &scope, 4, many(None));
    host.write_facts(&mut before, &scope, 9, vec![write("beside", Some("9"))]);
    let all = everything(&peers);
    let Some(Batch::Facts(theirs)) = all.first() else {
        unreachable!()
    };
    assert!(
        theirs.facts().iter().all(|fact| &*fact.value().key.name != "gone"),
        "the withdrawal marker was dropped"
    );
    let made = writer::reclaim(&before, &host, theirs).unwrap().unwrap();
    assert!(before.merge(&made.batch).unwrap().change.is_some());
    let names: Vec<_> = before.facts(&scope).map(|fact| &*fact.key.name).collect();
    assert_eq!(names, ["beside", "kept"]);
}

/// A node recovers its facts from peers after a disk restore, and is then restored from an old disk again.
#[test]
fn withdrawn_fact_stays_withdrawn_after_two_disk_restores() {
    let (host, scope) = (Host::new(1), domain("red"));
    let mut first = Replica::default();
    host.write_facts(
        &mut first,
        &scope,
        1,
        vec![write("kept", Some("1")), write("gone", Some("1"))],
    );
    let (mut peers, mut second) = (merge_all(&everything(&first)), merge_all(&everything(&first)));
    host.write_facts(&mut peers, &scope, 2, vec![write("gone", None)]);
    for old in [&mut first, &mut second] {
        let all = everything(&peers);
        let Some(Batch::Facts(theirs)) = all.first() else {
            unreachable!()
        };
        let made = writer::reclaim(old, &host, theirs).unwrap().unwrap();
        for replica in [&mut *old, &mut peers] {
            assert!(replica.merge(&made.batch).unwrap().change.is_some());
            let names: Vec<_> = replica.facts(&scope).map(|fact| &*fact.key.name).collect();
            assert_eq!(names, ["kept"]);
        }
    }
}

#[test]
fn recovery_after_disk_restore_keeps_the_newest_fact_per_key_from_disk_and_peers() {
    let (host, scope) = (Host::new(1), domain("red"));
    let mut before = Replica::default();
    host.write_facts(
        &mut before,
        &scope,
        1,
        vec![write("a", Some("1")), write("b", Some("1")), write("gone", Some("1"))],
    );
    let mut peers = merge_all(&everything(&before));
    host.write_facts(&mut peers, &scope, 5, vec![write("a", Some("5")), write("gone", None)]);
    host.write_facts(&mut peers, &scope, 6, vec![write("c", Some("6"))]);
    host.write_facts(&mut before, &scope, 7, vec![write("b", Some("7"))]);
    let all = everything(&peers);
    let Some(Batch::Facts(theirs)) = all.first() else {
        unreachable!()
    };
    let made = writer::reclaim(&before, &host, theirs).unwrap().unwrap();
    for replica in [&mut before, &mut peers] {
        assert!(replica.merge(&made.batch).unwrap().change.is_some());
    }
    let texts: Vec<_> = before
        .facts(&scope)
        .map(|fact| (fact.key.name.to_string(), fact.body.clone().unwrap().bytes.to_vec()))
        .collect();
    assert_eq!(
        texts,
        [
            ("a".into(), b"5".to_vec()),
            ("b".into(), b"7".to_vec()),
            ("c".into(), b"6".to_vec())
        ]
    );
    assert_eq!(before.head(&scope, host.id()).map(|head| head.epoch), Some(2));
    assert_eq!(before.root(&scope), peers.root(&scope));
    assert_eq!(
        writer::reclaim(&before, &host, theirs),
        Ok(None),
        "an older history needs no reclaim"
    );
}

#[test]
fn write_that_saw_all_concurrent_versions_replaces_them() {
    let (a, b, scope) = (Host::new(1), Host::new(2), domain("red"));
    let (mut left, mut right) = (Replica::default(), Replica::default());
    let one = a.write_intents(&mut left, &scope, 10, vec![write("x", Some("a"))]);
    let two = b.write_intents(&mut right, &scope, 11, vec![write("x", Some("b"))]);
    left.merge(&two.batch).unwrap();
    let key = &one.dots[0].0;
    let siblings = left.intent(&scope, key).unwrap();
    assert_eq!(siblings.all().count(), 2);
    assert_eq!(siblings.visible().stamp, stamp(11));
    let three = a.write_intents(&mut left, &scope, 9, vec![write("x", None)]);
    assert_eq!(
        left.intent(&scope, key).unwrap().all().count(),
        1,
        "even with an older timestamp"
    );
    right.merge(&three.batch).unwrap();
    right.merge(&one.batch).unwrap();
    assert_eq!(right.root(&scope), left.root(&scope));
    assert!(right.has_version(&scope, key, one.dots[0].1) && right.has_version(&scope, key, two.dots[0].1));
}

#[test]
fn replicas_converge_despite_forged_versions_that_supersede_each_other() {
    let (host, scope) = (Host::new(1), domain("red"));
    let version = |counter, saw: Option<u64>| {
        let mut context = VersionVector::default();
        saw.into_iter().for_each(|counter| {
            context.insert(Dot {
                writer: host.id(),
                counter,
            })
        });
        let key = Key::new("K", "x");
        let dot = Dot {
            writer: host.id(),
            counter,
        };
        let intent = Intent {
            scope: scope.clone(),
            key,
            dot,
            context,
            stamp: stamp(1),
            author: "x".into(),
            body: None,
        };
        let signed = Signed::sign(intent, &host).unwrap();
        IntentBatch::new(scope.clone(), vec![signed]).map(Batch::Intents)
    };
    // Each of the three versions claims to supersede another of them, in a cycle.
    let batches = [version(1, Some(3)), version(2, Some(1)), version(3, Some(2))].map(|batch| batch.ok());
    let roots: BTreeSet<_> = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]
        .map(|order| merge_all(order.iter().filter_map(|&index| batches[index].as_ref())).root(&scope))
        .into();
    assert_eq!(roots.len(), 1);
}
