//! Counts refused TLS clients, and logs them at a limited rate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between log lines for the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a connection is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The client did not use TLS, or its certificate is missing, untrusted or expired.
    Handshake,
    /// The handshake took too long.
    Slow,
    /// The certificate belongs to a node of the cluster, not to a user.
    NotUser,
    /// Too many concurrent handshakes or connections.
    Busy,
}

impl Reason {
    const ALL: [Self; 4] = [Self::Handshake, Self::Slow, Self::NotUser, Self::Busy];

    /// The counter's stable name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Handshake => "api_refused_handshake",
            Self::Slow => "api_refused_slow",
            Self::NotUser => "api_refused_not_user",
            Self::Busy => "api_refused_busy",
        }
    }
}

#[derive(Debug, Default)]
struct Count {
    total: u64,
    logged: u64,
    log_after: Option<Instant>,
}

/// The refusals of one listener.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<Reason, Count>>);

impl Refusals {
    /// Counts a refusal and logs it, subject to the rate limit.
    pub(crate) fn record(&self, reason: Reason, from: SocketAddr, why: &str) {
        if let Some(unlogged) = self.count(reason, Instant::now()) {
            tracing::warn!(reason = reason.name(), %from, unlogged, "refused by the API: {why}");
        }
    }

    /// Counts a refusal. If it should be logged, returns the number suppressed since the last log line.
    fn count(&self, reason: Reason, now: Instant) -> Option<u64> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = all.entry(reason).or_default();
        count.total += 1;
        if count.log_after.is_some_and(|after| now < after) {
            return None;
        }
        let unlogged = count.total - count.logged - 1;
        (count.logged, count.log_after) = (count.total, Some(now + LOG_INTERVAL));
        Some(unlogged)
    }

    /// Every counter with its name.
    #[must_use]
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let value = |reason: Reason| (reason.name(), all.get(&reason).map_or(0, |count| count.total));
        Reason::ALL.into_iter().map(value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refusals_are_counted_and_logging_is_rate_limited() {
        let (refusals, now) = (Refusals::default(), Instant::now());
        let logged: Vec<_> = [0, 1, 2, 10, 11, 20]
            .map(|second| refusals.count(Reason::NotUser, now + Duration::from_secs(second)))
            .to_vec();
        assert_eq!(logged, [Some(0), None, None, Some(2), None, Some(1)]);
        assert!(refusals.counters().contains(&("api_refused_not_user", 6)));
        assert!(refusals.counters().contains(&("api_refused_busy", 0)));
    }
}
