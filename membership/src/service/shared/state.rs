//! The state that all tasks share.
//!
//! It holds no connections: those who answer other nodes hold this.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::disk::Disk;
use super::roster::Roster;
use super::trust::Trust;
use crate::counter::Counters;
use crate::id::{NodeId, Scope};
use crate::liveness::clock_skew::Clocks;
use crate::liveness::health::Health;
use crate::pki::identity::NodeKey;
use crate::pki::{Authority, Leaf};
use crate::record::Digest;
use crate::record::batch::Batch;
use crate::record::hlc::{Clock, Stamp};
use crate::record::node::NodeRecord;
use crate::service::CallHandler;
use crate::service::alarms::Events;
use crate::service::cluster::removal::Voids;
use crate::service::records::writing::Wish;
use crate::store::data_dir::Home;
use crate::sync::{Sync, TICK};
use crate::wallclock;
use crate::wire::Versions;

/// How far ahead of this node's clock another one's stamp may be to be followed.
const STAMP_BOUND: Duration = Duration::from_secs(5);

/// How long after the start own facts wait for a peer to be heard. A disk that is older than what was told would
/// contradict it.
const SETTLE: Duration = Duration::from_secs(3);

/// How long a node that is being removed takes no changes, if nobody tells it how that ended. A removal takes no longer.
const REST_MAX: Duration = Duration::from_secs(60);

/// What the engine is asked by other tasks.
#[derive(Debug)]
pub(crate) enum Command {
    /// Merge and spread own batches that are on disk, in this order; tell when they can be read.
    Local(Vec<Batch>, oneshot::Sender<()>),
    /// The cluster record changed: look who the members are.
    Look,
}

/// The shared state of one peer.
pub(crate) struct State {
    pub(crate) key: NodeKey,
    own: NodeId,
    pub(crate) home: Home,
    pub(crate) disk: Disk,
    pub(crate) handler: CallHandler,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) trust: Arc<Trust>,
    /// Of the certificates that this node makes for nodes.
    pub(crate) certificate_life: Duration,
    /// Held while this node proposes a decree: one at a time.
    pub(crate) deciding: tokio::sync::Mutex<()>,
    /// Own writes for the task that does them, for each builds on the one before.
    pub(crate) wishes: mpsc::Sender<Wish>,
    /// Read while keys are freed, written while the disk is doubted: it may say of keys in use that they were given up.
    pub(crate) freeing: tokio::sync::RwLock<()>,
    pub(crate) changes: broadcast::Sender<Scope>,
    pub(crate) members_changed: watch::Sender<u64>,
    pub(crate) credentials_changed: watch::Sender<u64>,
    pub(crate) counters: Arc<Counters>,
    /// What this node speaks with others.
    pub(crate) wire: Versions,
    /// Whether objects may be written on this node.
    pub(crate) intent: bool,
    pub(crate) stop: CancellationToken,
    /// An anchor says that this node was removed, and it has no decree of that.
    shut_out: AtomicBool,
    /// An anchor let this node go.
    left: AtomicBool,
    /// This node takes no changes of objects until then, for this anchor is removing it.
    resting: Mutex<Option<(NodeId, Instant)>>,
    /// Own facts may go on from what is held.
    settled: watch::Sender<bool>,
    /// When own facts go on in any case.
    settled_by: Instant,
    core: Mutex<Sync>,
    clock: Mutex<Clock>,
    roster: Mutex<Roster>,
    events: Arc<Mutex<Events>>,
    health: Mutex<Health>,
    clocks: Mutex<Clocks>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    identity: Mutex<Arc<Identity>>,
    /// What this node says of itself, once it does.
    record: Mutex<Option<NodeRecord>>,
    /// Why the last try to renew the certificate came to nothing.
    unrenewed: Mutex<Option<String>>,
    /// On anchors only.
    authorities: Mutex<Vec<Kept>>,
    /// Held while an authority is put on disk or taken from there.
    pub(crate) keeping: Mutex<()>,
    /// Writes of removed nodes that wait for the disk.
    voids: Mutex<Voids>,
    /// The version that gave this node the seat for which it holds the claims of those before it.
    seated: Mutex<Option<u64>>,
}

/// An authority that lies here.
#[derive(Debug, Clone)]
pub(crate) struct Kept {
    pub(crate) authority: Arc<Authority>,
    /// Of one that was made to be trusted beside another: for which anchors and roots.
    pub(crate) made_for: Option<Digest>,
}

/// As whom this node speaks.
#[derive(Debug)]
pub(crate) struct Identity {
    /// Its certificate.
    pub(crate) leaf: Leaf,
    /// The same as DER.
    pub(crate) certificate: Bytes,
}

/// What [`State::new`] takes.
pub(crate) struct Parts {
    pub(crate) home: Home,
    pub(crate) key: NodeKey,
    pub(crate) identity: Identity,
    pub(crate) trust: Arc<Trust>,
    pub(crate) certificate_life: Duration,
    pub(crate) authorities: Vec<Kept>,
    pub(crate) seated: Option<u64>,
    pub(crate) disk: Disk,
    pub(crate) handler: CallHandler,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) wishes: mpsc::Sender<Wish>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) core: Sync,
    pub(crate) wire: Versions,
    pub(crate) intent: bool,
    pub(crate) roster: Roster,
    pub(crate) events: Arc<Mutex<Events>>,
}

/// Scope changes that a slow reader may lag behind before it must read all again.
const CHANGES: usize = 256;

impl State {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts {
            home,
            key,
            identity,
            trust,
            certificate_life,
            authorities,
            seated,
            disk,
            handler,
            commands,
            wishes,
            counters,
            core,
            wire,
            intent,
            roster,
            events,
        } = parts;
        Self {
            home,
            own: key.id(),
            key,
            trust,
            certificate_life,
            identity: Mutex::new(Arc::new(identity)),
            record: Mutex::default(),
            unrenewed: Mutex::default(),
            authorities: Mutex::new(authorities),
            keeping: Mutex::default(),
            voids: Mutex::default(),
            seated: Mutex::new(seated),
            shut_out: AtomicBool::new(false),
            left: AtomicBool::new(false),
            resting: Mutex::default(),
            disk,
            handler,
            commands,
            deciding: tokio::sync::Mutex::new(()),
            wishes,
            freeing: tokio::sync::RwLock::new(()),
            changes: broadcast::Sender::new(CHANGES),
            members_changed: watch::Sender::new(0),
            credentials_changed: watch::Sender::new(0),
            counters,
            wire,
            intent,
            stop: CancellationToken::new(),
            settled: watch::Sender::new(false),
            settled_by: wallclock::monotonic() + SETTLE,
            core: Mutex::new(core),
            clock: Mutex::default(),
            roster: Mutex::new(roster),
            events,
            health: Mutex::new(Health::new(TICK)),
            clocks: Mutex::default(),
            counts: Mutex::default(),
        }
    }

    pub(crate) fn own(&self) -> NodeId {
        self.own
    }

    /// As whom this node speaks at the moment.
    pub(crate) fn identity(&self) -> Arc<Identity> {
        lock(&self.identity).clone()
    }

    pub(crate) fn set_identity(&self, identity: Identity) {
        *lock(&self.identity) = Arc::new(identity);
    }

    pub(crate) fn record(&self) -> Option<NodeRecord> {
        lock(&self.record).clone()
    }

    pub(crate) fn set_record(&self, record: NodeRecord) {
        *lock(&self.record) = Some(record);
    }

    /// Why the certificate could not be renewed, if it should have been.
    pub(crate) fn unrenewed(&self) -> Option<String> {
        lock(&self.unrenewed).clone()
    }

    pub(crate) fn set_unrenewed(&self, why: Option<String>) {
        *lock(&self.unrenewed) = why;
    }

    pub(crate) fn core(&self) -> MutexGuard<'_, Sync> {
        lock(&self.core)
    }

    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        lock(&self.roster)
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        lock(&self.health)
    }

    /// The clocks of others.
    pub(crate) fn clocks(&self) -> MutexGuard<'_, Clocks> {
        lock(&self.clocks)
    }

    /// Whether anything may be decided by how members look.
    pub(crate) fn may_act_on_liveness(&self) -> bool {
        self.health().doubt(wallclock::monotonic()).is_none()
    }

    pub(crate) fn events(&self) -> MutexGuard<'_, Events> {
        lock(&self.events)
    }

    /// The authorities that lie here, trusted or not.
    pub(crate) fn authorities(&self) -> Vec<Kept> {
        lock(&self.authorities).clone()
    }

    /// Takes an authority.
    pub(crate) fn add_authority(&self, kept: Kept) {
        let mut held = lock(&self.authorities);
        held.retain(|other| other.authority.certificate() != kept.authority.certificate());
        held.push(kept);
    }

    /// Lets go of those authorities that are not to be kept.
    pub(crate) fn keep_authorities(&self, keep: impl Fn(&Authority) -> bool) {
        lock(&self.authorities).retain(|kept| keep(&kept.authority));
    }

    /// The seat for which this anchor has what it needs to witness claims.
    pub(crate) fn seated(&self) -> Option<u64> {
        *lock(&self.seated)
    }

    pub(crate) fn sit(&self, since: u64) {
        *lock(&self.seated) = Some(since);
    }

    /// Own facts may go on: a peer was heard, and what this node had lost was said again.
    pub(crate) fn settle(&self) {
        self.settled
            .send_if_modified(|settled| !std::mem::replace(settled, true));
    }

    pub(crate) fn is_settled(&self) -> bool {
        *self.settled.borrow()
    }

    /// Waits until own facts may go on. A node without peers has nobody to contradict.
    pub(crate) async fn settled(&self) {
        if self.roster().others().is_empty() {
            return;
        }
        let mut settled = self.settled.subscribe();
        tokio::select! {
            _ended = settled.wait_for(|settled| *settled) => {}
            () = tokio::time::sleep_until(self.settled_by.into()) => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// A stamp later than all this node gave or took note of.
    pub(crate) fn stamp(&self) -> Stamp {
        lock(&self.clock).tick(wallclock::since_epoch())
    }

    /// Takes note of another node's stamp.
    pub(crate) fn observe(&self, stamp: Stamp) {
        lock(&self.clock).observe(stamp, wallclock::since_epoch(), STAMP_BOUND);
    }

    /// Notes something an operator should know, and logs it unless it is known.
    pub(crate) fn note(&self, name: &str, message: String) {
        if self.events().note(name, message.clone(), wallclock::monotonic()) {
            tracing::warn!(alarm = name, "{message}");
        }
    }

    /// Whether this node was removed: nobody hears it.
    pub(crate) fn is_out(&self) -> bool {
        let is_told = self.shut_out.load(Ordering::Relaxed) || self.left.load(Ordering::Relaxed);
        is_told || self.roster().is_out()
    }

    /// This node asked to be removed, and was.
    pub(crate) fn left(&self) {
        self.left.store(true, Ordering::Relaxed);
    }

    pub(crate) fn voids(&self) -> MutexGuard<'_, Voids> {
        lock(&self.voids)
    }

    /// Whether this node is being removed: what it took now might count nowhere.
    pub(crate) fn is_resting(&self) -> bool {
        let asked = *lock(&self.resting);
        // Of two that remove each other the one that is left goes on.
        asked.is_some_and(|(by, until)| wallclock::monotonic() < until && self.roster().standing().seat(by).is_some())
    }

    /// Takes no changes for [`REST_MAX`], as this anchor asks, or takes them again.
    pub(crate) fn rest(&self, by: Option<NodeId>) {
        *lock(&self.resting) = by.map(|by| (by, wallclock::monotonic() + REST_MAX));
    }

    /// Takes what anchors say of that.
    pub(crate) fn shut_out(&self, is_out: bool) {
        self.shut_out.store(is_out, Ordering::Relaxed);
    }

    /// Adds to a counter of the replication.
    pub(crate) fn count(&self, name: &'static str, n: u64) {
        *lock(&self.counts).entry(name).or_default() += n;
    }

    /// All counters.
    pub(crate) fn counted(&self) -> Vec<(&'static str, u64)> {
        let mut all = self.counters.all();
        all.extend(lock(&self.counts).iter().map(|(name, n)| (*name, *n)));
        all
    }

    pub(crate) fn members_changed(&self) {
        self.members_changed.send_modify(|version| *version += 1);
    }
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("own", &self.own())
            .finish_non_exhaustive()
    }
}

/// Nothing panics while one of these locks is held but a defect; what they guard stays whole even then.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
