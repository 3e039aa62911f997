//! The restart delay of the gossip task. It doubles with each failure, and resets after a long successful run.

use std::time::Duration;

const MIN: Duration = Duration::from_secs(1);
const MAX: Duration = Duration::from_secs(60);

/// The next restart delay.
#[derive(Debug)]
pub(crate) struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(MIN)
    }
}

impl Backoff {
    /// The delay before restarting a task that ran for `ran`.
    pub(crate) fn after(&mut self, ran: Duration) -> Duration {
        if ran > MAX {
            self.0 = MIN;
        }
        let pause = self.0;
        self.0 = (self.0 * 2).min(MAX);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_to_one_minute_and_resets_after_long_run() {
        let mut backoff = Backoff::default();
        let pauses: Vec<_> = (0..8).map(|_| backoff.after(Duration::ZERO).as_secs()).collect();
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(
            backoff.after(MAX),
            MAX,
            "a run no longer than the maximum delay does not reset it"
        );
        assert_eq!(backoff.after(MAX + MIN), MIN);
        assert_eq!(backoff.after(MIN), 2 * MIN);
    }
}
