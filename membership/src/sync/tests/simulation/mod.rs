//! The deterministic replication simulator.
//!
//! A run injects faults during random writes, then heals them all. The nodes must converge, keep every acknowledged
//! write, and bring back no deleted object.

mod agreement;
mod clients;
mod clones;
mod dialling;
mod faults;
mod loss;
mod malicious_relay;
mod own;
mod removal;
mod scenarios;
mod seeds;
mod storms;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use self::own::CoreWrite;
use crate::record::hlc::{Clock, Stamp};
use crate::record::signed::Signer;
use crate::record::{Dot, Intent, Key};
use crate::replica::writer;
use crate::sim::crash_disk::CrashDisk;
use crate::sim::fixture::{Host, StubCertifier, stamp};
use crate::store::{Durable, Store};
use crate::sync::*;

/// The fault profile of a run.
#[derive(Debug, Clone, Copy)]
struct FaultProfile {
    nodes: u8,
    duration: Duration,
    /// Maximum milliseconds between two random writes or faults.
    pause_max_ms: u64,
    loss: f64,
    partitions: bool,
    crashes: bool,
    /// Back up disks and restore them later.
    restores: bool,
    /// Keep nodes up most of the time, so that tombstones are collected during the fault phase.
    mostly_up: bool,
    /// Skew clocks by an hour, and delay one node's frames by seconds.
    skewed_and_slow: bool,
    /// Pause nodes, cut power to all at once, and withdraw so many facts that old withdrawal markers are dropped.
    severe_faults: bool,
    /// Remove one node, or wipe it and rejoin it under a new identity.
    removes: bool,
    /// Add clients that write through a peer before it has their previous write.
    hasty_clients: bool,
    /// Connect nodes with the mesh's dialling policy instead of directly.
    dials: bool,
}

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(180);
/// The correct time at the start of a run. Slow clocks start an hour earlier, at zero.
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
enum SimEvent {
    Arrive {
        from: usize,
        to: usize,
        life: u32,
        frame: Bytes,
    },
    Tick {
        node: usize,
        life: u32,
    },
    /// A group commit has reached the disk, and its batches are merged.
    Written {
        node: usize,
        life: u32,
        batches: Vec<(Batch, Mark)>,
    },
    /// Remote records are committed without a sync.
    Flush {
        node: usize,
        life: u32,
    },
    /// A fact requested by the replication core is written, after any write in progress.
    WriteOwn {
        node: usize,
        life: u32,
        what: CoreWrite,
    },
    /// A node polls its dialling policy.
    Dial {
        node: usize,
        life: u32,
    },
    Dialled {
        from: usize,
        to: usize,
        lives: [u32; 2],
        answered: bool,
    },
    RandomAction,
    SevereFault,
    /// A node restarts after a power failure.
    PowerOn(usize),
}

/// One write of a fact: its timestamp and body.
type FactVersion = (Stamp, Option<Bytes>);

/// The (epoch, seq) of an origin's head.
type HeadPosition = Option<(u64, u64)>;

fn head_position(replica: &Replica, scope: &Scope, origin: NodeId) -> HeadPosition {
    replica.head(scope, origin).map(|head| (head.epoch, head.seq))
}

/// An entry in the log of acknowledged writes.
#[derive(Debug)]
struct Ack {
    mark: Mark,
}

/// An acknowledged write.
#[derive(Debug, Clone)]
enum Mark {
    Facts {
        scope: Scope,
        origin: NodeId,
        epoch: u64,
        seq: u64,
        stamp: Stamp,
        published: BTreeMap<Key, Option<Bytes>>,
    },
    Intents {
        scope: Scope,
        dots: Vec<(Key, Dot)>,
    },
}

struct Node {
    host: Host,
    id: NodeId,
    disk: CrashDisk,
    store: Store,
    sync: Replicator,
    clock: Clock,
    skew: Duration,
    uncommitted: Vec<Change>,
    up: bool,
    writing: bool,
    /// Whether it runs from a restored disk.
    restored: bool,
    slow: bool,
    /// Incremented at each start, so that events for an earlier incarnation are dropped.
    incarnation: u32,
}

struct World {
    faults: FaultProfile,
    rng: StdRng,
    now: Duration,
    order: u64,
    queue: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    events: Vec<Option<SimEvent>>,
    nodes: Vec<Node>,
    cut: BTreeSet<(usize, usize)>,
    acknowledged: Vec<Ack>,
    /// All versions ever written.
    written_versions: BTreeMap<(Scope, Key), Vec<Intent>>,
    /// All writes of each fact.
    written_facts: BTreeMap<(Scope, NodeId, Key), Vec<FactVersion>>,
    backups: BTreeMap<usize, CrashDisk>,
    /// The paused nodes and when they resume.
    stalled: BTreeMap<usize, Duration>,
    clients: Vec<clients::Client>,
    crashes: usize,
    counts: BTreeMap<&'static str, u64>,
    alarms: Vec<ReplicationAlarm>,
    /// Multiplier for the nodes' timer intervals, to simulate long periods quickly.
    time_scale: u64,
    dialers: Option<dialling::Dialers>,
    removed: Option<removal::RemovedNode>,
    malicious_relay: Option<malicious_relay::MaliciousRelay>,
    /// Disables random writes and faults.
    quiet: bool,
    /// The node that runs as two clones. Its counters do not show which of its writes were seen.
    cloned: Option<NodeId>,
    /// Nodes that are stopped permanently and excluded from the checks.
    dead: BTreeSet<usize>,
}

impl World {
    fn new(seed: u64, weather: FaultProfile) -> Self {
        println!("seed {seed}: {weather:?}");
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = (1..=weather.nodes).map(|number| {
            let skew = match number % 3 {
                1 if weather.skewed_and_slow => HOUR * 2,
                2 if weather.skewed_and_slow => Duration::ZERO,
                _ => HOUR + Duration::from_millis(rng.random_range(0..5_000)),
            };
            let mut node = Node::start(Host::new(number), CrashDisk::default(), skew);
            node.slow = weather.skewed_and_slow && number == 3;
            node
        });
        let mut world = Self {
            faults: weather,
            nodes: nodes.collect(),
            rng,
            written_versions: BTreeMap::new(),
            written_facts: BTreeMap::new(),
            stalled: BTreeMap::new(),
            backups: BTreeMap::new(),
            clients: Vec::new(),
            crashes: 0,
            now: Duration::ZERO,
            order: 0,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            cut: BTreeSet::new(),
            acknowledged: Vec::new(),
            counts: BTreeMap::new(),
            alarms: Vec::new(),
            time_scale: 1,
            dialers: weather.dials.then(dialling::Dialers::new),
            removed: None,
            malicious_relay: None,
            quiet: false,
            cloned: None,
            dead: BTreeSet::new(),
        };
        for node in 0..world.nodes.len() {
            world.publish_node_record(node);
            world.bring_up(node);
        }
        world.schedule(100, SimEvent::RandomAction);
        if weather.severe_faults {
            world.schedule(1_000, SimEvent::SevereFault);
        }
        world.open_clients();
        world
    }

    /// Publishes a node's own record, as its first write.
    fn publish_node_record(&mut self, node: usize) {
        let Node { host, sync, store, .. } = &mut self.nodes[node];
        let made = writer::facts(sync.replica(), host, &Scope::System, vec![host.record()], stamp(1)).unwrap();
        store.commit(&[made.change], Durable::Before).unwrap();
        self.event(node, Event::LocalBatch(made.batch));
    }

    fn schedule(&mut self, millis: u64, happening: SimEvent) {
        self.order += 1;
        self.queue.push(Reverse((
            self.now + Duration::from_millis(millis),
            self.order,
            self.events.len(),
        )));
        self.events.push(Some(happening));
    }

    /// Schedules a started node's timers and connects it to all running nodes.
    fn bring_up(&mut self, node: usize) {
        if self.nodes.len() > 1 {
            self.nodes[node].sync.expect_others();
        }
        let life = self.nodes[node].incarnation;
        // A real connection closes with its process, but here a pull can be answered after the requester has restarted.
        self.nodes[node].sync.next_id = u64::from(life) << 32;
        self.schedule(0, SimEvent::Tick { node, life });
        self.schedule(50, SimEvent::Flush { node, life });
        if self.faults.dials {
            return self.open_dialer(node);
        }
        for other in 0..self.nodes.len() {
            if other != node && self.nodes[other].up {
                let ids = [self.nodes[node].host.id(), self.nodes[other].host.id()];
                self.event(node, Event::PeerUp(ids[1]));
                self.event(other, Event::PeerUp(ids[0]));
            }
        }
    }

    fn event(&mut self, node: usize, event: Event) {
        let effects = self.nodes[node].sync.handle(event, self.now, &mut self.rng);
        for effect in effects {
            self.apply(node, effect);
        }
    }

    fn apply(&mut self, node: usize, effect: Effect) {
        match effect {
            Effect::Send { to, frame } => {
                assert!(frame.len() <= FRAME_MAX);
                match self.malicious_relay.as_mut().filter(|liar| liar.node == node) {
                    Some(liar) => {
                        let frames = liar.tamper(to, &frame, &mut self.rng);
                        frames.iter().for_each(|frame| self.send(node, to, frame));
                    }
                    None => self.send(node, to, &frame),
                }
            }
            Effect::Persist(change) => self.nodes[node].uncommitted.push(change),
            Effect::ScopeChanged(Scope::System) => self.update_dialer(node),
            Effect::ScopeChanged(_) | Effect::Void(_) => {}
            Effect::Reclaim(theirs) => {
                *self.counts.entry("reclaims").or_default() += 1;
                self.schedule_core_write(node, 0, CoreWrite::Republish(theirs));
            }
            Effect::Confirm(scope, body) => self.schedule_core_write(node, 0, CoreWrite::Confirm(scope, body)),
            Effect::Alarm(alarm) => self.alarms.push(alarm),
            Effect::Count(name, count) => *self.counts.entry(name).or_default() += count,
        }
    }

    fn send(&mut self, from: usize, to: NodeId, frame: &Bytes) {
        let to = self.resolve(from, to);
        let calm = self.now >= self.faults.duration;
        let copies = match self.rng.random::<f64>() {
            _ if self.cut.contains(&(from, to)) => 0,
            _ if calm => 1,
            roll if roll < self.faults.loss => 0,
            roll if roll > 0.95 => 2,
            _ => 1,
        };
        for _ in 0..copies {
            let slow = [from, to].iter().any(|node| self.nodes[*node].slow);
            let late = match calm {
                true => 1,
                false if slow => self.rng.random_range(1_000..5_000),
                false => self.rng.random_range(1..200),
            };
            let life = self.nodes[to].incarnation;
            self.schedule(
                late,
                SimEvent::Arrive {
                    from,
                    to,
                    life,
                    frame: frame.clone(),
                },
            );
        }
    }

    /// The index of the node that `from` reaches under this ID, which clones share.
    fn resolve(&self, from: usize, id: NodeId) -> usize {
        let mut all = (0..self.nodes.len()).filter(|node| self.nodes[*node].id == id);
        let is_reachable = |node: &usize| !self.dead.contains(node) && !self.cut.contains(&(from, *node));
        all.clone().find(is_reachable).or_else(|| all.next()).unwrap()
    }

    fn step(&mut self) {
        let Reverse((now, order, index)) = self.queue.pop().unwrap();
        self.now = now;
        let happening = self.events[index].take().unwrap();
        if let Some(until) = self.paused_until(&happening) {
            self.events[index] = Some(happening);
            return self.queue.push(Reverse((until, order, index)));
        }
        match happening {
            SimEvent::Arrive { from, to, life, frame } if self.alive(to, life) => {
                let from = self.nodes[from].id;
                self.event(to, Event::Frame(from, frame));
                self.check_atomic_visibility(to);
            }
            SimEvent::Tick { node, life } if self.alive(node, life) => {
                self.event(node, Event::Tick);
                self.schedule(250 * self.time_scale, SimEvent::Tick { node, life });
            }
            SimEvent::Flush { node, life } if self.alive(node, life) => {
                let Node {
                    store,
                    uncommitted: waiting,
                    ..
                } = &mut self.nodes[node];
                store.commit(waiting, Durable::Later).unwrap();
                waiting.clear();
                let pause = self.rng.random_range(100..3_000);
                self.schedule(pause * self.time_scale, SimEvent::Flush { node, life });
            }
            SimEvent::Written { node, life, batches } if self.alive(node, life) => {
                for (batch, mark) in batches {
                    self.event(node, Event::LocalBatch(batch));
                    self.acknowledged.push(Ack { mark });
                }
                self.nodes[node].writing = false;
            }
            SimEvent::WriteOwn { node, life, what } if self.alive(node, life) => self.core_write(node, what),
            SimEvent::Dial { node, life } if self.alive(node, life) => self.dial(node),
            SimEvent::Dialled {
                from,
                to,
                lives,
                answered,
            } if self.alive(from, lives[0]) => self.dialled(from, to, answered && self.alive(to, lives[1])),
            SimEvent::RandomAction if self.now < self.faults.duration && !self.quiet => self.random_action(),
            SimEvent::SevereFault if self.now < self.faults.duration => self.inject_severe_fault(),
            SimEvent::PowerOn(node) => self.restart(node),
            _ => {}
        }
    }

    fn alive(&self, node: usize, life: u32) -> bool {
        self.nodes[node].up && self.nodes[node].incarnation == life
    }

    fn run(&mut self) {
        while self.now < self.faults.duration {
            self.step();
        }
        self.cut.clear();
        self.stalled.clear();
        for node in 0..self.nodes.len() {
            self.restart(node);
        }
        self.finish_removal();
        self.until("no convergence", Self::is_converged);
        self.clear_invalidated();
        self.check_acknowledged();
        self.until("tombstones were not collected", Self::has_collected);
        self.until("no convergence after collection", Self::is_converged);
        self.check_acknowledged();
    }

    /// Runs until the condition holds. Panics with the message `otherwise` on timeout.
    fn until(&mut self, otherwise: &str, is_so: impl Fn(&Self) -> bool) {
        let limit = self.now + CONVERGENCE_TIMEOUT;
        while !is_so(self) {
            assert!(self.now < limit, "{otherwise}: {}", self.dump_state());
            self.advance(Duration::from_millis(500));
        }
    }

    fn advance(&mut self, time: Duration) {
        let next = self.now + time;
        while self.now < next {
            // No event is left once the faults have ended with all nodes down.
            match self.queue.is_empty() {
                true => self.now = next,
                false => self.step(),
            }
        }
    }
}

impl Node {
    fn start(host: Host, mut disk: CrashDisk, skew: Duration) -> Self {
        let store = disk.open();
        let loaded = store.load(host.id()).unwrap();
        assert_eq!(loaded.forgotten, 0, "a crash leaves whole transactions only");
        let sync = Replicator::new(&host.public(), loaded.replica, Box::new(StubCertifier));
        let clock = Clock::default();
        Self {
            id: host.id(),
            host,
            disk,
            store,
            sync,
            clock,
            skew,
            uncommitted: Vec::new(),
            up: true,
            writing: false,
            restored: false,
            slow: false,
            incarnation: 0,
        }
    }

    /// Whether the node may write. Like the real service, a restored node first compares state with a peer.
    fn may_write(&self) -> bool {
        !self.restored || self.sync.is_initial_sync_done()
    }
}
