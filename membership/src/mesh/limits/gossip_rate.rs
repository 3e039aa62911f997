//! Rate-limits each peer's gossip with a token bucket.
//!
//! All peers share one receive queue that drops its oldest messages, so an unlimited peer could displace everyone
//! else's gossip. No I/O: the time is passed in.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// The burst, in messages, covers the backlog of a ten-second stall. The rate is five times that of a two-node cluster
/// of release 0.3.
const BURST: u32 = 256;
const PER_SECOND: u32 = 64;
/// The number of buckets at which full ones are pruned. A cluster has fewer peers.
const PEERS_MAX: usize = 4_000;

/// One peer's token bucket.
#[derive(Debug, Clone, Copy)]
struct TokenBucket {
    tokens: u32,
    /// The time up to which tokens have been added.
    refilled_at: Instant,
}

impl TokenBucket {
    fn refill(&mut self, now: Instant) {
        let each = Duration::from_secs(1) / PER_SECOND;
        let gained = now.saturating_duration_since(self.refilled_at).as_nanos() / each.as_nanos();
        let gained = u32::try_from(gained).unwrap_or(u32::MAX);
        if self.tokens.saturating_add(gained) >= BURST {
            *self = Self {
                tokens: BURST,
                refilled_at: now,
            };
        } else {
            self.tokens += gained;
            self.refilled_at += each * gained;
        }
    }
}

/// The token buckets of all peers.
#[derive(Debug, Default)]
pub(crate) struct GossipRateLimiter(BTreeMap<NodeId, TokenBucket>);

impl GossipRateLimiter {
    /// Takes a token for one message from `peer`. Returns false if the peer is over its limit.
    pub(crate) fn try_acquire(&mut self, peer: NodeId, now: Instant) -> bool {
        if self.0.len() >= PEERS_MAX {
            self.prune_full(now);
        }
        let meter = self.0.entry(peer).or_insert(TokenBucket {
            tokens: BURST,
            refilled_at: now,
        });
        meter.refill(now);
        let takes = meter.tokens > 0;
        meter.tokens = meter.tokens.saturating_sub(1);
        takes
    }

    /// Removes full buckets, which are equivalent to new ones.
    fn prune_full(&mut self, now: Instant) {
        self.0.retain(|_, meter| {
            meter.refill(now);
            meter.tokens < BURST
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u32) -> NodeId {
        let mut key = [0; 32];
        key[..4].copy_from_slice(&n.to_le_bytes());
        NodeId::of_key(&key)
    }

    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn flood_is_cut_off_at_burst_without_affecting_other_peers() {
        let (mut meters, now) = (GossipRateLimiter::default(), start());
        let taken = (0..10_000).filter(|_| meters.try_acquire(node(1), now)).count();
        assert_eq!(taken, BURST as usize);
        assert!(meters.try_acquire(node(2), now));
    }

    #[test]
    fn sustained_rate_is_always_accepted() {
        let (mut meters, mut now) = (GossipRateLimiter::default(), start());
        let taken = (0..10_000).filter(|_| meters.try_acquire(node(1), now)).count();
        assert_eq!(taken, BURST as usize);
        let step = Duration::from_secs(1) / PER_SECOND;
        for n in 0..10_000 {
            now += step;
            assert!(meters.try_acquire(node(1), now), "{n}");
        }
        let late = now + Duration::from_secs(3_600);
        let taken = (0..10_000).filter(|_| meters.try_acquire(node(1), late)).count();
        assert_eq!(taken, BURST as usize, "tokens are capped at the burst size");
    }

    #[test]
    fn idle_peers_are_pruned() {
        let (mut meters, now) = (GossipRateLimiter::default(), start());
        for n in 0..10_000 {
            meters.try_acquire(node(n), now + Duration::from_millis(n.into()));
        }
        assert!(meters.0.len() <= PEERS_MAX);
    }
}
