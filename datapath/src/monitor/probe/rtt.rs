//! The smoothed round-trip time and the probe timeout (RFC 6298).

use std::time::Duration;

/// The timeout before the first answer.
const INITIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum timeout: one round, because answers are read once per round.
const TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// The maximum timeout: the time span that the kernel's answer slots cover, minus one round.
const TIMEOUT_MAX: Duration = Duration::from_millis(1500);

/// A round-trip time estimator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Rtt {
    smoothed: Option<Duration>,
    variation: Duration,
}

impl Rtt {
    /// Adds a measurement (RFC 6298 sections 2.2 and 2.3).
    pub(crate) fn sample(&mut self, rtt: Duration) {
        match self.smoothed {
            None => (self.smoothed, self.variation) = (Some(rtt), rtt / 2),
            Some(smoothed) => {
                self.variation = (self.variation * 3 + smoothed.abs_diff(rtt)) / 4;
                self.smoothed = Some((smoothed * 7 + rtt) / 8);
            }
        }
    }

    /// `None` before the first answer.
    pub(crate) fn smoothed(self) -> Option<Duration> {
        self.smoothed
    }

    /// The time after which an unanswered probe counts as lost, unless its answer still arrives.
    pub(crate) fn timeout(self) -> Duration {
        self.smoothed.map_or(INITIAL_TIMEOUT, |smoothed| {
            (smoothed + 4 * self.variation).clamp(TIMEOUT_MIN, TIMEOUT_MAX)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn estimate_follows_rfc_6298() {
        let mut rtt = Rtt::default();
        assert_eq!((rtt.smoothed(), rtt.timeout()), (None, ms(1000)));
        rtt.sample(ms(160));
        assert_eq!((rtt.smoothed(), rtt.timeout()), (Some(ms(160)), ms(480)));
        rtt.sample(ms(80));
        // Variation 3/4 × 80 + 1/4 × 80, smoothed 7/8 × 160 + 1/8 × 80.
        assert_eq!((rtt.smoothed(), rtt.timeout()), (Some(ms(150)), ms(150 + 4 * 80)));
    }

    #[test]
    fn timeout_is_clamped() {
        for (sample, wait) in [
            (Duration::ZERO, TIMEOUT_MIN),
            (Duration::from_micros(80), TIMEOUT_MIN),
            (ms(4290), TIMEOUT_MAX),
        ] {
            let mut rtt = Rtt::default();
            (0..100).for_each(|_| rtt.sample(sample));
            assert_eq!(rtt.timeout(), wait);
        }
    }
}
