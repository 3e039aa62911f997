//! Tests a member that floods the cluster with writes.

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::ring::push_frame;
use crate::record::signed::{Signed, Signer as _};
use crate::record::{Dot, Intent, Key, RECORD_MAX, VersionVector};
use crate::replica::{Limits, writer};
use crate::sim::fixture::{Host, StubCertifier, domain, stamp, write};
use crate::sync::*;
use crate::wire::{self, Item, Pull};

struct Harness {
    honest: Replicator,
    now: Duration,
    rng: StdRng,
}

impl Harness {
    /// An honest node that knows these hosts and is connected to them.
    fn new(others: &[&Host]) -> Self {
        Self::with_limits(Limits::default(), others)
    }

    /// Like `new`, with custom storage limits.
    fn with_limits(limits: Limits, others: &[&Host]) -> Self {
        let own = Host::new(1);
        let replica = Replica::default().with_limits(limits);
        let mut stage = Self {
            honest: Replicator::new(&own.public(), replica, Box::new(StubCertifier)),
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(1),
        };
        for host in others {
            stage.event(Event::PeerUp(host.id()));
            let made = writer::facts(
                &Replica::default(),
                *host,
                &Scope::System,
                vec![host.record()],
                stamp(1),
            );
            stage.push(host, &made.unwrap().batch);
        }
        stage
    }

    fn event(&mut self, event: Event) -> Vec<Effect> {
        self.honest.handle(event, self.now, &mut self.rng)
    }

    /// Pushes a batch and returns the reason of the quota alarm, if one is raised.
    fn push(&mut self, host: &Host, batch: &Batch) -> Option<&'static str> {
        let effects = self.event(Event::Frame(host.id(), push_frame(batch)));
        effects.into_iter().find_map(|effect| match effect {
            Effect::Alarm(ReplicationAlarm::OverQuota { origin, why }) if origin == host.id() => Some(why),
            _ => None,
        })
    }
}

fn versions(host: &Host, scope: &Scope, at: u64, names: std::ops::Range<usize>, text: &str) -> Batch {
    let writes = names.map(|name| write(&name.to_string(), Some(text))).collect();
    writer::intents(&Replica::default(), host, scope, "x", writes, stamp(at))
        .unwrap()
        .batch
}

#[test]
fn flood_is_rate_limited_without_affecting_others() {
    let (attacker, friend) = (Host::new(2), Host::new(3));
    let mut stage = Harness::new(&[&attacker, &friend]);
    let red = domain("red");
    let large = "x".repeat(15_000);
    let (mut attacker_replica, mut taken, mut reasons) = (Replica::default(), 0, BTreeSet::new());
    // Overwrite the same facts repeatedly: first in one burst, then spread over a second.
    for round in 0..160 {
        let writes = (0..60).map(|name| write(&name.to_string(), Some(&large))).collect();
        let batch = attacker.write_facts(&mut attacker_replica, &red, round, writes).batch;
        let refused = stage.push(&attacker, &batch);
        taken += usize::from(refused.is_none());
        reasons.extend(refused);
        if round >= 120 {
            stage.now += Duration::from_millis(25);
        }
    }
    assert_eq!(reasons, ["it exceeds the write rate limit"].into());
    let bytes = taken * 60 * 15_000;
    let most = (PUSHED_BYTES_PER_SECOND as usize) * 11;
    assert!(bytes <= most && bytes > most / 10 * 8, "{bytes} of {most}");
    assert!(stage.honest.replica().usage(attacker.id()).fact_bytes < 1 << 20);
    assert_eq!(stage.push(&friend, &versions(&friend, &red, 1, 0..60, &large)), None);
    let facts = writer::facts(
        &Replica::default(),
        &friend,
        &red,
        vec![write("a", Some("1"))],
        stamp(1),
    )
    .unwrap();
    assert_eq!(stage.push(&friend, &facts.batch), None);
    assert_eq!(stage.honest.replica().facts_from(&red, friend.id()).count(), 1);
}

/// Pushes a gigabyte with `FABRIC_LONG`. Otherwise the data and the limit are scaled down equally.
#[test]
fn storage_per_writer_is_bounded() {
    let smaller = if std::env::var_os("FABRIC_LONG").is_some() {
        1
    } else {
        32
    };
    let limits = Limits {
        version_bytes: VERSION_BYTES_MAX / smaller,
        ..Limits::default()
    };
    let (attacker, friend) = (Host::new(2), Host::new(3));
    let mut stage = Harness::with_limits(limits, &[&attacker, &friend]);
    let (red, large) = (domain("red"), "x".repeat(16_000));
    let (mut reasons, mut pushed) = (BTreeSet::new(), 0);
    for round in 0.. {
        stage.now += Duration::from_secs(1);
        let names = 60 * round..60 * (round + 1);
        let batch = versions(&attacker, &red, 1_000 * (round as u64 + 1), names, &large);
        pushed += 60 * large.len();
        reasons.extend(stage.push(&attacker, &batch));
        if pushed > (1 << 30) / smaller {
            break;
        }
    }
    assert_eq!(
        reasons,
        ["it has written too many objects; the oldest are dropped"].into()
    );
    let usage = stage.honest.replica().usage(attacker.id());
    let most = limits.version_bytes;
    assert!(usage.version_bytes < most + RECORD_MAX && usage.version_bytes > most / 10 * 9);
    assert_eq!(stage.push(&friend, &versions(&friend, &red, 1, 0..60, &large)), None);
    assert_eq!(stage.honest.replica().usage(friend.id()).versions, 60);
}

#[test]
fn siblings_per_writer_are_bounded() {
    let attacker = Host::new(2);
    let mut stage = Harness::new(&[&attacker]);
    let red = domain("red");
    let mut refused = 0;
    for counter in 1..100 {
        let intent = Intent {
            scope: red.clone(),
            key: Key::new("K", "a"),
            dot: Dot {
                writer: attacker.id(),
                counter,
            },
            context: VersionVector::default(),
            stamp: stamp(1),
            author: "x".into(),
            body: None,
        };
        let versions = vec![Signed::sign(intent, &attacker).unwrap()];
        let batch = crate::record::batch::IntentBatch::new(red.clone(), versions).unwrap();
        refused += usize::from(stage.push(&attacker, &Batch::Intents(batch)).is_some());
    }
    let held = stage.honest.replica().intent(&red, &Key::new("K", "a")).unwrap();
    assert_eq!((held.all().count(), refused), (SIBLINGS_MAX, 99 - SIBLINGS_MAX));
}

#[test]
fn pull_response_starts_with_writer_that_uses_least_storage() {
    let (attacker, friend) = (Host::new(2), Host::new(3));
    let mut stage = Harness::new(&[&attacker, &friend]);
    let (red, large) = (domain("red"), "x".repeat(15_000));
    for round in 0..5_usize {
        let at = 1_000 * (round as u64 + 1);
        assert_eq!(
            stage.push(
                &attacker,
                &versions(&attacker, &red, at, 60 * round..60 * (round + 1), &large)
            ),
            None
        );
    }
    let made = writer::intents(
        &Replica::default(),
        &friend,
        &red,
        "x",
        vec![write("zz", Some("1"))],
        stamp(1),
    );
    assert_eq!(stage.push(&friend, &made.unwrap().batch), None);
    let pull = Message::Pull(Pull {
        id: 1,
        scope: red,
        vector: Vec::new(),
        sums: Vec::new(),
        listed: Vec::new(),
        partial: false,
        back: false,
    });
    let effects = stage.event(Event::Frame(friend.id(), wire::encode(&pull).unwrap()));
    let Some(Effect::Send { frame, .. }) = effects.first() else {
        panic!("{effects:?}")
    };
    let Ok(Message::Part(part)) = wire::decode(frame) else {
        panic!("not a part")
    };
    let Some(Item::Intent(raw)) = part.items.first() else {
        panic!("no object")
    };
    assert_eq!(
        Signed::<Intent>::decode_unverified(raw.clone())
            .unwrap()
            .value()
            .dot
            .writer,
        friend.id()
    );
}
