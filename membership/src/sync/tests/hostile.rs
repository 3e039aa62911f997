//! Tests with a misbehaving peer.

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::record::keyring::NODE_NAME;
use crate::record::node::NODE_KIND;
use crate::record::signed::{Signed, Signer as _};
use crate::record::{Dot, Intent, Key, VersionVector};
use crate::replica::writer::{self, SET_BYTES_MAX, Write};
use crate::sim::fixture::{Host, StubCertifier, domain, stamp, write};
use crate::sync::receive::SCOPES_MAX;
use crate::sync::*;
use crate::wire::{self, BucketListing, Pull, RawBatch};

/// An honest node, and an attacker that is a known and connected member.
struct Harness {
    honest: Replicator,
    attacker: Host,
    /// The attacker's replica of its own facts.
    attacker_replica: Replica,
    rng: StdRng,
}

impl Harness {
    fn new() -> Self {
        let (own, enemy) = (Host::new(1), Host::new(2));
        let mut stage = Self {
            honest: Replicator::new(&own.public(), Replica::default(), Box::new(StubCertifier)),
            attacker_replica: Replica::default(),
            rng: StdRng::seed_from_u64(1),
            attacker: enemy,
        };
        stage.event(Event::PeerUp(stage.attacker.id()));
        let record = stage.attacker.record();
        assert_eq!(stage.push_facts(&Scope::System, vec![record]), None);
        stage
    }

    fn event(&mut self, event: Event) -> Vec<Effect> {
        self.honest.handle(event, Duration::ZERO, &mut self.rng)
    }

    fn receive(&mut self, message: &Message) -> Vec<Effect> {
        self.event(Event::Frame(self.attacker.id(), wire::encode(message).unwrap()))
    }

    /// Pushes facts signed by the attacker. Returns the reason if they are rejected.
    fn push_facts(&mut self, scope: &Scope, writes: Vec<Write>) -> Option<String> {
        let Batch::Facts(batch) = self
            .attacker
            .write_facts(&mut self.attacker_replica, scope, 1, writes)
            .batch
        else {
            unreachable!()
        };
        refusal(self.receive(&Message::Push(RawBatch::Facts(batch.to_raw()))))
    }
}

fn refusal(effects: Vec<Effect>) -> Option<String> {
    effects.into_iter().find_map(|effect| match effect {
        Effect::Alarm(ReplicationAlarm::BadFrame { reason, .. }) => Some(reason),
        _ => None,
    })
}

#[test]
fn node_record_cannot_be_withdrawn_or_corrupted() {
    let withdrawn = Write {
        key: Key::new(NODE_KIND, NODE_NAME),
        body: None,
    };
    let mut spoiled = Host::new(2).record();
    spoiled.body.as_mut().unwrap().bytes = Bytes::from_static(b"spoiled");
    for bad in [withdrawn, spoiled] {
        let mut stage = Harness::new();
        let root = stage.honest.replica().root(&Scope::System);
        assert!(stage.push_facts(&Scope::System, vec![bad]).is_some());
        assert_eq!(stage.honest.replica().root(&Scope::System), root);
    }
}

#[test]
fn fact_set_too_large_to_relay_is_rejected() {
    let (mut stage, red) = (Harness::new(), domain("red"));
    let large = "x".repeat(15_000);
    let mut held = 0;
    for round in 0.. {
        let writes = (0..60).map(|n| write(&format!("{round}-{n}"), Some(&large))).collect();
        let size = |signed: &Signed<_>| signed.raw().len();
        // Fill the set until the writer refuses. `sign_unchecked` then bypasses that check.
        let Ok(made) = writer::facts(&stage.attacker_replica, &stage.attacker, &red, writes, stamp(1)) else {
            break;
        };
        stage.attacker_replica.merge(&made.batch).unwrap();
        let Batch::Facts(batch) = made.batch else {
            unreachable!()
        };
        held += batch.facts().iter().map(size).sum::<usize>();
        assert_eq!(
            refusal(stage.receive(&Message::Push(RawBatch::Facts(batch.to_raw())))),
            None
        );
    }
    assert!(held <= SET_BYTES_MAX && held > SET_BYTES_MAX / 2);
    let last = stage.honest.replica().head(&red, stage.attacker.id()).unwrap().clone();
    let batch = sign_unchecked(
        &stage,
        last,
        (0..60).map(|n| write(&format!("more-{n}"), Some(&large))).collect(),
    );
    assert!(refusal(stage.receive(&Message::Push(RawBatch::Facts(batch)))).is_some());
}

/// Signs facts that follow a head, without checking any limit.
fn sign_unchecked(
    stage: &Harness,
    mut head: crate::record::Head,
    writes: Vec<Write>,
) -> crate::record::batch::RawFacts {
    let mut facts = Vec::new();
    for Write { key, body } in writes {
        head.seq += 1;
        let fact = crate::record::Fact {
            origin: head.origin,
            scope: head.scope.clone(),
            epoch: head.epoch,
            seq: head.seq,
            previous: head.chain,
            key,
            stamp: stamp(1),
            body,
        };
        let fact = Signed::sign(fact, &stage.attacker).unwrap();
        (head.chain, head.set, head.count) = (fact.digest(), head.set.plus(fact.digest()), head.count + 1);
        facts.push(fact.raw().clone());
    }
    let head = Signed::sign(head, &stage.attacker).unwrap().raw().clone();
    crate::record::batch::RawFacts { head, facts }
}

#[test]
fn scopes_are_bounded() {
    let mut stage = Harness::new();
    let mut refused = 0;
    for n in 0..SCOPES_MAX + 50 {
        let made = writer::facts(
            &Replica::default(),
            &stage.attacker,
            &domain(&format!("d{n}")),
            vec![write("a", None)],
            stamp(1),
        );
        let Batch::Facts(batch) = made.unwrap().batch else {
            unreachable!()
        };
        refused += usize::from(refusal(stage.receive(&Message::Push(RawBatch::Facts(batch.to_raw())))).is_some());
    }
    assert_eq!((stage.honest.replica().scopes().count(), refused), (SCOPES_MAX, 51));
}

#[test]
fn forged_context_does_not_suppress_victims_writes() {
    let (mut stage, red, own) = (Harness::new(), domain("red"), Host::new(1));
    let intent = Intent {
        scope: red.clone(),
        key: Key::new("K", "a"),
        dot: Dot {
            writer: stage.attacker.id(),
            counter: u64::MAX,
        },
        context: VersionVector([(own.id(), u64::MAX)].into()),
        stamp: stamp(u64::MAX),
        author: "enemy".into(),
        body: None,
    };
    let versions = vec![Signed::sign(intent, &stage.attacker).unwrap().raw().clone()];
    let push = RawBatch::Intents {
        scope: red.clone(),
        after: VersionVector::default(),
        versions,
    };
    assert_eq!(refusal(stage.receive(&Message::Push(push))), None);
    for (name, siblings) in [("a", 2), ("b", 1)] {
        let made = writer::intents(
            stage.honest.replica(),
            &own,
            &red,
            "me",
            vec![write(name, Some("x"))],
            stamp(2_000),
        )
        .unwrap();
        stage.event(Event::LocalBatch(made.batch));
        let held = stage.honest.replica().intent(&red, &Key::new("K", name)).unwrap();
        assert_eq!(held.all().count(), siblings);
        assert!(held.all().any(|version| version.dot == made.dots[0].1));
    }
}

#[test]
fn floods_of_roots_and_buckets_get_bounded_replies() {
    let mut stage = Harness::new();
    let roots: Vec<_> = (0..20_000)
        .map(|n| (domain(&format!("d{n}")), Digest([1; 32])))
        .collect();
    let pulls = |effects: Vec<Effect>| {
        effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Send { .. }))
            .count()
    };
    assert_eq!(pulls(stage.receive(&Message::Roots(roots))), 1, "one pull at a time");
    let listed = vec![
        BucketListing {
            bucket: 7,
            objects: Vec::new()
        };
        300_000
    ];
    let (scope, vector, sums) = (domain("red"), Vec::new(), vec![(9, [1; 16])]);
    let pull = Pull {
        id: 1,
        scope,
        vector,
        sums,
        listed,
        partial: false,
        back: false,
    };
    let effects = stage.receive(&Message::Pull(pull));
    let [Effect::Send { frame, .. }] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!(
        wire::decode(frame),
        Ok(Message::Detail {
            id: 1,
            buckets: vec![7, 9]
        })
    );
}

#[test]
fn truncated_and_corrupted_frames_change_nothing() {
    let mut stage = Harness::new();
    let made = writer::facts(
        &stage.attacker_replica,
        &stage.attacker,
        &domain("red"),
        vec![write("a", Some("1"))],
        stamp(1),
    )
    .unwrap();
    let Batch::Facts(batch) = made.batch else {
        unreachable!()
    };
    let frame = wire::encode(&Message::Push(RawBatch::Facts(batch.to_raw()))).unwrap();
    let root = stage.honest.replica().root_of_roots();
    let from = stage.attacker.id();
    for cut in 0..frame.len() {
        stage.event(Event::Frame(from, frame.slice(..cut)));
    }
    for at in 0..frame.len() {
        for bit in [0x01, 0x80, 0xff] {
            let mut bent = frame.to_vec();
            bent[at] ^= bit;
            stage.event(Event::Frame(from, bent.into()));
        }
    }
    assert_eq!(stage.honest.replica().root_of_roots(), root);
    stage.event(Event::Frame(from, frame));
    assert_ne!(stage.honest.replica().root_of_roots(), root);
}

/// If such a head were accepted, a node that joins later could not verify the origin's facts or learn its key.
#[test]
fn head_without_matching_facts_is_rejected() {
    let mut stage = Harness::new();
    let mut head = stage
        .honest
        .replica()
        .head(&Scope::System, stage.attacker.id())
        .unwrap()
        .clone();
    (head.seq, head.chain) = (head.seq + 1, Digest([7; 32]));
    let head = Signed::sign(head, &stage.attacker).unwrap().raw().clone();
    let facts = Vec::new();
    let push = Message::Push(RawBatch::Facts(crate::record::batch::RawFacts { head, facts }));
    let root = stage.honest.replica().root(&Scope::System);
    assert!(refusal(stage.receive(&push)).is_some());
    assert_eq!(stage.honest.replica().root(&Scope::System), root);
}

fn version(writer: &Host, counter: u64) -> Signed<Intent> {
    let intent = Intent {
        scope: domain("red"),
        key: Key::new("K", "a"),
        dot: Dot {
            writer: writer.id(),
            counter,
        },
        context: VersionVector::default(),
        stamp: stamp(1),
        author: "enemy".into(),
        body: None,
    };
    Signed::sign(intent, writer).unwrap()
}

fn push_of(versions: impl Iterator<Item = Signed<Intent>>) -> Message {
    Message::Push(RawBatch::Intents {
        scope: domain("red"),
        after: VersionVector::default(),
        versions: versions.map(|version| version.raw().clone()).collect(),
    })
}

/// Merging that many concurrent versions of one object would take quadratic time.
#[test]
fn batch_above_sibling_limit_is_rejected() {
    let mut stage = Harness::new();
    let attacker = stage.attacker.clone();
    let many = |from: u64, count: u64| push_of((from..from + count).map(|counter| version(&attacker, counter)));
    let most = SIBLINGS_MAX as u64;
    assert!(refusal(stage.receive(&many(1, most + 1))).is_some());
    assert_eq!(stage.honest.replica().intents(&domain("red")).count(), 0);
    assert_eq!(refusal(stage.receive(&many(1, most))), None);
    assert!(refusal(stage.receive(&many(0, 1))).is_some(), "counter 0 is invalid");
}

#[test]
fn invalidated_version_is_reported_once() {
    let mut stage = Harness::new();
    let gone = Host::new(3);
    let removal = Removal {
        node: gone.id(),
        key: gone.public(),
        name: "gone".parse().unwrap(),
        cut: 1,
    };
    stage.honest.remove(&removal, &[], Duration::ZERO);
    let voids = |effects: Vec<Effect>| {
        effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Void(_)))
            .count()
    };
    let push = push_of((2..5).map(|counter| version(&gone, counter)));
    assert_eq!(voids(stage.receive(&push)), 3);
    assert_eq!(voids(stage.receive(&push)), 0);
}

#[test]
fn repeated_full_pulls_are_rate_limited_and_reported() {
    let mut stage = Harness::new();
    let large = "x".repeat(15_000);
    let own = Host::new(1);
    for round in 0..3 {
        let writes = (0..60).map(|n| write(&format!("{round}-{n}"), Some(&large))).collect();
        let made = writer::facts(stage.honest.replica(), &own, &domain("red"), writes, stamp(1)).unwrap();
        stage.event(Event::LocalBatch(made.batch));
    }
    let pull = Message::Pull(Pull {
        id: 1,
        scope: domain("red"),
        vector: Vec::new(),
        sums: Vec::new(),
        listed: Vec::new(),
        partial: false,
        back: false,
    });
    let sent = |effects: &[Effect]| {
        let frames = effects.iter().filter_map(|effect| match effect {
            Effect::Send { frame, .. } => Some(frame.len()),
            _ => None,
        });
        frames.sum::<usize>()
    };
    let (mut bytes, mut answered) = (0, 0);
    let last = loop {
        let effects = stage.receive(&pull);
        match sent(&effects) {
            0 => break effects,
            some => (bytes, answered) = (bytes + some, answered + 1),
        }
        assert!(answered < 1_000, "responses are never rate-limited");
    };
    assert!(bytes > 100_000_000, "the burst must suffice for an empty node: {bytes}");
    let named = |effect: &Effect| matches!(effect, Effect::Alarm(ReplicationAlarm::AsksTooMuch { from }) if *from == stage.attacker.id());
    assert!(last.iter().any(named));
    let later = Duration::from_secs(10);
    let frame = wire::encode(&pull).unwrap();
    let again = stage
        .honest
        .handle(Event::Frame(stage.attacker.id(), frame), later, &mut stage.rng);
    assert!(sent(&again) > 0, "responses resume after a while");
}
