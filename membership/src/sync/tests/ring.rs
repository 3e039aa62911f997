//! A test cluster with one misbehaving member.

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::record::signed::Signer as _;
use crate::record::{Dot, Key, VersionVector};
use crate::replica::{Limits, writer};
use crate::sim::fixture::{Host, StubCertifier, domain, stamp, write};
use crate::sync::*;
use crate::wire::{self, RawBatch};

pub(crate) const HONEST: usize = 3;

/// The frame in which a batch is pushed.
pub(crate) fn push_frame(batch: &Batch) -> Bytes {
    let raw = match batch {
        Batch::Facts(batch) => RawBatch::Facts(batch.to_raw()),
        Batch::Intents(batch) => RawBatch::Intents {
            scope: batch.scope().clone(),
            after: VersionVector::default(),
            versions: batch.to_raw(),
        },
    };
    wire::encode(&Message::Push(raw)).unwrap()
}

/// Fully connected honest nodes, and an attacker that is a known member connected to each of them.
pub(crate) struct Ring {
    pub(crate) hosts: Vec<Host>,
    pub(crate) attacker: Host,
    pub(crate) syncs: Vec<Replicator>,
    queue: Vec<(NodeId, NodeId, Bytes)>,
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// Quota alarms as (reporting node, origin).
    pub(crate) reported: BTreeSet<(usize, NodeId)>,
    now: Duration,
    rng: StdRng,
}

impl Ring {
    pub(crate) fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// Like `new`, with custom storage limits.
    pub(crate) fn with_limits(limits: Limits) -> Self {
        let hosts: Vec<Host> = (1..).take(HONEST).map(Host::new).collect();
        let sync = |host: &Host| {
            Replicator::new(
                &host.public(),
                Replica::default().with_limits(limits),
                Box::new(StubCertifier),
            )
        };
        let mut ring = Self {
            syncs: hosts.iter().map(sync).collect(),
            hosts,
            attacker: Host::new(9),
            queue: Vec::new(),
            counts: BTreeMap::new(),
            reported: BTreeSet::new(),
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(1),
        };
        let all_hosts: Vec<Host> = ring.hosts.iter().chain([&ring.attacker]).cloned().collect();
        for node in 0..HONEST {
            let host = ring.hosts[node].clone();
            for other in all_hosts.iter().filter(|other| other.id() != host.id()) {
                ring.event(node, Event::PeerUp(other.id()));
            }
            let made = writer::facts(
                &Replica::default(),
                &host,
                &Scope::System,
                vec![host.record()],
                stamp(1),
            );
            ring.event(node, Event::LocalBatch(made.unwrap().batch));
        }
        let attacker = ring.attacker.clone();
        let record = writer::facts(
            &Replica::default(),
            &attacker,
            &Scope::System,
            vec![attacker.record()],
            stamp(1),
        );
        let record = record.unwrap().batch;
        (0..HONEST).for_each(|node| ring.attacker_pushes(node, &record));
        ring.run_seconds(20);
        ring
    }

    fn event(&mut self, node: usize, event: Event) {
        for effect in self.syncs[node].handle(event, self.now, &mut self.rng) {
            match effect {
                Effect::Send { to, frame } => self.queue.push((self.hosts[node].id(), to, frame)),
                Effect::Count(name, n) => *self.counts.entry(name).or_default() += n,
                Effect::Alarm(ReplicationAlarm::OverQuota { origin, .. }) => drop(self.reported.insert((node, origin))),
                _ => {}
            }
        }
    }

    /// Pushes a batch from the attacker to one node.
    pub(crate) fn attacker_pushes(&mut self, node: usize, batch: &Batch) {
        self.event(node, Event::Frame(self.attacker.id(), push_frame(batch)));
    }

    /// Delivers all queued frames. Those sent to the attacker are dropped.
    pub(crate) fn settle(&mut self) {
        for _ in 0..1_000 {
            let sent = std::mem::take(&mut self.queue);
            if sent.is_empty() {
                return;
            }
            for (from, to, frame) in sent {
                if let Some(node) = self.hosts.iter().position(|host| host.id() == to) {
                    self.event(node, Event::Frame(from, frame));
                }
            }
        }
        panic!("the message exchange does not terminate");
    }

    pub(crate) fn run_seconds(&mut self, seconds: u32) {
        for _ in 0..seconds * 4 {
            self.now += TICK;
            (0..HONEST).for_each(|node| self.event(node, Event::Tick));
            self.settle();
        }
    }

    pub(crate) fn write_object(&mut self, node: usize, name: &str, text: &str) -> Dot {
        let (replica, host) = (self.syncs[node].replica(), &self.hosts[node]);
        let writes = vec![write(name, Some(text))];
        let made = writer::intents(replica, host, &domain("red"), "me", writes, stamp(5_000)).unwrap();
        self.event(node, Event::LocalBatch(made.batch));
        made.dots[0].1
    }

    pub(crate) fn dots(&self, node: usize, name: &str) -> Vec<Dot> {
        let held = self.syncs[node].replica().intent(&domain("red"), &Key::new("K", name));
        held.into_iter()
            .flat_map(|held| held.all().map(|version| version.dot))
            .collect()
    }

    pub(crate) fn is_converged(&self) -> bool {
        let root = |sync: &Replicator| sync.replica().root_of_roots();
        self.syncs.iter().all(|sync| root(sync) == root(&self.syncs[0]))
    }
}
