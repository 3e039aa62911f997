//! The hybrid logical clock (Kulkarni et al., 2014).
//!
//! Timestamps order concurrent versions and are shown to users. They never decide whether a record is accepted.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A clock that is further ahead of the time has followed a wrong time, and starts over.
const LEAD_MAX_MILLIS: u64 = 15_000;

/// A hybrid logical timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// Milliseconds since 1970-01-01 UTC.
    pub millis: u64,
    /// Orders timestamps within one millisecond.
    pub logical: u32,
}

impl Stamp {
    /// Whether it is so far after `now` that one of the two clocks must be wrong.
    #[must_use]
    pub fn is_far_ahead_of(self, now: Self) -> bool {
        self.millis.saturating_sub(now.millis) > LEAD_MAX_MILLIS
    }

    /// The next timestamp, in the same millisecond unless the logical counter overflows.
    #[must_use]
    pub fn next(self) -> Self {
        match self.logical.checked_add(1) {
            Some(logical) => Self { logical, ..self },
            None => Self {
                millis: self.millis.saturating_add(1),
                logical: 0,
            },
        }
    }
}

/// The clock of one node. Callers pass `now`, the time since 1970-01-01 UTC.
#[derive(Debug, Clone, Default)]
pub struct Clock {
    last: Stamp,
}

impl Clock {
    /// Returns a timestamp later than any that this clock has issued or observed, unless the time was set far back.
    pub fn tick(&mut self, now: Duration) -> Stamp {
        let millis = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
        self.last = if millis > self.last.millis || self.last.millis - millis > LEAD_MAX_MILLIS {
            Stamp { millis, logical: 0 }
        } else {
            self.last.next()
        };
        self.last
    }

    /// Advances the clock to another node's timestamp, unless that is more than `bound` ahead of `now`. A peer with a
    /// wrong clock must not drag this one forward.
    pub fn observe(&mut self, seen: Stamp, now: Duration, bound: Duration) {
        let limit = u64::try_from((now + bound).as_millis()).unwrap_or(u64::MAX);
        if seen.millis <= limit {
            self.last = self.last.max(seen);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_are_monotonic() {
        let mut clock = Clock::default();
        let first = clock.tick(Duration::from_millis(10));
        let same = clock.tick(Duration::from_millis(10));
        let back = clock.tick(Duration::from_millis(5));
        assert!(first < same && same < back);
        clock.observe(
            Stamp { millis: 50, logical: 3 },
            Duration::from_millis(11),
            Duration::from_millis(100),
        );
        assert_eq!(clock.tick(Duration::from_millis(12)), Stamp { millis: 50, logical: 4 });
    }

    #[test]
    fn stamps_follow_a_corrected_time() {
        let mut clock = Clock::default();
        clock.tick(Duration::from_secs(3600));
        assert_eq!(clock.tick(Duration::from_secs(1)).millis, 1000);
    }

    #[test]
    fn stamp_far_in_future_is_ignored() {
        let mut clock = Clock::default();
        clock.observe(
            Stamp {
                millis: 9_000,
                logical: 0,
            },
            Duration::from_millis(1),
            Duration::from_millis(5_000),
        );
        assert_eq!(clock.tick(Duration::from_millis(2)), Stamp { millis: 2, logical: 0 });
    }
}
