//! Failover between etcd servers, with backoff and rate-limited logging. Does no I/O.

use std::time::{Duration, Instant};

use rand::Rng;

const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A session that lasts this long resets the backoff.
const STABLE_SESSION: Duration = Duration::from_secs(60);
/// Minimum interval between two warnings in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The state of this node's attempts to connect to etcd.
#[derive(Debug)]
pub(super) struct Attempts {
    /// The last error of each server.
    errors: Vec<String>,
    next: usize,
    /// Consecutive failures.
    failures: usize,
    /// The start of the current session, if there is one.
    connected_since: Option<Instant>,
    logged: Option<Instant>,
}

/// What to do after a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Retry {
    /// The delay before trying the next server.
    pub(super) wait: Duration,
    /// Whether to log a warning.
    pub(super) log: bool,
}

impl Attempts {
    /// Starts at a random server, to spread the nodes over all of them.
    pub(super) fn new(servers: usize, rng: &mut impl Rng) -> Self {
        Self {
            errors: vec![String::new(); servers],
            next: rng.random_range(0..servers.max(1)),
            failures: 0,
            connected_since: None,
            logged: None,
        }
    }

    /// The index of the server to use.
    pub(super) fn server(&self) -> usize {
        self.next
    }

    /// Records that a session is established.
    pub(super) fn connected(&mut self, now: Instant) {
        self.connected_since = Some(now);
    }

    /// Records that a connection attempt or a session failed, and moves on to the next server.
    pub(super) fn failed(&mut self, why: String, now: Instant, rng: &mut impl Rng) -> Retry {
        let settled = |since| now.saturating_duration_since(since) >= STABLE_SESSION;
        if self.connected_since.take().is_some_and(settled) {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        if let Some(server) = self.errors.get_mut(self.next) {
            *server = why;
        }
        let servers = self.errors.len().max(1);
        self.next = (self.next + 1) % servers;
        let rounds = (self.failures - 1) / servers;
        let ceiling = BACKOFF_MIN.saturating_mul(1 << rounds.min(10)).min(BACKOFF_MAX);
        let due = |at| now.saturating_duration_since(at) >= LOG_INTERVAL;
        let log = self.problem().is_some() && self.logged.is_none_or(due);
        if log {
            self.logged = Some(now);
        }
        Retry {
            wait: ceiling / 2 + (ceiling / 2).mul_f64(rng.random()),
            log,
        }
    }

    /// The errors of all servers, if each has been tried and none works.
    pub(super) fn problem(&self) -> Option<String> {
        (self.connected_since.is_none() && self.failures >= self.errors.len()).then(|| self.errors.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn begin(servers: usize) -> (Attempts, Instant, StdRng) {
        let mut rng = StdRng::seed_from_u64(1);
        (Attempts::new(servers, &mut rng), Instant::now(), rng)
    }

    #[test]
    fn problem_is_reported_only_after_all_servers_fail() {
        let (mut attempts, now, mut rng) = begin(3);
        let mut asked = vec![attempts.server()];
        for n in 1..=3 {
            assert_eq!(attempts.problem(), None);
            let why = format!("gone {}", attempts.server());
            let failed = attempts.failed(why, now, &mut rng);
            assert!(failed.wait <= BACKOFF_MIN && failed.log == (n == 3));
            asked.push(attempts.server());
        }
        assert_eq!(attempts.problem().as_deref(), Some("gone 0; gone 1; gone 2"));
        assert_eq!(asked[0], asked[3]);
        asked.pop();
        asked.sort_unstable();
        assert_eq!(asked, [0, 1, 2]);
        attempts.connected(now);
        assert_eq!(attempts.problem(), None);
    }

    #[test]
    fn backoff_grows_and_logging_is_rate_limited() {
        let (mut attempts, mut now, mut rng) = begin(1);
        let mut lines = 0;
        // Sessions that end at once do not reset the backoff.
        for n in 0..30 {
            let failed = attempts.failed("gone".to_owned(), now, &mut rng);
            lines += usize::from(failed.log);
            assert!(failed.wait <= BACKOFF_MAX && (n < 10 || failed.wait >= BACKOFF_MAX / 2));
            now += failed.wait;
            attempts.connected(now);
        }
        assert_eq!(lines, 1);
        let failed = attempts.failed("gone".to_owned(), now + STABLE_SESSION, &mut rng);
        assert!(failed.wait <= BACKOFF_MIN, "a stable session resets the backoff");
        assert!(attempts.failed("gone".to_owned(), now + LOG_INTERVAL, &mut rng).log);
    }
}
