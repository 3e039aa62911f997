//! The sans-I/O replication state machine, which owns the replica. `handle(event, now, rng)` returns effects that the
//! I/O layer executes in order. `ALGORITHM.md` describes the protocol and its guarantees.

mod bootstrap;
mod gc;
mod negotiation;
pub(crate) mod push;
mod quota;
mod receive;
mod recovery;
mod repair;
mod response;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
pub use quota::{PULLED_BYTES_PER_SECOND, PULLS_PER_SECOND, PUSHED_BYTES_PER_SECOND, PUSHES_PER_SECOND};
use rand::RngCore;

use self::bootstrap::ParallelPull;
pub use self::gc::Tombstones;
use self::gc::{Divergence, Shadow};
use self::negotiation::WireNegotiation;
use self::quota::{Delivery, ResponseLimiter, WriteLimiter};
use self::recovery::LostFacts;
use self::repair::Peer;
pub use crate::compat::sync::*;
use crate::consensus::config_change::{ClusterConfig, Removal};
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch};
use crate::record::keyring::{Certify, certified_key};
use crate::record::signed::{Raw, Signed};
use crate::record::{Body, Digest, Intent};
use crate::replica::{Change, Removed, Replaced, Replica};
pub use crate::replica::{FACT_BYTES_MAX, FACTS_MAX, SIBLINGS_MAX, VERSION_BYTES_MAX, VERSIONS_MAX};
pub use crate::wire::FRAME_MAX;
use crate::wire::{self, Message};

/// Maximum record bytes per pull response. A single fact set or object that is larger is sent alone.
const RESPONSE_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Maximum interval at which the I/O layer sends [`Event::Tick`].
pub const TICK: Duration = Duration::from_millis(250);

/// An input to the replication state machine.
#[derive(Debug, Clone)]
pub enum Event {
    /// A peer connected.
    PeerUp(NodeId),
    /// A peer disconnected.
    PeerDown(NodeId),
    /// A frame arrived from a peer.
    Frame(NodeId, Bytes),
    /// The same, after the signatures of these object versions in it were found valid.
    VerifiedFrame(NodeId, Bytes, BTreeSet<Digest>),
    /// A local batch was synced to disk.
    LocalBatch(Batch),
    /// An external store holds these object versions.
    Stored(Scope, Vec<Raw>),
    /// The periodic timer fired.
    Tick,
}

/// An action for the I/O layer. Effects must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a frame of at most [`FRAME_MAX`] bytes to a peer. It may be dropped if the connection is slow or closed.
    /// The queue should have room for one event's frames to one peer, up to 4 MiB, or large responses never arrive
    /// complete.
    Send {
        /// The destination.
        to: NodeId,
        /// The encoded message.
        frame: Bytes,
    },
    /// Commit remote records that are already merged and visible, in this order and with `Durable::Later`. A local
    /// batch must be committed after the changes merged before it.
    Persist(Change),
    /// Notify the readers of this scope.
    ScopeChanged(Scope),
    /// Republish facts of this node that peers have but its own store lacks: pass them to `writer::reclaim`, commit the
    /// result, and feed it back as [`Event::LocalBatch`].
    Reclaim(FactBatch),
    /// Publish this confirmation as a fact under `replica::gc::key()`, committed after the changes merged before it.
    /// Peers need it to collect tombstones.
    Confirm(Scope, Body),
    /// Raise an alarm.
    Alarm(ReplicationAlarm),
    /// Record a received version that is invalid because it is beyond its removed writer's cutoff.
    Void(Signed<Intent>),
    /// Add to a named counter.
    Count(&'static str, u64),
}

/// A problem detected by replication.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplicationAlarm {
    /// A node signed different records with the same sequence number, so its disk was copied or restored.
    #[error("node {origin} published conflicting records in scope {scope}: its store was copied or restored")]
    Forked {
        /// The node that published the facts.
        origin: NodeId,
        /// The affected scope.
        scope: Scope,
    },
    /// A node exceeds a storage or rate limit.
    #[error(
        "node {origin} is over its quota: {why}; its excess writes are rejected; check that node, or move its workloads and remove it"
    )]
    OverQuota {
        /// The node that signed the records.
        origin: NodeId,
        /// The limit that it exceeds.
        why: &'static str,
    },
    /// A peer rejects this node's writes.
    #[error("node {by} rejects this node's writes: {why}")]
    NotTaken {
        /// The rejecting peer.
        by: NodeId,
        /// The peer's reason, truncated and sanitized.
        why: String,
    },
    /// A peer relays fewer facts than their origin signed.
    #[error(
        "node {from} withholds records of node {origin} in scope {scope}: the local copy is stale until another peer \
         relays them; check {from}, or move its workloads and remove it"
    )]
    Withheld {
        /// The peer that sent the incomplete response.
        from: NodeId,
        /// The node that published the facts.
        origin: NodeId,
        /// The affected scope.
        scope: Scope,
    },
    /// A peer exceeds the rate limit for pull responses.
    #[error(
        "node {from} sends excessive sync requests and is rate-limited; check that node, or move its workloads and remove it"
    )]
    AsksTooMuch {
        /// The requesting peer.
        from: NodeId,
    },
    /// A peer sent an invalid frame.
    #[error("node {from} sent a frame that was refused: {reason}")]
    BadFrame {
        /// The sender; not necessarily the author.
        from: NodeId,
        /// What is wrong.
        reason: String,
    },
}

impl ReplicationAlarm {
    /// The stable alarm name.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Forked { .. } => "origin-forked",
            Self::OverQuota { .. } => "origin-over-quota",
            Self::NotTaken { .. } => "records-not-taken",
            Self::Withheld { .. } => "facts-withheld",
            Self::AsksTooMuch { .. } => "asks-too-much",
            Self::BadFrame { .. } => "bad-frame",
        }
    }
}

/// The replication state machine of one node.
pub struct Replicator {
    me: NodeId,
    replica: Replica,
    certify: Box<dyn Certify + Send + std::marker::Sync>,
    peers: BTreeMap<NodeId, Peer>,
    versions: WireNegotiation,
    /// Origins whose facts had a gap. The next pull requests their full fact sets.
    full_set_wanted: BTreeSet<(Scope, NodeId)>,
    /// Whether a complete comparison with a peer has finished since startup.
    initial_sync_done: bool,
    /// The replica's root of roots, with the change count at which it was computed.
    root_cache: Option<(u64, Digest)>,
    next_repair: Duration,
    next_scan: Duration,
    /// For each scope with tombstones, the scans since one was last collected.
    fruitless_scans: BTreeMap<Scope, u32>,
    /// Whether other members are known to exist.
    expects_peers: bool,
    /// Scopes that may need a new confirmation.
    unconfirmed: BTreeSet<Scope>,
    /// Scopes in which this node's confirmation is invalid because its disk was restored.
    restored_scopes: BTreeSet<Scope>,
    /// Per scope, the epoch of the last facts of this node that peers had but it lacked.
    reclaimed: BTreeMap<Scope, u64>,
    shadows: BTreeMap<Scope, Shadow>,
    divergences: BTreeMap<Scope, Divergence>,
    /// Scopes being pulled from several peers in parallel.
    parallel_pulls: BTreeMap<Scope, ParallelPull>,
    write_limiter: WriteLimiter,
    response_limiter: ResponseLimiter,
    /// Until when pulls are paused after exceeding the rate limit: per scope for objects (`paused_scopes`), per origin
    /// for facts (`paused_origins`).
    paused_scopes: BTreeMap<Scope, Duration>,
    paused_origins: BTreeMap<NodeId, Duration>,
    lost_facts: LostFacts,
    next_id: u64,
    /// Invalidated versions that were already received.
    invalidated_seen: BTreeSet<Digest>,
    /// The versions in the current frame whose signatures need no check.
    verified: BTreeSet<Digest>,
    changed: BTreeSet<Scope>,
    effects: Vec<Effect>,
}

impl fmt::Debug for Replicator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sync")
            .field("me", &self.me)
            .field("peers", &self.peers.keys())
            .finish_non_exhaustive()
    }
}

impl Replicator {
    /// Starts from a loaded replica. Fills the keyring from its node records and with `own`, this node's public key.
    #[must_use]
    pub fn new(own: &[u8; 32], mut replica: Replica, certify: Box<dyn Certify + Send + std::marker::Sync>) -> Self {
        replica.add_key(own);
        let keys: Vec<_> = replica
            .facts(&Scope::System)
            .filter_map(|fact| certified_key(fact, certify.as_ref()))
            .collect();
        for key in keys {
            replica.add_key(&key);
        }
        let mut sync = Self {
            me: NodeId::of_key(own),
            replica,
            certify,
            peers: BTreeMap::new(),
            versions: WireNegotiation::default(),
            full_set_wanted: BTreeSet::new(),
            initial_sync_done: false,
            root_cache: None,
            next_repair: Duration::ZERO,
            next_scan: Duration::ZERO,
            fruitless_scans: BTreeMap::new(),
            expects_peers: false,
            unconfirmed: BTreeSet::new(),
            restored_scopes: BTreeSet::new(),
            reclaimed: BTreeMap::new(),
            shadows: BTreeMap::new(),
            divergences: BTreeMap::new(),
            parallel_pulls: BTreeMap::new(),
            write_limiter: WriteLimiter::default(),
            response_limiter: ResponseLimiter::default(),
            paused_scopes: BTreeMap::new(),
            paused_origins: BTreeMap::new(),
            lost_facts: LostFacts::default(),
            next_id: 0,
            invalidated_seen: BTreeSet::new(),
            verified: BTreeSet::new(),
            changed: BTreeSet::new(),
            effects: Vec::new(),
        };
        sync.restore_floors();
        // A crash may have restored records that were evicted for exceeding a quota.
        let writers = sync.replica.writers();
        sync.trim(writers, Duration::ZERO);
        sync
    }

    /// This node's replica.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Overrides the per-node storage limits.
    #[cfg(test)]
    pub(crate) fn set_limits(&mut self, limits: crate::replica::Limits) {
        self.replica = std::mem::take(&mut self.replica).with_limits(limits);
    }

    /// Whether this node has compared state with a peer since startup, and pulled what it lacked.
    #[must_use]
    pub fn is_initial_sync_done(&self) -> bool {
        self.initial_sync_done
    }

    /// Applies a node's removal; see [`Replica::remove`]. The result must be persisted before the next event. `now` is
    /// as for [`Self::handle`].
    pub fn remove(&mut self, removal: &Removal, past: &[Replaced], now: Duration) -> Removed {
        self.full_set_wanted.retain(|(_, origin)| *origin != removal.node);
        self.lost_facts.forget(removal.node);
        self.forget_differences(removal.node);
        let removed = self.replica.remove(removal, past);
        let back = removed.changes.iter().flat_map(Change::writers);
        self.trim(back.collect::<BTreeSet<_>>(), now);
        removed
    }

    /// See [`Replica::follow_readmissions`].
    pub(crate) fn follow_readmissions(&mut self, config: &ClusterConfig) {
        self.replica.follow_readmissions(config);
    }

    /// Handles one event. `now` is monotonic time since an arbitrary start.
    pub fn handle(&mut self, event: Event, now: Duration, rng: &mut dyn RngCore) -> Vec<Effect> {
        match event {
            Event::PeerUp(peer) => self.peer_up(peer, now),
            Event::PeerDown(peer) => self.peer_down(peer, now),
            Event::Frame(from, frame) => self.on_frame(from, frame, now, rng),
            Event::VerifiedFrame(from, frame, verified) => {
                self.verified = verified;
                self.on_frame(from, frame, now, rng);
                self.verified.clear();
            }
            Event::LocalBatch(batch) => self.on_local_batch(&batch, rng),
            Event::Stored(scope, versions) => {
                self.receive_intents(self.me, &scope, versions, (Delivery::Pulled, now));
            }
            Event::Tick => {
                self.tick(now, rng);
                self.scan_tombstones(now, rng);
            }
        }
        let changed = std::mem::take(&mut self.changed);
        self.effects.extend(changed.into_iter().map(Effect::ScopeChanged));
        std::mem::take(&mut self.effects)
    }

    fn on_frame(&mut self, from: NodeId, frame: Bytes, now: Duration, rng: &mut dyn RngCore) {
        if !self.peers.contains_key(&from) {
            return self.effects.push(Effect::Count("frames_from_strangers", 1));
        }
        match wire::decode_as(&frame, self.versions.own) {
            Ok(Message::Hello { root }) => self.on_hello(from, root, now),
            Ok(Message::Roots(roots)) => self.on_roots(from, roots, now),
            Ok(Message::Pull(pull)) => self.on_pull(from, &pull, now),
            Ok(Message::Detail { id, buckets }) => self.on_detail(from, id, &buckets, now),
            Ok(Message::Part(part)) => self.on_part(from, part, now),
            Ok(Message::Push(batch)) => self.on_push(from, batch, &frame, now, rng),
            Ok(Message::NotTaken { why }) => self.on_rejected(from, &why),
            Err(error) => self.bad_frame(from, error.to_string()),
        }
    }

    fn bad_frame(&mut self, from: NodeId, reason: String) {
        self.effects.push(Effect::Count("bad_frames", 1));
        self.effects
            .push(Effect::Alarm(ReplicationAlarm::BadFrame { from, reason }));
    }

    /// Sends a message. Returns its encoded size, or `None` if it cannot be encoded.
    fn send(&mut self, to: NodeId, message: &Message) -> Option<usize> {
        let Ok(frame) = wire::encode_as(message, self.versions.version_for(to)) else {
            self.effects.push(Effect::Count("frames_not_sent", 1));
            return None;
        };
        let bytes = frame.len();
        self.effects.push(Effect::Send { to, frame });
        Some(bytes)
    }
}

#[cfg(test)]
mod tests;
