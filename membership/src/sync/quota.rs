//! Per-node rate limits, so that no member can exhaust the memory, disk or CPU of the others.
//!
//! Records are charged to their signer, never to a relay, and only if they change the replica. Excess records are
//! neither merged nor forwarded; they are pulled later, so they are delayed but not lost. The storage and sibling
//! limits are part of the merge, so that all nodes keep the same records (`replica/limits.rs`, `replica/siblings.rs`).
//! This module counts and reports their violations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::bootstrap::max_head;
use super::{Effect, ReplicationAlarm, Replicator};
use crate::id::{NodeId, Scope};
use crate::record::Intent;
use crate::record::signed::Signed;
use crate::replica::Change;
use crate::wire::{HeadSummary, Message};

/// Records per second that one origin may push.
pub const PUSHES_PER_SECOND: u32 = 10_000;
/// Bytes per second that one origin may push.
pub const PUSHED_BYTES_PER_SECOND: u32 = 8 * 1024 * 1024;
/// Burst size for pushes, in seconds at the full rate.
const PUSH_BURST: u32 = 10;
/// Records per second that are accepted from one origin by pull.
pub const PULLS_PER_SECOND: u32 = 20_000;
/// Bytes per second that are accepted from one origin by pull.
pub const PULLED_BYTES_PER_SECOND: u32 = 16 * 1024 * 1024;
/// Burst size for pulls, in seconds at the full rate. It covers a writer's whole storage quota, which an empty node
/// must fetch.
const PULL_BURST: u32 = 60;

/// Burst size for responses to one peer, in bytes; twice the replica's size if that is larger. This is enough for an
/// empty node.
const RESPONSE_BURST_BYTES: u32 = 128 * 1024 * 1024;
/// Sustained response bytes per second for one peer. A response costs far more than a request.
const RESPONSE_BYTES_PER_SECOND: u32 = 1024 * 1024;

/// Alarm text for an exceeded storage limit on facts.
const TOO_MANY_FACTS: &str = "it has too many facts; those in the last scopes are dropped";
/// Alarm text for an exceeded storage limit on objects.
const TOO_MANY_OBJECTS: &str = "it has written too many objects; the oldest are dropped";

/// How long pulls pause after exceeding the rate limit. Objects are paused per scope, and facts per origin.
const PULL_BACKOFF: Duration = Duration::from_secs(10);

/// How records were delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Delivery {
    Pushed,
    Pulled,
}

/// A token bucket for one origin, initially full.
#[derive(Debug, Clone, Copy)]
struct TokenBucket {
    records: f64,
    bytes: f64,
    at: Duration,
}

impl TokenBucket {
    fn full(way: Delivery, now: Duration) -> Self {
        let (records, bytes, burst) = way.rates();
        Self {
            records: records * burst,
            bytes: bytes * burst,
            at: now,
        }
    }

    /// Refills the bucket, then takes the tokens if there are enough.
    fn try_consume(&mut self, way: Delivery, records: usize, size: usize, now: Duration) -> bool {
        let (rate, bytes, burst) = way.rates();
        let since = now.saturating_sub(self.at).as_secs_f64();
        self.at = now;
        self.records = (self.records + rate * since).min(rate * burst);
        self.bytes = (self.bytes + bytes * since).min(bytes * burst);
        let (records, size) = (as_f64(records), as_f64(size));
        let enough = self.records >= records && self.bytes >= size;
        if enough {
            self.records -= records;
            self.bytes -= size;
        }
        enough
    }
}

/// Counts fit easily in a `u32`: a frame has at most about a megabyte, and a response a few.
fn as_f64(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::INFINITY, f64::from)
}

impl Delivery {
    /// Records per second, bytes per second, and the burst size in seconds.
    fn rates(self) -> (f64, f64, f64) {
        let (records, bytes, burst) = match self {
            Self::Pushed => (PUSHES_PER_SECOND, PUSHED_BYTES_PER_SECOND, PUSH_BURST),
            Self::Pulled => (PULLS_PER_SECOND, PULLED_BYTES_PER_SECOND, PULL_BURST),
        };
        (f64::from(records), f64::from(bytes), f64::from(burst))
    }
}

/// A leaky bucket of response bytes per peer: its level and the time of its last update.
#[derive(Debug, Default)]
pub(super) struct ResponseLimiter(BTreeMap<NodeId, (f64, Duration)>);

impl ResponseLimiter {
    /// Drains a peer's bucket up to `now` and returns its level.
    fn level(&mut self, peer: NodeId, now: Duration) -> f64 {
        let (due, at) = self.0.entry(peer).or_insert((0.0, now));
        *due -= f64::from(RESPONSE_BYTES_PER_SECOND) * now.saturating_sub(*at).as_secs_f64();
        (*due, *at) = (due.max(0.0), now);
        *due
    }

    fn add(&mut self, peer: NodeId, bytes: usize) {
        self.0.entry(peer).and_modify(|(due, _)| *due += as_f64(bytes));
    }
}

/// The token buckets of all origins, separately for pushes and pulls.
#[derive(Debug, Default)]
pub(super) struct WriteLimiter(BTreeMap<(NodeId, bool), TokenBucket>);

impl WriteLimiter {
    fn try_consume(&mut self, origin: NodeId, way: Delivery, records: usize, bytes: usize, now: Duration) -> bool {
        let bucket = self.0.entry((origin, way == Delivery::Pulled));
        bucket
            .or_insert_with(|| TokenBucket::full(way, now))
            .try_consume(way, records, bytes, now)
    }
}

/// The records and bytes that a change adds.
fn size(change: &Change) -> (usize, usize) {
    match change {
        Change::Facts(change) => (change.put.len(), change.put.iter().map(|fact| fact.raw().len()).sum()),
        Change::Intents(change) => (
            change.put.len(),
            change.put.iter().map(|version| version.raw().len()).sum(),
        ),
        Change::Forgotten(..) => (0, 0),
    }
}

impl Replicator {
    /// Charges a change to its origin's rate limit. Raises an alarm and returns false if it is exceeded.
    pub(super) fn is_within_quota(&mut self, origin: NodeId, change: &Change, way: Delivery, now: Duration) -> bool {
        let (records, bytes) = size(change);
        let paid = self.write_limiter.try_consume(origin, way, records, bytes, now);
        if !paid {
            if way == Delivery::Pulled {
                self.pause_pulls(change, origin, now + PULL_BACKOFF);
            }
            self.report_over_quota(origin, "it exceeds the write rate limit", now);
        }
        paid
    }

    /// Whether a peer is within its response rate limit. Raises an alarm if not.
    pub(super) fn may_respond(&mut self, peer: NodeId, now: Duration) -> bool {
        let due = self.response_limiter.level(peer, now);
        let may = due < f64::from(RESPONSE_BURST_BYTES) || due < 2.0 * as_f64(self.replica.bytes());
        if !may {
            self.effects.push(Effect::Count("questions_over_quota", 1));
            self.effects
                .push(Effect::Alarm(ReplicationAlarm::AsksTooMuch { from: peer }));
        }
        may
    }

    /// Sends a response message and charges it to the peer.
    pub(super) fn reply(&mut self, to: NodeId, message: &Message) {
        if let Some(bytes) = self.send(to, message) {
            self.response_limiter.add(to, bytes);
        }
    }

    /// Whether an origin's facts in this scope are excluded because scopes that sort earlier fill its quota. Raises an
    /// alarm if so.
    pub(super) fn excludes_facts(&mut self, origin: NodeId, scope: &Scope, now: Duration) -> bool {
        let is_out = origin != self.me && self.replica.is_over_fact_quota(origin, scope);
        if is_out {
            self.report_over_quota(origin, TOO_MANY_FACTS, now);
        }
        is_out
    }

    /// Whether a version is excluded because newer ones fill its writer's quota. Raises an alarm if so.
    pub(super) fn excludes_version(&mut self, version: &Signed<Intent>, now: Duration) -> bool {
        let writer = version.value().dot.writer;
        let is_out = writer != self.me && self.replica.is_over_version_quota(version);
        if is_out {
            self.report_over_quota(writer, TOO_MANY_OBJECTS, now);
        }
        is_out
    }

    /// Evicts and reports the records of these nodes that exceed their quota. This node's own are limited when written.
    pub(super) fn trim(&mut self, nodes: impl IntoIterator<Item = NodeId>, now: Duration) {
        for node in nodes.into_iter().filter(|node| *node != self.me).collect::<Vec<_>>() {
            for change in self.replica.enforce_quota(node) {
                let why = match &change {
                    Change::Intents(_) => TOO_MANY_OBJECTS,
                    Change::Facts(_) | Change::Forgotten(..) => TOO_MANY_FACTS,
                };
                self.changed.insert(change.scope().clone());
                self.effects.push(Effect::Persist(change));
                self.report_over_quota(node, why, now);
            }
        }
    }

    /// Reports writers that exceed the sibling limit. All nodes drop the same versions, so nothing needs to be pulled
    /// later.
    pub(super) fn report_sibling_overflow(&mut self, writers: BTreeSet<NodeId>, now: Duration) {
        for writer in writers {
            let why = "it has written too many concurrent versions of one object";
            self.report_over_quota(writer, why, now);
        }
    }

    fn report_over_quota(&mut self, origin: NodeId, why: &'static str, now: Duration) {
        self.effects.push(Effect::Count("batches_over_quota", 1));
        self.effects
            .push(Effect::Alarm(ReplicationAlarm::OverQuota { origin, why }));
        self.notify_rejected(origin, why, now);
    }

    fn pause_pulls(&mut self, change: &Change, origin: NodeId, until: Duration) {
        match change {
            Change::Facts(_) | Change::Forgotten(..) => drop(self.paused_origins.insert(origin, until)),
            Change::Intents(change) => drop(self.paused_scopes.insert(change.scope.clone(), until)),
        }
    }

    /// Whether a scope may be pulled, that is, it is not paused by the rate limit.
    pub(super) fn may_pull(&self, scope: &Scope, now: Duration) -> bool {
        self.paused_scopes.get(scope).is_none_or(|until| *until <= now)
    }

    /// Pull entries that claim the highest possible sequence number for each origin that is paused or over quota, so
    /// that the peer returns none of its facts.
    pub(super) fn suppressed_heads(&mut self, scope: &Scope, now: Duration) -> Vec<HeadSummary> {
        self.paused_origins.retain(|_, until| *until > now);
        let mut origins: BTreeSet<NodeId> = self.replica.nodes_over_fact_quota(scope).collect();
        origins.remove(&self.me);
        origins.extend(self.paused_origins.keys());
        origins.into_iter().map(max_head).collect()
    }
}
