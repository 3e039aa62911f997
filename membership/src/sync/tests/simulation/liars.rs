//! Simulates a malicious relay that omits, reorders and replays records. No node may accept facts that their origin did
//! not sign, only the relay may be blamed, and the nodes must converge over honest paths. Until then, object batches
//! may be partly visible.

use rand::Rng;
use rand::seq::SliceRandom;

use super::seeds::weather;
use super::*;
use crate::record::signed::{Raw, Signed};
use crate::record::{Digest, Fact};
use crate::replica::facts::sum;
use crate::sim::fixture::{domain, write};
use crate::sim::seeds;
use crate::wire::{self, Item, Message, Part, RawBatch};

/// Number of sent frames kept for replay.
const KEPT: usize = 64;

/// The malicious relay.
#[derive(Debug)]
pub(super) struct Liar {
    pub(super) node: usize,
    /// Earlier frames with their destinations.
    former: Vec<(NodeId, Bytes)>,
    /// Number of frames that it dropped, altered or replayed.
    lies: usize,
    /// If set, the relay only omits this origin's first fact from each frame.
    keeps_back: Option<NodeId>,
}

impl Liar {
    fn keeping_back(node: usize, of: NodeId) -> Self {
        Self {
            node,
            former: Vec::new(),
            lies: 0,
            keeps_back: Some(of),
        }
    }

    /// The frames that the relay sends in place of this one.
    pub(super) fn twist(&mut self, to: NodeId, frame: &Bytes, rng: &mut StdRng) -> Vec<Bytes> {
        if let Some(of) = self.keeps_back {
            return vec![without_first_of(frame, of)];
        }
        let at = self.former.len();
        let kept = (to, frame.clone());
        match at < KEPT {
            true => self.former.push(kept),
            false => self.former[rng.random_range(0..KEPT)] = kept,
        }
        let mut again = || self.former[rng.random_range(0..self.former.len())].1.clone();
        let old = again();
        let said = match rng.random_range(0..10) {
            0 => Vec::new(),
            1 => vec![old],
            2 => vec![old, frame.clone()],
            3..=6 => vec![without_some(frame, rng)],
            _ => vec![frame.clone()],
        };
        self.lies += usize::from(said != [frame.clone()]);
        said
    }
}

/// The same frame, with records left out or out of order.
fn without_some(frame: &Bytes, rng: &mut StdRng) -> Bytes {
    let Ok(mut message) = wire::decode(frame) else {
        return frame.clone();
    };
    match &mut message {
        Message::Hello { root } => *root = Digest::default(),
        Message::Roots(roots) => some(roots, rng),
        Message::Part(Part { items, .. }) => {
            let facts = |item: &Item| !matches!(item, Item::Intent(_));
            let (mut facts, mut objects): (Vec<Item>, Vec<Item>) = std::mem::take(items).into_iter().partition(facts);
            some(&mut facts, rng);
            some(&mut objects, rng);
            items.extend(facts.into_iter().chain(objects));
        }
        Message::Push(RawBatch::Facts(raw)) => some(&mut raw.facts, rng),
        Message::Push(RawBatch::Intents { versions, .. }) => some(versions, rng),
        Message::Pull(pull) => some(&mut pull.vector, rng),
        Message::Detail { buckets, .. } => some(buckets, rng),
        Message::NotTaken { .. } => {}
    }
    wire::encode(&message).unwrap_or_else(|_| frame.clone())
}

/// The same frame without the first fact of this node, but with its head.
fn without_first_of(frame: &Bytes, of: NodeId) -> Bytes {
    let Ok(mut message) = wire::decode(frame) else {
        return frame.clone();
    };
    let is_of = |raw: &Raw| Signed::<Fact>::trust(raw.clone()).is_ok_and(|fact| fact.value().origin == of);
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
fn some<T>(records: &mut Vec<T>, rng: &mut StdRng) {
    match records.len() {
        0 => {}
        _ if rng.random_bool(0.3) => records.shuffle(rng),
        len => drop(records.remove(rng.random_range(0..len))),
    }
}

impl World {
    /// Checks that each node's facts from each origin match one head signed by that origin.
    fn check_facts_are_whole(&self) {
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
        let weather = Weather {
            nodes: 4 + u8::try_from(seed % 3).unwrap(),
            cuts: false,
            crashes: seed % 4 == 3,
            ..weather(seed)
        };
        let mut world = World::new(seed, weather);
        world.liar = Some(Liar {
            node: 0,
            former: Vec::new(),
            lies: 0,
            keeps_back: None,
        });
        let nodes = world.nodes.len();
        if seed % 2 == 0 {
            for (from, to) in (1..nodes).flat_map(|from| (1..nodes).map(move |to| (from, to))) {
                if from % 2 != to % 2 {
                    world.cut.insert((from, to));
                }
            }
        }
        while world.now < weather.rough {
            world.go_on(Duration::from_millis(500));
            world.check_facts_are_whole();
        }
        world.run();
        world.check_facts_are_whole();
        let from = world.nodes[0].host.id();
        let is_it = |trouble: &Trouble| match trouble {
            Trouble::BadFrame { from: by, .. } | Trouble::Withheld { from: by, .. } => *by == from,
            _ => false,
        };
        assert!(world.troubles.iter().all(is_it), "seed {seed}: {:?}", world.troubles);
        lies += world.liar.map_or(0, |liar| liar.lies);
    }
    assert!(lies > 1_000, "only {lies} frames were tampered with");
}

/// The only relay between two nodes omits one origin's first fact from each frame. The receiver must keep the last
/// complete signed state, report the relay, and catch up as soon as another path exists.
#[test]
fn withheld_facts_are_detected_and_arrive_over_another_path() {
    let weather = Weather {
        nodes: 4,
        cuts: false,
        rough: Duration::from_secs(3_600),
        loss: 0.0,
        ..weather(0)
    };
    let mut world = World::new(0, weather);
    world.quiet = true;
    let (far, relay, near) = (3, 0, 1);
    let ids: Vec<NodeId> = world.nodes.iter().map(|node| node.host.id()).collect();
    let (red, key) = (domain("red"), |name: &str| Key::new("K", name));
    let shown = |world: &World, name: &str| {
        let replica = world.nodes[near].sync.replica();
        Some(replica.fact(&red, ids[far], &key(name))?.body.clone()?.bytes)
    };
    world.say_these(far, red.clone(), vec![write("a", Some("1")), write("b", Some("1"))]);
    world.until("no convergence", |world| world.agree() && shown(world, "b").is_some());

    for other in [1, 2] {
        world.cut.extend([(far, other), (other, far)]);
    }
    world.liar = Some(Liar::keeping_back(relay, ids[far]));
    for text in ["2", "3"] {
        world.say_these(
            far,
            red.clone(),
            vec![write("a", Some(text)), write("b", Some(text)), write("c", Some(text))],
        );
        world.go_on(Duration::from_secs(20));
        world.check_facts_are_whole();
    }
    let of = |name| shown(&world, name);
    assert_eq!(
        (of("a").as_deref(), of("c")),
        (Some(&b"1"[..]), None),
        "the last complete state stays visible"
    );
    let withheld = Trouble::Withheld {
        from: ids[relay],
        origin: ids[far],
        scope: red.clone(),
    };
    assert!(world.troubles.contains(&withheld), "{:?}", world.troubles);
    assert!(
        world.troubles.iter().all(|trouble| *trouble == withheld),
        "{:?}",
        world.troubles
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
