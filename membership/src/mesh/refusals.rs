//! Tracks refused connections: counts each one, rate-limits the log lines, and keeps the latest for operators.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::counter::{Counter, Counters};

/// Minimum time between log lines for the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long a refusal stays visible to operators.
const RETENTION: Duration = Duration::from_secs(600);

#[derive(Debug)]
struct LastRefusal {
    at: Instant,
    logged: Instant,
    unlogged: u64,
    message: String,
}

/// The refusals of one endpoint.
#[derive(Debug)]
pub(crate) struct Refusals {
    counters: Arc<Counters>,
    last: Mutex<BTreeMap<&'static str, LastRefusal>>,
}

impl Refusals {
    pub(crate) fn new(counters: Arc<Counters>) -> Self {
        Self {
            counters,
            last: Mutex::default(),
        }
    }

    /// Counts a refusal, and logs it subject to the rate limit.
    pub(crate) fn record(&self, reason: Counter, from: SocketAddr, words: &str, now: Instant) {
        self.counters.add(reason);
        if let Some(unlogged) = self.remember(reason, from, words, now) {
            tracing::warn!(reason = reason.name(), %from, unlogged, "connection refused: {words}");
        }
    }

    /// Stores the refusal. If it should be logged, returns the number of log lines suppressed since the last one.
    fn remember(&self, reason: Counter, from: SocketAddr, words: &str, now: Instant) -> Option<u64> {
        let mut all = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let words = format!("{from}: {words}");
        let Some(last) = all.get_mut(reason.name()) else {
            all.insert(
                reason.name(),
                LastRefusal {
                    at: now,
                    logged: now,
                    unlogged: 0,
                    message: words,
                },
            );
            return Some(0);
        };
        (last.at, last.message) = (now, words);
        if now.duration_since(last.logged) < LOG_INTERVAL {
            last.unlogged += 1;
            return None;
        }
        last.logged = now;
        Some(std::mem::take(&mut last.unlogged))
    }

    /// The latest recent refusal for each reason, as (reason, message, age).
    pub(crate) fn recent(&self, now: Instant) -> Vec<(&'static str, String, Duration)> {
        let all = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let aged = all
            .iter()
            .map(|(reason, last)| (*reason, last.message.clone(), now.duration_since(last.at)));
        aged.filter(|(_, _, age)| *age < RETENTION).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn refusals_are_counted_rate_limited_and_expired() {
        let (start, from) = (Instant::now(), SocketAddr::from(([192, 0, 2, 1], 1)));
        let counters = Arc::new(Counters::default());
        let refusals = Refusals::new(counters.clone());
        let reason = Counter::RefusedNoCertificate;
        assert_eq!(refusals.remember(reason, from, "first", start), Some(0));
        for _ in 0..3 {
            assert_eq!(
                refusals.remember(reason, from, "next", start + Duration::from_secs(1)),
                None
            );
        }
        assert_eq!(refusals.remember(reason, from, "last", start + LOG_INTERVAL), Some(3));
        refusals.record(reason, from, "last", start + LOG_INTERVAL);
        assert_eq!(counters.value(reason), 1);
        assert_eq!(
            refusals.recent(start + RETENTION),
            [(reason.name(), "192.0.2.1:1: last".to_owned(), RETENTION - LOG_INTERVAL)]
        );
        assert_eq!(refusals.recent(start + RETENTION + LOG_INTERVAL), []);
    }
}
