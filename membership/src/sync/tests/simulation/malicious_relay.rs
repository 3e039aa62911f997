//! Simulates a malicious relay that omits, reorders and replays records. No node may accept facts that their origin did
//! not sign, only the relay may be blamed, and the nodes must converge over honest paths. Until then, object batches
//! may be partly visible.

use rand::Rng;
use rand::seq::SliceRandom;

use super::seeds::default_profile;
use super::*;
use crate::record::signed::{Raw, Signed};
use crate::record::{Digest, Fact};
use crate::replica::facts::sum;
use crate::sim::fixture::{domain, write};
use crate::sim::seeds;
use crate::wire::{self, Item, Message, Part, RawBatch};

/// Number of sent frames kept for replay.
const REPLAY_BUFFER: usize = 64;

/// The malicious relay.
#[derive(Debug)]
pub(super) struct MaliciousRelay {
    pub(super) node: usize,
    /// Earlier frames with their destinations.
    sent: Vec<(NodeId, Bytes)>,
    /// Number of frames that it dropped, altered or replayed.
    tampered: usize,
    /// If set, the relay only omits this origin's first fact from each frame.
    withholds: Option<NodeId>,
}

impl MaliciousRelay {
    fn withholding(node: usize, of: NodeId) -> Self {
        Self {
            node,
            sent: Vec::new(),
            tampered: 0,
            withholds: Some(of),
        }
    }

    /// The frames that the relay sends in place of this one.
    pub(super) fn tamper(&mut self, to: NodeId, frame: &Bytes, rng: &mut StdRng) -> Vec<Bytes> {
        if let Some(of) = self.withholds {
            return vec![without_first_of(frame, of)];
        }
        let at = self.sent.len();
        let kept = (to, frame.clone());
        match at < REPLAY_BUFFER {
            true => self.sent.push(kept),
            false => self.sent[rng.random_range(0..REPLAY_BUFFER)] = kept,
        }
        let mut again = || self.sent[rng.random_range(0..self.sent.len())].1.clone();
        let old = again();
        let frames = match rng.random_range(0..10) {
            0 => Vec::new(),
            1 => vec![old],
            2 => vec![old, frame.clone()],
            3..=6 => vec![mangle_frame(frame, rng)],
            _ => vec![frame.clone()],
        };
        self.tampered += usize::from(frames != [frame.clone()]);
        frames
    }
}

/// The same frame, with records left out or out of order.
fn mangle_frame(frame: &Bytes, rng: &mut StdRng) -> Bytes {
    let Ok(mut message) = wire::decode(frame) else {
        return frame.clone();
    };
    match &mut message {
        Message::Hello { root } => *root = Digest::default(),
        Message::Roots(roots) => drop_or_shuffle(roots, rng),
        Message::Part(Part { items, .. }) => {
            let facts = |item: &Item| !matches!(item, Item::Intent(_));
            let (mut facts, mut objects): (Vec<Item>, Vec<Item>) = std::mem::take(items).into_iter().partition(facts);
            drop_or_shuffle(&mut facts, rng);
            drop_or_shuffle(&mut objects, rng);
            items.extend(facts.into_iter().chain(objects));
        }
        Message::Push(RawBatch::Facts(raw)) => drop_or_shuffle(&mut raw.facts, rng),
        Message::Push(RawBatch::Intents { versions, .. }) => drop_or_shuffle(versions, rng),
        Message::Pull(pull) => drop_or_shuffle(&mut pull.vector, rng),
        Message::Detail { buckets, .. } => drop_or_shuffle(buckets, rng),
        Message::NotTaken { .. } => {}
    }
    wire::encode(&message).unwrap_or_else(|_| frame.clone())
}

/// The same frame without the first fact of this node, but with its head.
fn without_first_of(frame: &Bytes, of: NodeId) -> Bytes {
    let Ok(mut message) = wire::decode(frame) else {
        return frame.clone();
    };
    let is_of = |raw: &Raw| Signed::<Fact>::decode_unverified(raw.clone()).is_ok_and(|fact| fact.value().origin == of);
    match &mut message {
        Message::Part(Part { items, .. }) => {
            let first = items
                .iter()
                .position(|item| matches!(item, Item::Fact(raw) if is_of(raw)));
            first.map(|first| items.remove(first));
        }
        Message::Push(RawBatch::Facts(raw)) if raw.facts.first().is_some_and(is_of) => drop(raw.facts.remove(0)),
        _ => {}
    }
    wire::encode(&message).unwrap_or_else(|_| frame.clone())
}

/// Removes one element or shuffles them all.
fn drop_or_shuffle<T>(records: &mut Vec<T>, rng: &mut StdRng) {
    match records.len() {
        0 => {}
        _ if rng.random_bool(0.3) => records.shuffle(rng),
        len => drop(records.remove(rng.random_range(0..len))),
    }
}

impl World {
    /// Checks that each node's facts from each origin match one head signed by that origin.
    fn check_facts_match_heads(&self) {
        for node in &self.nodes {
            let replica = node.sync.replica();
            for held in replica.scopes().flat_map(|scope| replica.heads(scope)) {
                let head = held.head.value();
                let count = u64::try_from(held.current.len()).unwrap();
                assert_eq!((head.count, head.set), (count, sum(held.current.values())), "{head:?}");
            }
        }
    }
}

/// With even seeds, the relay is temporarily the only path between two halves of the cluster.
#[test]
fn malicious_relay_cannot_alter_facts() {
    let mut lies = 0;
    for seed in seeds(0, 24, 960) {
        let faults = FaultProfile {
            nodes: 4 + u8::try_from(seed % 3).unwrap(),
            partitions: false,
            crashes: seed % 4 == 3,
            ..default_profile(seed)
        };
        let mut world = World::new(seed, faults);
        world.malicious_relay = Some(MaliciousRelay {
            node: 0,
            sent: Vec::new(),
            tampered: 0,
            withholds: None,
        });
        let nodes = world.nodes.len();
        if seed % 2 == 0 {
            for (from, to) in (1..nodes).flat_map(|from| (1..nodes).map(move |to| (from, to))) {
                if from % 2 != to % 2 {
                    world.cut.insert((from, to));
                }
            }
        }
        while world.now < faults.duration {
            world.advance(Duration::from_millis(500));
            world.check_facts_match_heads();
        }
        world.run();
        world.check_facts_match_heads();
        let from = world.nodes[0].host.id();
        let is_it = |alarm: &ReplicationAlarm| match alarm {
            ReplicationAlarm::BadFrame { from: by, .. } | ReplicationAlarm::Withheld { from: by, .. } => *by == from,
            _ => false,
        };
        assert!(world.alarms.iter().all(is_it), "seed {seed}: {:?}", world.alarms);
        lies += world.malicious_relay.map_or(0, |liar| liar.tampered);
    }
    assert!(lies > 1_000, "only {lies} frames were tampered with");
}

/// The only relay between two nodes omits one origin's first fact from each frame. The receiver must keep the last
/// complete signed state, report the relay, and catch up as soon as another path exists.
#[test]
fn withheld_facts_are_detected_and_arrive_over_another_path() {
    let faults = FaultProfile {
        nodes: 4,
        partitions: false,
        duration: Duration::from_secs(3_600),
        loss: 0.0,
        ..default_profile(0)
    };
    let mut world = World::new(0, faults);
    world.quiet = true;
    let (far, relay, near) = (3, 0, 1);
    let ids: Vec<NodeId> = world.nodes.iter().map(|node| node.host.id()).collect();
    let (red, key) = (domain("red"), |name: &str| Key::new("K", name));
    let shown = |world: &World, name: &str| {
        let replica = world.nodes[near].sync.replica();
        Some(replica.fact(&red, ids[far], &key(name))?.body.clone()?.bytes)
    };
    world.write_facts(far, red.clone(), vec![write("a", Some("1")), write("b", Some("1"))]);
    world.until("no convergence", |world| {
        world.is_converged() && shown(world, "b").is_some()
    });

    for other in [1, 2] {
        world.cut.extend([(far, other), (other, far)]);
    }
    world.malicious_relay = Some(MaliciousRelay::withholding(relay, ids[far]));
    for text in ["2", "3"] {
        world.write_facts(
            far,
            red.clone(),
            vec![write("a", Some(text)), write("b", Some(text)), write("c", Some(text))],
        );
        world.advance(Duration::from_secs(20));
        world.check_facts_match_heads();
    }
    let of = |name| shown(&world, name);
    assert_eq!(
        (of("a").as_deref(), of("c")),
        (Some(&b"1"[..]), None),
        "the last complete state stays visible"
    );
    let withheld = ReplicationAlarm::Withheld {
        from: ids[relay],
        origin: ids[far],
        scope: red.clone(),
    };
    assert!(world.alarms.contains(&withheld), "{:?}", world.alarms);
    assert!(
        world.alarms.iter().all(|alarm| *alarm == withheld),
        "{:?}",
        world.alarms
    );

    world.cut.remove(&(far, near));
    world.cut.remove(&(near, far));
    // Node 2 must catch up too. It is connected to both the relay and the honest receiver.
    let has_all = |world: &World| {
        let texts = [shown(world, "a"), shown(world, "c")];
        let roots = [2, near].map(|node| world.nodes[node].sync.replica().root(&red));
        texts.iter().all(|text| text.as_deref() == Some(&b"3"[..])) && roots[0] == roots[1]
    };
    world.until("the facts did not arrive over the honest path", has_all);
}
