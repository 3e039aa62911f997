//! Anti-entropy repair: compares the hash of the whole replica, then the per-scope root hashes, then pulls each
//! differing scope, `System` first.
//!
//! Each peer has at most one pull outstanding. A lost frame causes a timeout, never an incorrect merge. A scope that
//! several peers offer is pulled from one of them, or from all in parallel if it is large (see `bootstrap`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rand::seq::IteratorRandom;
use rand::{Rng, RngCore};

use super::bootstrap::{self, ParallelPull, PullSummary, Window};
use super::{Effect, RESPONSE_BYTES_MAX, Replicator, response};
use crate::id::{NodeId, Scope};
use crate::record::Digest;
use crate::replica::writer::SET_BYTES_MAX;
use crate::wire::{Item, Message, Part, Pull};

/// Minimum interval between repairs. Jitter can double it.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the next part of a response.
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a whole response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before a scope that is being pulled is also requested from another peer.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of `Detail` round trips per pull, after which a partial response is accepted.
const DETAILS_MAX: u8 = 4;
/// Maximum number of scopes queued per peer. A later repair finds the rest.
const QUEUE_MAX: usize = 10_000;
/// Limit on the buffered bytes of incomplete responses from all peers. Above it, no new pulls start.
const BUFFERED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The repair state of a connected peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// When the peer connected.
    pub(super) connected_at: Duration,
    pending: Option<PendingPull>,
    queue: VecDeque<QueuedPull>,
    /// The scopes in the queue.
    queued: BTreeSet<Scope>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct QueuedPull {
    scope: Scope,
    bidirectional: bool,
    /// The root hash that the peer announced. The pull is skipped if the local hash matches by then.
    announced_root: Option<Digest>,
}

/// An outstanding pull.
#[derive(Debug)]
struct PendingPull {
    id: u64,
    pull: QueuedPull,
    /// The requested buckets, if this is part of a parallel pull.
    window: Option<Window>,
    /// The origins whose full fact sets were requested.
    full_sets: BTreeSet<NodeId>,
    partial: bool,
    details: u8,
    since: Duration,
    deadline: Duration,
    next_part: u32,
    bytes: usize,
    items: Vec<Item>,
}

/// Options for a pull.
#[derive(Debug, Default)]
struct PullOptions {
    /// The buckets whose objects to list.
    buckets: Option<BTreeSet<u8>>,
    details: u8,
    window: Option<Window>,
}

/// Whether to pull a queued scope from a peer.
enum PullDecision {
    /// No: the scope is already up to date.
    Skip,
    /// Not yet: it is being pulled from another peer.
    Wait,
    /// Yes, optionally only a window of buckets.
    Start(Option<Window>),
}

impl Peer {
    fn up(now: Duration) -> Self {
        Self {
            connected_at: now,
            ..Self::default()
        }
    }

    fn is_idle(&self) -> bool {
        self.pending.is_none() && self.queue.is_empty()
    }
}

impl Replicator {
    pub(super) fn peer_up(&mut self, peer: NodeId, now: Duration) {
        self.peers.insert(peer, Peer::up(now));
        self.requeue_windows(peer);
        self.return_discarded(peer);
        self.send_hello(peer);
    }

    pub(super) fn peer_down(&mut self, peer: NodeId, now: Duration) {
        self.peers.remove(&peer);
        self.versions.forget(peer);
        self.forget_differences(peer);
        self.requeue_windows(peer);
        self.start_queued_pulls(now);
    }

    /// Abandons the outstanding and queued pulls from a peer.
    fn abandon_pulls(&mut self, peer: NodeId) {
        if let Some(known) = self.peers.get_mut(&peer) {
            *known = Peer::up(known.connected_at);
        }
        self.requeue_windows(peer);
    }

    fn requeue_windows(&mut self, peer: NodeId) {
        self.parallel_pulls.values_mut().for_each(|fill| fill.requeue(peer));
    }

    fn send_hello(&mut self, peer: NodeId) {
        let root = self.root_of_roots();
        self.send(peer, &Message::Hello { root });
    }

    /// Cached, because it takes a hash per scope.
    fn root_of_roots(&mut self) -> Digest {
        let changes = self.replica.change_count();
        self.root_cache.take_if(|(at, _)| *at != changes);
        let compute = || (changes, self.replica.root_of_roots());
        self.root_cache.get_or_insert_with(compute).1
    }

    pub(super) fn tick(&mut self, now: Duration, rng: &mut dyn RngCore) {
        let late = |peer: &Peer| peer.pending.as_ref().is_some_and(|asked| asked.deadline <= now);
        let late: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(_, peer)| late(peer))
            .map(|(&id, _)| id)
            .collect();
        for peer in late {
            self.abandon_pulls(peer);
            self.effects.push(Effect::Count("pulls_timed_out", 1));
        }
        self.start_queued_pulls(now);
        if now < self.next_repair {
            return;
        }
        self.next_repair = now + REPAIR_INTERVAL.mul_f64(rng.random_range(1.0..2.0));
        self.drop_returned_facts();
        let idle = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.pending.is_none())
            .map(|(&id, _)| id);
        if let Some(peer) = idle.choose(rng) {
            self.return_discarded(peer);
            self.send_hello(peer);
        }
    }

    pub(super) fn on_hello(&mut self, from: NodeId, root: Digest, now: Duration) {
        if root == self.root_of_roots() {
            self.initial_sync_done = true;
            self.on_roots_equal(from, None);
        } else if self.may_respond(from, now) {
            for roots in response::roots(&self.replica) {
                self.reply(from, &roots);
            }
        }
    }

    pub(super) fn on_roots(&mut self, from: NodeId, roots: Vec<(Scope, Digest)>, now: Duration) {
        for (scope, root) in roots {
            if self.replica.root(&scope) == root {
                self.on_roots_equal(from, Some(&scope));
            } else if self.may_pull(&scope, now) {
                let told = Some(root);
                self.enqueue(
                    from,
                    QueuedPull {
                        scope,
                        bidirectional: true,
                        announced_root: told,
                    },
                );
            }
        }
        self.start_next_pull(from, now);
        self.check_initial_sync(from);
    }

    /// Marks the initial comparison as done if no pull from this peer is outstanding or queued.
    fn check_initial_sync(&mut self, peer: NodeId) {
        self.initial_sync_done |= self.peers.get(&peer).is_some_and(Peer::is_idle);
    }

    /// Queues a pull of a scope from a peer. With `back`, the peer pulls in return if it lacks anything.
    pub(super) fn schedule_pull(&mut self, from: NodeId, scope: Scope, back: bool, now: Duration) {
        let told = None;
        self.enqueue(
            from,
            QueuedPull {
                scope,
                bidirectional: back,
                announced_root: told,
            },
        );
        self.start_next_pull(from, now);
    }

    fn enqueue(&mut self, from: NodeId, want: QueuedPull) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        if peer.queue.len() < QUEUE_MAX && peer.queued.insert(want.scope.clone()) {
            peer.queue.push_back(want);
        }
    }

    /// Starts queued pulls on idle peers, which may have been waiting for another peer's pull.
    fn start_queued_pulls(&mut self, now: Duration) {
        let waiting = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.pending.is_none() && !peer.queue.is_empty());
        let waiting: Vec<NodeId> = waiting.map(|(&id, _)| id).collect();
        for peer in waiting {
            self.start_next_pull(peer, now);
            self.check_initial_sync(peer);
        }
    }

    fn start_next_pull(&mut self, from: NodeId, now: Duration) {
        if self.buffered_bytes() > BUFFERED_BYTES_MAX {
            return;
        }
        // Use each scope's most recent pull for hedging: the peers asked earlier are already known to be slow.
        let mut busy: BTreeMap<Scope, Duration> = BTreeMap::new();
        for asked in self.peers.values().filter_map(|peer| peer.pending.as_ref()) {
            let since = busy.entry(asked.pull.scope.clone()).or_default();
            *since = (*since).max(asked.since);
        }
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.pending.is_none()) else {
            return;
        };
        let mut queue = std::mem::take(&mut peer.queue);
        let (mut waiting, mut found) = (VecDeque::new(), None);
        while let Some(want) = queue.pop_front() {
            let others = busy.get(&want.scope).is_some_and(|since| now < *since + HEDGE_DELAY);
            match self.decide_pull(from, &want, others) {
                PullDecision::Skip => self.unqueue(from, &want.scope),
                PullDecision::Wait => {
                    let first = want.scope == Scope::System;
                    waiting.push_back(want);
                    if first {
                        break;
                    }
                }
                PullDecision::Start(window) => {
                    if window.is_some() {
                        waiting.push_front(want.clone());
                    } else {
                        self.unqueue(from, &want.scope);
                    }
                    found = Some((want, window));
                    break;
                }
            }
        }
        waiting.into_iter().rev().for_each(|want| queue.push_front(want));
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.queue = queue;
        }
        if let Some((want, window)) = found {
            let how = PullOptions {
                window,
                ..PullOptions::default()
            };
            self.send_pull(from, want, how, now);
        }
    }

    /// Buffered bytes of incomplete responses.
    pub(super) fn buffered_bytes(&self) -> usize {
        let asked = self.peers.values().filter_map(|peer| peer.pending.as_ref());
        asked.map(|asked| asked.bytes).sum()
    }

    fn unqueue(&mut self, from: NodeId, scope: &Scope) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.queued.remove(scope);
        }
    }

    fn decide_pull(&mut self, from: NodeId, want: &QueuedPull, others: bool) -> PullDecision {
        if want
            .announced_root
            .is_some_and(|announced_root| announced_root == self.replica.root(&want.scope))
        {
            return PullDecision::Skip;
        }
        if let Some(fill) = self.parallel_pulls.get_mut(&want.scope) {
            if let Some(window) = fill.next(from) {
                return PullDecision::Start(Some(window));
            }
            self.parallel_pulls.remove(&want.scope);
        }
        if others {
            PullDecision::Wait
        } else {
            PullDecision::Start(None)
        }
    }

    fn send_pull(&mut self, from: NodeId, want: QueuedPull, how: PullOptions, now: Duration) {
        let PullOptions {
            buckets,
            details,
            window,
        } = how;
        let QueuedPull {
            scope,
            bidirectional: back,
            ..
        } = want.clone();
        self.prepare_shadow(&scope, from);
        let unwanted = self.suppressed_heads(&scope, now);
        let held = self.replica_for_pull(&scope, from);
        // The peer's own head shows whether its disk was restored too.
        let is_source = |origin: NodeId| origin == from && self.has_shadow(&scope, from);
        let whole = |origin: NodeId| is_source(origin) || self.full_set_wanted.contains(&(scope.clone(), origin));
        let mut vector = response::heads(&self.replica, &scope, whole);
        let asked_whole = self.full_set_wanted.iter().filter(|(of, _)| *of == scope);
        let asked_whole = asked_whole.map(|(_, origin)| *origin).collect();
        vector.retain(|have| unwanted.iter().all(|other| other.origin != have.origin));
        let (claims, cut) = match &window {
            Some(window) => (
                bootstrap::window_summary(held, &scope, window, vector, &self.replica),
                true,
            ),
            None => {
                let (listed, cut) = response::lists(held, &scope, buckets.as_ref());
                let sums = response::sums(held, &scope);
                (PullSummary { vector, sums, listed }, cut)
            }
        };
        let PullSummary {
            mut vector,
            sums,
            listed,
        } = claims;
        vector.extend(unwanted);
        let partial = cut || details >= DETAILS_MAX;
        self.next_id += 1;
        let id = self.next_id;
        let pull = Pull {
            id,
            scope,
            vector,
            sums,
            listed,
            partial,
            back: back && window.is_none(),
        };
        self.send(from, &Message::Pull(pull));
        let asked = PendingPull {
            id,
            pull: want,
            window,
            full_sets: asked_whole,
            partial,
            details,
            since: now,
            deadline: now + PART_TIMEOUT,
            next_part: 0,
            bytes: 0,
            items: Vec::new(),
        };
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.pending = Some(asked);
        }
    }

    pub(super) fn on_pull(&mut self, from: NodeId, pull: &Pull, now: Duration) {
        if !self.may_respond(from, now) {
            return;
        }
        let unlisted = response::unlisted(&self.replica, pull);
        if unlisted.is_empty() || pull.partial {
            let objects = self.serves_objects(&pull.scope);
            let (items, more) = response::items(&self.replica, pull, objects);
            for part in response::parts(pull.id, items, more) {
                self.reply(from, &part);
            }
        } else {
            let listed = pull.listed.iter().map(|listed| listed.bucket);
            let buckets: BTreeSet<u8> = unlisted.into_iter().chain(listed).collect();
            let buckets = buckets.into_iter().collect();
            self.reply(from, &Message::Detail { id: pull.id, buckets });
        }
        let differs =
            response::lacks_facts(&self.replica, pull) || !response::differing(&self.replica, pull).is_empty();
        if pull.back && differs {
            self.schedule_pull(from, pull.scope.clone(), false, now);
        }
    }

    pub(super) fn on_detail(&mut self, from: NodeId, id: u64, buckets: &[u8], now: Duration) {
        let asked = self
            .peers
            .get_mut(&from)
            .and_then(|peer| peer.pending.take_if(|asked| asked.id == id && asked.window.is_none()));
        if let Some(PendingPull {
            pull: want, details, ..
        }) = asked
        {
            let how = PullOptions {
                buckets: Some(buckets.iter().copied().collect()),
                details: details.saturating_add(1),
                window: None,
            };
            self.send_pull(from, want, how, now);
        }
    }

    pub(super) fn on_part(&mut self, from: NodeId, part: Part, now: Duration) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let Some(asked) = peer
            .pending
            .as_mut()
            .filter(|asked| asked.id == part.id && asked.next_part == part.index)
        else {
            return;
        };
        asked.next_part += 1;
        asked.deadline = (now + PART_TIMEOUT).min(asked.since + RESPONSE_TIMEOUT);
        asked.bytes += part.items.iter().map(Item::len).sum::<usize>();
        if asked.bytes > RESPONSE_BYTES_MAX + SET_BYTES_MAX {
            self.abandon_pulls(from);
            return self.bad_frame(from, "an answer is too large".to_owned());
        }
        asked.items.extend(part.items);
        if part.last
            && let Some(asked) = peer.pending.take()
        {
            self.on_response(from, asked, part.more, now);
            self.start_queued_pulls(now);
        }
    }

    fn on_response(&mut self, from: NodeId, asked: PendingPull, more: bool, now: Duration) {
        let PendingPull {
            pull: want,
            window,
            full_sets: whole,
            partial,
            bytes,
            items,
            ..
        } = asked;
        let taken = self.merge_response(from, &want.scope, items, &whole, now);
        if let Some(window) = window {
            if let Some(fill) = self.parallel_pulls.get_mut(&want.scope) {
                fill.done(from, &window, more && taken.changed, bytes);
            }
        } else if taken.pull_again || (taken.changed && (more || partial)) {
            self.start_parallel_pull(&want.scope, more);
            self.enqueue(
                from,
                QueuedPull {
                    announced_root: None,
                    ..want
                },
            );
        } else if !more && !partial {
            if let Some(announced_root) = want.announced_root.filter(|_| !taken.changed) {
                self.track_divergence(&want.scope, from, announced_root, now);
            }
            self.on_pull_complete(&want.scope, from, now);
        }
        self.start_next_pull(from, now);
        self.check_initial_sync(from);
    }

    /// Starts a parallel pull if a response was truncated and other peers also offer the scope.
    fn start_parallel_pull(&mut self, scope: &Scope, more: bool) {
        let others = self.peers.values().any(|peer| peer.queued.contains(scope));
        if more && others && !self.needs_resync(scope) && !self.parallel_pulls.contains_key(scope) {
            self.parallel_pulls.insert(scope.clone(), ParallelPull::default());
        }
    }
}
