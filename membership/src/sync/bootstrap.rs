//! Fetches a large scope from several peers in parallel.
//!
//! The buckets are handed out in windows, and a peer that finishes gets the next one. Once all are assigned, idle peers
//! repeat the oldest outstanding requests. An ordinary pull at the end fetches the remainder.
//!
//! A windowed pull needs no message type of its own. For each bucket outside the window, it sends a dummy hash without
//! an object list, and claims the highest possible sequence number for the facts. The peer then returns nothing from
//! those buckets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::response;
use crate::id::{NodeId, Scope};
use crate::record::Digest;
use crate::replica::Replica;
use crate::wire::{BucketListing, HeadSummary, ShortDigest, short_digest};

/// Initial window size in buckets. It then adapts to the response size.
const INITIAL_WINDOW: usize = 8;
/// Maximum window size, so that every peer gets some buckets.
const WINDOW_MAX: usize = 32;

/// Buckets that are pulled together.
pub(super) type Window = BTreeSet<u8>;

/// Progress of the parallel pull of one scope.
#[derive(Debug)]
pub(super) struct ParallelPull {
    remaining: VecDeque<u8>,
    /// The current window size in buckets.
    width: usize,
    /// Outstanding requests, oldest first.
    in_flight: Vec<(NodeId, Window)>,
}

impl Default for ParallelPull {
    fn default() -> Self {
        Self {
            remaining: (0..=u8::MAX).collect(),
            width: INITIAL_WINDOW,
            in_flight: Vec::new(),
        }
    }
}

impl ParallelPull {
    /// The next window to request from this peer; `None` when the transfer is complete.
    pub(super) fn next(&mut self, peer: NodeId) -> Option<Window> {
        let count = self.width.min(self.remaining.len());
        let mut window: Window = self.remaining.drain(..count).collect();
        if window.is_empty() {
            window = self.in_flight.first().map(|(_, window)| window.clone())?;
            // Rotate, so that idle peers do not all repeat the same slow request.
            let slow = self.in_flight.remove(0);
            self.in_flight.push(slow);
        }
        self.in_flight.push((peer, window.clone()));
        Some(window)
    }

    /// Records a peer's response for a window and adapts the window size. A truncated window is requeued.
    pub(super) fn done(&mut self, peer: NodeId, window: &Window, more: bool, bytes: usize) {
        self.in_flight
            .retain(|(asked, of)| *asked != peer && (more || of != window));
        if more {
            self.width = (self.width / 2).max(1);
            self.remaining.extend(window);
        } else if bytes < super::RESPONSE_BYTES_MAX / 2 {
            self.width = (self.width * 2).min(WINDOW_MAX);
        }
    }

    /// Requeues the windows of an unresponsive peer, unless another peer is fetching them too.
    pub(super) fn requeue(&mut self, peer: NodeId) {
        let (lost, out) = std::mem::take(&mut self.in_flight)
            .into_iter()
            .partition(|(asked, _)| *asked == peer);
        self.in_flight = out;
        let lost: Vec<(NodeId, Window)> = lost;
        for (_, window) in lost {
            if !self.in_flight.iter().any(|(_, other)| *other == window) {
                self.remaining.extend(window);
            }
        }
    }
}

/// The bucket of an origin's facts.
fn bucket_of(origin: NodeId) -> u8 {
    Digest::of(&[origin.as_str().as_bytes()]).0[0]
}

/// The summary of local state that a pull sends.
pub(super) struct PullSummary {
    pub(super) vector: Vec<HeadSummary>,
    pub(super) sums: Vec<(u8, ShortDigest)>,
    pub(super) listed: Vec<BucketListing>,
}

/// Builds the summary for a windowed pull: the real state inside the window, and placeholders that suppress records
/// outside it.
pub(super) fn window_summary(
    held: &Replica,
    scope: &Scope,
    window: &Window,
    vector: Vec<HeadSummary>,
    known: &Replica,
) -> PullSummary {
    let (listed, _) = response::lists(held, scope, Some(window));
    let there: BTreeMap<u8, ShortDigest> = response::sums(held, scope).into_iter().collect();
    let nothing_like_it = short_digest(&Digest::of(&[b"not asked for"]));
    let sum = |bucket: u8| {
        let claimed = if window.contains(&bucket) {
            there.get(&bucket).copied()
        } else {
            Some(nothing_like_it)
        };
        Some((bucket, claimed?))
    };
    let mut vector: Vec<_> = vector
        .into_iter()
        .filter(|have| window.contains(&bucket_of(have.origin)))
        .collect();
    let elsewhere = known
        .keyring()
        .nodes()
        .filter(|node| !window.contains(&bucket_of(*node)));
    vector.extend(elsewhere.map(max_head));
    PullSummary {
        vector,
        sums: (0..=u8::MAX).filter_map(sum).collect(),
        listed,
    }
}

/// A head that ranks above any real one, so that the peer sends none of this origin's facts.
pub(super) fn max_head(origin: NodeId) -> HeadSummary {
    HeadSummary {
        origin,
        epoch: u64::MAX,
        seq: u64::MAX,
        head: Digest([u8::MAX; 32]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::signed::Signer;
    use crate::sim::fixture::Host;

    #[test]
    fn silent_peers_buckets_are_requested_from_another() {
        let [a, b] = [Host::new(1).id(), Host::new(2).id()];
        let mut fill = ParallelPull::default();
        let first = fill.next(a).unwrap();
        let mut seen = Window::new();
        // Peer a never responds, so b must fetch every bucket.
        while let Some(window) = fill.next(b) {
            seen.extend(&window);
            fill.done(b, &window, false, 100);
        }
        assert!(seen.len() == 256 && seen.is_superset(&first));
    }

    #[test]
    fn truncated_and_lost_windows_are_requested_again() {
        let [a, b] = [Host::new(1).id(), Host::new(2).id()];
        let mut fill = ParallelPull::default();
        let cut = fill.next(a).unwrap();
        fill.done(a, &cut, true, 1 << 21);
        let lost = fill.next(b).unwrap();
        assert!(lost.len() < cut.len());
        fill.requeue(b);
        let mut seen = Window::new();
        while let Some(window) = fill.next(a) {
            seen.extend(&window);
            fill.done(a, &window, false, 1 << 21);
        }
        assert!(seen.len() == 256);
    }
}
