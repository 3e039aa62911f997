//! Per-node rate limits, so that no member can exhaust the memory, disk or CPU of the others.
//!
//! Records are charged to their signer, never to a relay, and only if they change the replica. Excess records are
//! neither merged nor forwarded; they are pulled later, so they are delayed but not lost. The storage and sibling
//! limits are part of the merge, so that all nodes keep the same records (`replica/limits.rs`, `replica/siblings.rs`).
//! This module counts and reports their violations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::bootstrap::everything_of;
use super::{Effect, Sync, Trouble};
use crate::id::{NodeId, Scope};
use crate::record::Intent;
use crate::record::signed::Signed;
use crate::replica::Change;
use crate::wire::{Have, Message};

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
const ANSWER_BURST: u32 = 128 * 1024 * 1024;
/// Sustained response bytes per second for one peer. A response costs far more than a request.
const ANSWERS_PER_SECOND: u32 = 1024 * 1024;

/// Alarm text for an exceeded storage limit on facts.
const TOO_MANY_FACTS: &str = "it has too many facts; those in the last scopes are dropped";
/// Alarm text for an exceeded storage limit on objects.
const TOO_MANY_OBJECTS: &str = "it has written too many objects; the oldest are dropped";

/// How long pulls pause after exceeding the rate limit. Objects are paused per scope, and facts per origin.
const SATED: Duration = Duration::from_secs(10);

/// How records were delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Pushed,
    Pulled,
}

/// A token bucket for one origin, initially full.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    records: f64,
    bytes: f64,
    at: Duration,
}

impl Bucket {
    fn full(way: Way, now: Duration) -> Self {
        let (records, bytes, burst) = way.rates();
        Self {
            records: records * burst,
            bytes: bytes * burst,
            at: now,
        }
    }

    /// Refills the bucket, then takes the tokens if there are enough.
    fn pay(&mut self, way: Way, records: usize, size: usize, now: Duration) -> bool {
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

impl Way {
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
pub(super) struct Answers(BTreeMap<NodeId, (f64, Duration)>);

impl Answers {
    /// Drains a peer's bucket up to `now` and returns its level.
    fn due(&mut self, peer: NodeId, now: Duration) -> f64 {
        let (due, at) = self.0.entry(peer).or_insert((0.0, now));
        *due -= f64::from(ANSWERS_PER_SECOND) * now.saturating_sub(*at).as_secs_f64();
        (*due, *at) = (due.max(0.0), now);
        *due
    }

    fn add(&mut self, peer: NodeId, bytes: usize) {
        self.0.entry(peer).and_modify(|(due, _)| *due += as_f64(bytes));
    }
}

/// The token buckets of all origins, separately for pushes and pulls.
#[derive(Debug, Default)]
pub(super) struct Credits(BTreeMap<(NodeId, bool), Bucket>);

impl Credits {
    fn pay(&mut self, origin: NodeId, way: Way, records: usize, bytes: usize, now: Duration) -> bool {
        let bucket = self.0.entry((origin, way == Way::Pulled));
        bucket
            .or_insert_with(|| Bucket::full(way, now))
            .pay(way, records, bytes, now)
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

impl Sync {
    /// Charges a change to its origin's rate limit. Raises an alarm and returns false if it is exceeded.
    pub(super) fn is_within_quota(&mut self, origin: NodeId, change: &Change, way: Way, now: Duration) -> bool {
        let (records, bytes) = size(change);
        let paid = self.credits.pay(origin, way, records, bytes, now);
        if !paid {
            if way == Way::Pulled {
                self.sate(change, origin, now + SATED);
            }
            self.name_over_quota(origin, "it exceeds the write rate limit", now);
        }
        paid
    }

    /// Whether a peer is within its response rate limit. Raises an alarm if not.
    pub(super) fn may_ask(&mut self, peer: NodeId, now: Duration) -> bool {
        let due = self.answers.due(peer, now);
        let may = due < f64::from(ANSWER_BURST) || due < 2.0 * as_f64(self.replica.bytes());
        if !may {
            self.effects.push(Effect::Count("questions_over_quota", 1));
            self.effects.push(Effect::Alarm(Trouble::AsksTooMuch { from: peer }));
        }
        may
    }

    /// Sends a response message and charges it to the peer.
    pub(super) fn reply(&mut self, to: NodeId, message: &Message) {
        if let Some(bytes) = self.send(to, message) {
            self.answers.add(to, bytes);
        }
    }

    /// Whether an origin's facts in this scope are excluded because scopes that sort earlier fill its quota. Raises an
    /// alarm if so.
    pub(super) fn leaves_out(&mut self, origin: NodeId, scope: &Scope, now: Duration) -> bool {
        let is_out = origin != self.me && self.replica.has_no_room_for_facts(origin, scope);
        if is_out {
            self.name_over_quota(origin, TOO_MANY_FACTS, now);
        }
        is_out
    }

    /// Whether a version is excluded because newer ones fill its writer's quota. Raises an alarm if so.
    pub(super) fn crowds_out(&mut self, version: &Signed<Intent>, now: Duration) -> bool {
        let writer = version.value().dot.writer;
        let is_out = writer != self.me && self.replica.is_crowded_out(version);
        if is_out {
            self.name_over_quota(writer, TOO_MANY_OBJECTS, now);
        }
        is_out
    }

    /// Evicts and reports the records of these nodes that exceed their quota. This node's own are limited when written.
    pub(super) fn trim(&mut self, nodes: impl IntoIterator<Item = NodeId>, now: Duration) {
        for node in nodes.into_iter().filter(|node| *node != self.me).collect::<Vec<_>>() {
            for change in self.replica.trim(node) {
                let why = match &change {
                    Change::Intents(_) => TOO_MANY_OBJECTS,
                    Change::Facts(_) | Change::Forgotten(..) => TOO_MANY_FACTS,
                };
                self.changed.insert(change.scope().clone());
                self.effects.push(Effect::Persist(change));
                self.name_over_quota(node, why, now);
            }
        }
    }

    /// Reports writers that exceed the sibling limit. All nodes drop the same versions, so nothing needs to be pulled
    /// later.
    pub(super) fn name_crowded(&mut self, writers: BTreeSet<NodeId>, now: Duration) {
        for writer in writers {
            let why = "it has written too many concurrent versions of one object";
            self.name_over_quota(writer, why, now);
        }
    }

    fn name_over_quota(&mut self, origin: NodeId, why: &'static str, now: Duration) {
        self.effects.push(Effect::Count("batches_over_quota", 1));
        self.effects.push(Effect::Alarm(Trouble::OverQuota { origin, why }));
        self.tell_not_taken(origin, why, now);
    }

    fn sate(&mut self, change: &Change, origin: NodeId, until: Duration) {
        match change {
            Change::Facts(_) | Change::Forgotten(..) => drop(self.muted.insert(origin, until)),
            Change::Intents(change) => drop(self.sated.insert(change.scope.clone(), until)),
        }
    }

    /// Whether a scope may be pulled, that is, it is not paused by the rate limit.
    pub(super) fn is_hungry(&self, scope: &Scope, now: Duration) -> bool {
        self.sated.get(scope).is_none_or(|until| *until <= now)
    }

    /// Pull entries that claim the highest possible sequence number for each origin that is paused or over quota, so
    /// that the peer returns none of its facts.
    pub(super) fn unwanted(&mut self, scope: &Scope, now: Duration) -> Vec<Have> {
        self.muted.retain(|_, until| *until > now);
        let mut origins: BTreeSet<NodeId> = self.replica.without_room_in(scope).collect();
        origins.remove(&self.me);
        origins.extend(self.muted.keys());
        origins.into_iter().map(everything_of).collect()
    }
}
