//! A discrete-event simulation of many replicas on lossless links.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::joiner::Recording;
use crate::record::signed::Signer;
use crate::record::{Digest, Dot, Key};
use crate::replica::writer;
use crate::sim::fixture::{Host, StubCertifier, domain, stamp, write};
use crate::sync::*;
use crate::wire::{self, RawBatch};

/// Minimum one-way link delay. The maximum is ten times as long.
const DELAY: Duration = Duration::from_micros(200);
/// Timeout for a write to reach all nodes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

enum SimEvent {
    Arrive { from: usize, to: usize, frame: Bytes },
    Tick(usize),
}

/// A write that is propagating.
struct TrackedWrite {
    key: Key,
    dot: Dot,
    /// The nodes that have not received it yet.
    pending_nodes: BTreeSet<usize>,
}

pub(super) struct World {
    hosts: Vec<Host>,
    index: BTreeMap<NodeId, usize>,
    syncs: Vec<Replicator>,
    /// One RNG per node, so that replaying a node's events reproduces its behaviour.
    rngs: Vec<StdRng>,
    written: Option<TrackedWrite>,
    writes: u64,
    queue: BinaryHeap<Reverse<(Duration, u64)>>,
    events: BTreeMap<u64, SimEvent>,
    order: u64,
    pub(super) now: Duration,
    pub(super) rng: StdRng,
    pub(super) frames: u64,
    pub(super) bytes: u64,
    /// Number of object versions sent in frames.
    copies: u64,
    /// Links between odd and even nodes are cut.
    pub(super) split: bool,
    /// Arrival time of each link's last frame, to keep frames in order as a stream does.
    last_arrival: BTreeMap<(usize, usize), Duration>,
    /// Records the events of the last node.
    pub(super) recording: Option<Recording>,
}

/// The node records of all hosts.
fn records(hosts: &[Host]) -> Vec<Batch> {
    let record = |host: &Host| {
        let made = writer::facts(&Replica::default(), host, &Scope::System, vec![host.record()], stamp(1));
        made.unwrap().batch
    };
    hosts.iter().map(record).collect()
}

/// Starts a node with these node records and contents.
fn start(host: &Host, known: &[Batch], contents: &[Batch]) -> Replicator {
    let mut replica = Replica::default();
    for batch in known.iter().chain(contents) {
        replica.merge(batch).unwrap();
    }
    Replicator::new(&host.public(), replica, Box::new(StubCertifier))
}

/// A node's seeded RNG.
pub(super) fn node_rng(node: usize) -> StdRng {
    StdRng::seed_from_u64(100 + node as u64)
}

/// The initial state of the last node in a cluster of this size.
pub(super) fn newcomer(nodes: usize) -> Replicator {
    let hosts: Vec<Host> = (0..nodes).map(Host::numbered).collect();
    start(&hosts[nodes - 1], &records(&hosts), &[])
}

impl World {
    /// Creates nodes that know each other. All but the last hold `objects` objects. Repair begins with
    /// [`Self::start_ticks`].
    pub(super) fn new(nodes: usize, objects: usize) -> Self {
        let hosts: Vec<Host> = (0..nodes).map(Host::numbered).collect();
        let (known, contents) = (records(&hosts), contents(&hosts, objects));
        let contents_of = |node| if node + 1 < nodes { &contents[..] } else { &[] };
        let numbered = || hosts.iter().enumerate();
        Self {
            index: numbered().map(|(index, host)| (host.id(), index)).collect(),
            syncs: numbered()
                .map(|(node, host)| start(host, &known, contents_of(node)))
                .collect(),
            rngs: (0..nodes).map(node_rng).collect(),
            hosts,
            written: None,
            writes: 0,
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            order: 0,
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(1),
            frames: 0,
            bytes: 0,
            copies: 0,
            split: false,
            last_arrival: BTreeMap::new(),
            recording: None,
        }
    }

    /// Connects all nodes and discards their hellos, which are not measured.
    pub(super) fn connect(&mut self) {
        for node in 0..self.peers() {
            for other in (0..self.peers()).filter(|other| *other != node) {
                let peer = self.hosts[other].id();
                drop(self.syncs[node].handle(Event::PeerUp(peer), Duration::ZERO, &mut self.rngs[node]));
            }
        }
    }

    /// Connects two nodes and delivers their hellos.
    pub(super) fn connect_pair(&mut self, node: usize, other: usize) {
        let ids = [node, other].map(|node| self.hosts[node].id());
        self.event(node, Event::PeerUp(ids[1]));
        self.event(other, Event::PeerUp(ids[0]));
    }

    pub(super) fn start_ticks(&mut self) {
        for node in 0..self.peers() {
            let first = self.rng.random_range(0..250);
            self.schedule(Duration::from_millis(first), SimEvent::Tick(node));
        }
    }

    pub(super) fn peers(&self) -> usize {
        self.hosts.len()
    }

    fn schedule(&mut self, time: Duration, happening: SimEvent) {
        self.order += 1;
        self.queue.push(Reverse((self.now + time, self.order)));
        self.events.insert(self.order, happening);
    }

    fn event(&mut self, node: usize, event: Event) {
        if let Some(recording) = self.recording.as_mut().filter(|_| node + 1 == self.hosts.len()) {
            recording.record(self.now, &event);
        }
        let effects = self.syncs[node].handle(event, self.now, &mut self.rngs[node]);
        for effect in effects {
            if let Effect::Send { to, frame } = effect {
                self.send(node, self.index[&to], frame);
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, frame: Bytes) {
        self.frames += 1;
        self.bytes += frame.len() as u64;
        if self.written.is_some() {
            self.copies += copies(&frame);
        }
        if !self.split || from % 2 == to % 2 {
            let arrives = self.now + DELAY.mul_f64(self.rng.random_range(1.0..10.0));
            let last = self.last_arrival.entry((from, to)).or_default();
            *last = (*last).max(arrives);
            let late = *last - self.now;
            self.schedule(late, SimEvent::Arrive { from, to, frame });
        }
    }

    /// Processes the next event, unless it is later than `until`.
    fn step(&mut self, until: Duration) -> bool {
        let Some(&Reverse((at, order))) = self.queue.peek().filter(|Reverse((at, _))| *at <= until) else {
            return false;
        };
        self.queue.pop();
        self.now = at;
        match self.events.remove(&order).unwrap() {
            SimEvent::Arrive { from, to, frame } => {
                let from = self.hosts[from].id();
                self.event(to, Event::Frame(from, frame));
                self.check_arrival(to);
            }
            SimEvent::Tick(node) => {
                self.event(node, Event::Tick);
                self.schedule(TICK, SimEvent::Tick(node));
            }
        }
        true
    }

    pub(super) fn run(&mut self, until: Duration) {
        while self.step(until) {}
        self.now = until;
    }

    fn check_arrival(&mut self, node: usize) {
        if let Some(TrackedWrite {
            key,
            dot,
            pending_nodes: without,
        }) = &mut self.written
            && without.contains(&node)
            && self.syncs[node].replica().has_version(&domain("red"), key, *dot)
        {
            without.remove(&node);
        }
    }

    fn author(&self, node: usize, name: &str) -> writer::Authored {
        let replica = self.syncs[node].replica();
        let at = stamp(u64::try_from(self.now.as_millis()).unwrap());
        let writes = vec![write(name, Some(&"x".repeat(300)))];
        writer::intents(replica, &self.hosts[node], &domain("red"), "x", writes, at).unwrap()
    }

    pub(super) fn write(&mut self, node: usize, name: &str) {
        let made = self.author(node, name);
        self.event(node, Event::LocalBatch(made.batch));
    }

    /// Writes an object and returns the time until all nodes have it. Also counts how often the object is sent,
    /// including the redundant forwarding after the last node has received it.
    pub(super) fn measure_propagation(&mut self, node: usize, name: &str) -> Duration {
        let (began, made) = (self.now, self.author(node, name));
        let (key, dot) = made.dots[0].clone();
        let without = (0..self.peers()).filter(|other| *other != node).collect();
        self.written = Some(TrackedWrite {
            key,
            dot,
            pending_nodes: without,
        });
        self.writes += 1;
        self.event(node, Event::LocalBatch(made.batch));
        while let Some(TrackedWrite {
            pending_nodes: without, ..
        }) = self
            .written
            .as_ref()
            .filter(|written| !written.pending_nodes.is_empty())
        {
            let missing = without.len();
            assert!(
                self.step(began + WRITE_TIMEOUT),
                "{missing} nodes never received {name}"
            );
        }
        let took = self.now - began;
        self.run(self.now + DELAY * 20);
        self.written = None;
        took
    }

    pub(super) fn copies_per_write_and_peer(&self) -> f64 {
        self.copies as f64 / self.writes as f64 / self.peers() as f64
    }

    pub(super) fn root(&self) -> Digest {
        self.syncs[0].replica().root_of_roots()
    }

    pub(super) fn is_converged(&self) -> bool {
        let root = self.root();
        self.syncs.iter().all(|sync| sync.replica().root_of_roots() == root)
    }
}

/// Number of object versions in a push or pull response frame.
fn copies(frame: &Bytes) -> u64 {
    let count = match wire::decode(frame).unwrap() {
        Message::Push(RawBatch::Intents { versions, .. }) => versions.len(),
        Message::Part(part) => part
            .items
            .iter()
            .filter(|item| matches!(item, wire::Item::Intent(_)))
            .count(),
        _ => 0,
    };
    count as u64
}

/// Objects the size of endpoints, about 250 bytes each, written by the first host in one domain.
fn contents(hosts: &[Host], objects: usize) -> Vec<Batch> {
    let (mut replica, text) = (Replica::default(), "x".repeat(250));
    let batches = (0..objects).step_by(250).map(|from| {
        let names = from..objects.min(from + 250);
        let writes = names.map(|n| write(&format!("endpoint-{n}"), Some(&text))).collect();
        hosts[0]
            .write_intents(&mut replica, &domain("red"), from as u64, writes)
            .batch
    });
    batches.collect()
}
