//! The state that all tasks share.
//!
//! It holds no connections, because the connection handlers hold a reference to it.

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
use crate::join::RecoveryNotice;
use crate::liveness::clock_skew::SkewEstimator;
use crate::liveness::health::Health;
use crate::pki::identity::NodeKey;
use crate::pki::{Authority, Leaf};
use crate::record::Digest;
use crate::record::batch::Batch;
use crate::record::hlc::{Clock, Stamp};
use crate::record::node::NodeRecord;
use crate::record::signed::Raw;
use crate::service::CallHandler;
use crate::service::alarms::Events;
use crate::service::cluster::removal::InvalidatedQueue;
use crate::service::records::releasing::PostponedReleases;
use crate::service::records::writing::PendingWrite;
use crate::store::data_dir::DataDir;
use crate::sync::{Replicator, TICK};
use crate::wallclock;
use crate::wire::Versions;

/// The hybrid logical clock follows a remote timestamp only if it is at most this far ahead.
const STAMP_BOUND: Duration = Duration::from_secs(5);

/// How long local writes wait after startup for a comparison with a peer. Without it, a restored disk could contradict
/// facts that were already published.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// How long writes stay suspended for a removal whose outcome is never reported. No removal takes longer.
const SUSPEND_MAX: Duration = Duration::from_secs(60);

/// A request to the engine from another task.
#[derive(Debug)]
pub(crate) enum Command {
    /// Merge and push these committed local batches in order, and reply once they are readable.
    Local(Vec<Batch>, oneshot::Sender<()>),
    /// Merge these versions from an external store, and reply once they are readable.
    Stored(Scope, Vec<Raw>, oneshot::Sender<()>),
    /// Refresh the member list after a configuration change.
    RefreshMembers,
}

/// The shared state of one peer.
pub(crate) struct State {
    pub(crate) key: NodeKey,
    own: NodeId,
    pub(crate) data_dir: DataDir,
    pub(crate) disk: Disk,
    pub(crate) handler: CallHandler,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) trust: Arc<Trust>,
    /// Lifetime of the node certificates that this node issues.
    pub(crate) certificate_life: Duration,
    /// Serializes this node's proposals of configuration changes.
    pub(crate) proposal_lock: tokio::sync::Mutex<()>,
    /// Queue of the single writer task. Each local write builds on the previous one.
    pub(crate) write_queue: mpsc::Sender<PendingWrite>,
    /// Read-locked while freeing keys, write-locked while discarding the claim state of a restored disk, whose release
    /// records may cover keys in use.
    pub(crate) release_lock: tokio::sync::RwLock<()>,
    /// Releases that only wait for unreachable anchors.
    pub(crate) postponed_releases: Mutex<PostponedReleases>,
    pub(crate) changes: broadcast::Sender<Scope>,
    pub(crate) members_changed: watch::Sender<u64>,
    pub(crate) credentials_changed: watch::Sender<u64>,
    pub(crate) counters: Arc<Counters>,
    /// The wire versions that this node supports.
    pub(crate) wire: Versions,
    /// Whether objects may be written on this node.
    pub(crate) intent: bool,
    pub(crate) stop: CancellationToken,
    /// An anchor rejects this node as removed, though the configuration change may not have arrived.
    rejected_as_removed: AtomicBool,
    /// The store was replaced, and lacks this node's votes as an anchor.
    pub(crate) votes_lost: AtomicBool,
    superseded: Mutex<Option<RecoveryNotice>>,
    /// An anchor confirmed this node's leave request.
    left: AtomicBool,
    /// The anchor that is removing this node, and the time until which object writes are suspended.
    suspended: Mutex<Option<(NodeId, Instant)>>,
    /// Whether the initial comparison with a peer has finished, so that local writes may proceed.
    initial_sync_done: watch::Sender<bool>,
    /// When local writes proceed even without that comparison.
    initial_sync_deadline: Instant,
    core: Mutex<Replicator>,
    clock: Mutex<Clock>,
    roster: Mutex<Roster>,
    events: Arc<Mutex<Events>>,
    health: Mutex<Health>,
    clocks: Mutex<SkewEstimator>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    identity: Mutex<Arc<Identity>>,
    /// This node's record, once it has been published.
    record: Mutex<Option<NodeRecord>>,
    /// The error of the last failed certificate renewal.
    renewal_error: Mutex<Option<String>>,
    /// The CA keys. Only anchors have any.
    authorities: Mutex<Vec<StoredAuthority>>,
    /// Held while CA keys are written to or deleted from disk.
    pub(crate) authority_lock: Mutex<()>,
    /// Invalidated writes of removed nodes, queued for the disk.
    invalidated: Mutex<InvalidatedQueue>,
    /// The anchor list version for which this node has completed the claim ledger handover.
    handover_version: Mutex<Option<u64>>,
}

/// A CA whose key is stored on this node.
#[derive(Debug, Clone)]
pub(crate) struct StoredAuthority {
    pub(crate) authority: Arc<Authority>,
    /// For a root created by a rotation, the digest of the anchor list and roots to which it is bound.
    pub(crate) binding: Option<Digest>,
}

/// This node's certificate.
#[derive(Debug)]
pub(crate) struct Identity {
    /// The parsed form.
    pub(crate) leaf: Leaf,
    /// The DER encoding.
    pub(crate) certificate: Bytes,
}

/// The arguments of [`State::new`].
pub(crate) struct Parts {
    pub(crate) data_dir: DataDir,
    pub(crate) key: NodeKey,
    pub(crate) identity: Identity,
    pub(crate) trust: Arc<Trust>,
    pub(crate) certificate_life: Duration,
    pub(crate) authorities: Vec<StoredAuthority>,
    pub(crate) handover_version: Option<u64>,
    pub(crate) votes_lost: bool,
    pub(crate) disk: Disk,
    pub(crate) handler: CallHandler,
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) write_queue: mpsc::Sender<PendingWrite>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) core: Replicator,
    pub(crate) wire: Versions,
    pub(crate) intent: bool,
    pub(crate) roster: Roster,
    pub(crate) events: Arc<Mutex<Events>>,
}

/// Number of scope changes that a reader may lag behind before it must reread everything.
const CHANGES_CAPACITY: usize = 256;

impl State {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts {
            data_dir: home,
            key,
            identity,
            trust,
            certificate_life,
            authorities,
            handover_version: seated,
            votes_lost,
            disk,
            handler,
            commands,
            write_queue: wishes,
            counters,
            core,
            wire,
            intent,
            roster,
            events,
        } = parts;
        Self {
            data_dir: home,
            own: key.id(),
            key,
            trust,
            certificate_life,
            identity: Mutex::new(Arc::new(identity)),
            record: Mutex::default(),
            renewal_error: Mutex::default(),
            authorities: Mutex::new(authorities),
            authority_lock: Mutex::default(),
            invalidated: Mutex::default(),
            handover_version: Mutex::new(seated),
            rejected_as_removed: AtomicBool::new(false),
            votes_lost: votes_lost.into(),
            superseded: Mutex::default(),
            left: AtomicBool::new(false),
            suspended: Mutex::default(),
            disk,
            handler,
            commands,
            proposal_lock: tokio::sync::Mutex::new(()),
            write_queue: wishes,
            release_lock: tokio::sync::RwLock::new(()),
            postponed_releases: Mutex::default(),
            changes: broadcast::Sender::new(CHANGES_CAPACITY),
            members_changed: watch::Sender::new(0),
            credentials_changed: watch::Sender::new(0),
            counters,
            wire,
            intent,
            stop: CancellationToken::new(),
            initial_sync_done: watch::Sender::new(false),
            initial_sync_deadline: wallclock::monotonic() + INITIAL_SYNC_TIMEOUT,
            core: Mutex::new(core),
            clock: Mutex::default(),
            roster: Mutex::new(roster),
            events,
            health: Mutex::new(Health::new(TICK)),
            clocks: Mutex::default(),
            counts: Mutex::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.own
    }

    /// This node's current certificate.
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

    /// The error of the last renewal attempt, if it failed.
    pub(crate) fn renewal_error(&self) -> Option<String> {
        lock(&self.renewal_error).clone()
    }

    pub(crate) fn set_renewal_error(&self, why: Option<String>) {
        *lock(&self.renewal_error) = why;
    }

    pub(crate) fn core(&self) -> MutexGuard<'_, Replicator> {
        lock(&self.core)
    }

    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        lock(&self.roster)
    }

    pub(crate) fn health(&self) -> MutexGuard<'_, Health> {
        lock(&self.health)
    }

    /// The measurements of the peers' clocks.
    pub(crate) fn clocks(&self) -> MutexGuard<'_, SkewEstimator> {
        lock(&self.clocks)
    }

    /// Whether the members' liveness is reliable enough to act on.
    pub(crate) fn may_act_on_liveness(&self) -> bool {
        self.health().doubt(wallclock::monotonic()).is_none()
    }

    pub(crate) fn events(&self) -> MutexGuard<'_, Events> {
        lock(&self.events)
    }

    /// The CAs whose keys this node holds, trusted or not.
    pub(crate) fn authorities(&self) -> Vec<StoredAuthority> {
        lock(&self.authorities).clone()
    }

    /// Adds a CA, replacing any with the same certificate.
    pub(crate) fn add_authority(&self, kept: StoredAuthority) {
        let mut held = lock(&self.authorities);
        held.retain(|other| other.authority.certificate() != kept.authority.certificate());
        held.push(kept);
    }

    /// Retains only the CAs that match the predicate.
    pub(crate) fn retain_authorities(&self, keep: impl Fn(&Authority) -> bool) {
        lock(&self.authorities).retain(|kept| keep(&kept.authority));
    }

    /// The anchor list version of the last completed claim ledger handover.
    pub(crate) fn handover_version(&self) -> Option<u64> {
        *lock(&self.handover_version)
    }

    pub(crate) fn set_handover_version(&self, since: u64) {
        *lock(&self.handover_version) = Some(since);
    }

    /// Unblocks local writes, once state has been compared with a peer and lost facts have been republished.
    pub(crate) fn finish_initial_sync(&self) {
        self.initial_sync_done
            .send_if_modified(|settled| !std::mem::replace(settled, true));
    }

    pub(crate) fn is_initial_sync_done(&self) -> bool {
        *self.initial_sync_done.borrow()
    }

    /// Waits until local writes may proceed after startup. A node without peers does not wait.
    pub(crate) async fn wait_for_initial_sync(&self) {
        if self.roster().others().is_empty() {
            return;
        }
        let mut settled = self.initial_sync_done.subscribe();
        tokio::select! {
            _ended = settled.wait_for(|settled| *settled) => {}
            () = tokio::time::sleep_until(self.initial_sync_deadline.into()) => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// A timestamp later than any that this node has issued or observed.
    pub(crate) fn stamp(&self) -> Stamp {
        lock(&self.clock).tick(wallclock::since_epoch())
    }

    /// Advances the hybrid logical clock with a remote timestamp.
    pub(crate) fn observe(&self, stamp: Stamp) {
        lock(&self.clock).observe(stamp, wallclock::since_epoch(), STAMP_BOUND);
    }

    /// Raises an alarm event, and logs it unless it is a repeat.
    pub(crate) fn raise_alarm(&self, name: &str, message: String) {
        if self.events().record(name, message.clone(), wallclock::monotonic()) {
            tracing::warn!(alarm = name, "{message}");
        }
    }

    /// Whether this node was removed from the cluster.
    pub(crate) fn is_removed(&self) -> bool {
        let is_notified = self.rejected_as_removed.load(Ordering::Relaxed) || self.left.load(Ordering::Relaxed);
        is_notified || self.roster().is_removed()
    }

    /// A member's report that the cluster was recovered without this node.
    pub(crate) fn superseded(&self) -> Option<RecoveryNotice> {
        lock(&self.superseded).clone()
    }

    pub(crate) fn set_superseded(&self, notice: Option<RecoveryNotice>) {
        *lock(&self.superseded) = notice;
    }

    pub(crate) fn has_lost_votes(&self) -> bool {
        self.votes_lost.load(Ordering::SeqCst)
    }

    /// Fails if this node must not vote, even though its configuration may list it as an anchor.
    pub(crate) fn check_may_vote(&self) -> Result<(), String> {
        if self.has_lost_votes() {
            return Err("this anchor's store was damaged, and it has yet to copy the votes of the others".to_owned());
        }
        self.superseded().map_or(Ok(()), |notice| Err(notice.to_string()))
    }

    /// Records that this node's leave request succeeded.
    pub(crate) fn mark_left(&self) {
        self.left.store(true, Ordering::Relaxed);
    }

    pub(crate) fn invalidated(&self) -> MutexGuard<'_, InvalidatedQueue> {
        lock(&self.invalidated)
    }

    /// Whether object writes are suspended because this node is being removed, which could invalidate them.
    pub(crate) fn is_suspended(&self) -> bool {
        let asked = *lock(&self.suspended);
        // If two anchors remove each other, the survivor resumes writing.
        asked.is_some_and(|(by, until)| wallclock::monotonic() < until && self.roster().config().anchor(by).is_some())
    }

    /// Suspends object writes for [`SUSPEND_MAX`] at an anchor's request. `None` resumes them.
    pub(crate) fn set_suspended(&self, by: Option<NodeId>) {
        *lock(&self.suspended) = by.map(|by| (by, wallclock::monotonic() + SUSPEND_MAX));
    }

    /// Records whether the anchors reject this node as removed.
    pub(crate) fn set_rejected_as_removed(&self, is_out: bool) {
        self.rejected_as_removed.store(is_out, Ordering::Relaxed);
    }

    /// Adds to a replication counter.
    pub(crate) fn count(&self, name: &'static str, n: u64) {
        *lock(&self.counts).entry(name).or_default() += n;
    }

    /// All counters.
    pub(crate) fn all_counters(&self) -> Vec<(&'static str, u64)> {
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
        f.debug_struct("State").field("own", &self.id()).finish_non_exhaustive()
    }
}

/// Locks a mutex, ignoring poisoning. Only a bug can panic under these locks, and the data stays consistent even then.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
