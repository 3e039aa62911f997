//! Decides when a node renews its certificate.
//!
//! No I/O and no clock: the caller polls on each tick, attempts the renewal and reports the result. Times are since
//! 1970-01-01 UTC, as in certificates.
//!
//! ```text
//!  issued                              due, with jitter   alarm        end
//!    ├──────────────────────────────────────┬───────────────┬────────────┤
//!                                      a third is left   a quarter
//! ```

use std::time::Duration;

use rand::Rng;

/// A certificate is renewed when 1/N of its lifetime is left.
const LEFT_AT_RENEWAL: u32 = 3;
/// An alarm is due when 1/N of the lifetime is left and the certificate has not been renewed.
const LEFT_AT_ALARM: u32 = 4;
/// Renewal starts up to 1/N of the lifetime early, so that nodes that joined together do not renew together.
const JITTER: u32 = 30;
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);
/// Caps the backoff at 1/N of the lifetime, so that short-lived certificates are retried more often.
const TRIES_IN_LIFE: u32 = 20;
/// A node is cut off after this many certificate rejections, by either side, since it was last connected to an anchor.
const REFUSALS: u64 = 3;

/// The properties of the node's current certificate that determine its renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// The lifetime that it was issued with.
    pub life: Duration,
    /// Its expiry time.
    pub not_after: Duration,
    /// Whether it was signed by the root that currently issues certificates.
    pub of_issuing_root: bool,
}

impl Held {
    /// The remaining lifetime; zero after expiry.
    #[must_use]
    pub fn left(&self, now: Duration) -> Duration {
        self.not_after.saturating_sub(now)
    }

    /// Whether renewal is overdue.
    #[must_use]
    pub fn is_expiring(&self, now: Duration) -> bool {
        self.left(now) < self.life / LEFT_AT_ALARM
    }

    /// Whether it has expired.
    #[must_use]
    pub fn is_over(&self, now: Duration) -> bool {
        self.left(now) == Duration::ZERO
    }
}

/// Why a certificate is due for renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// About a third of its lifetime or less is left.
    Age,
    /// A different root issues certificates.
    Root,
    /// This node and the anchors reject each other's certificates.
    CutOff,
}

/// A node's connectivity to the anchors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sight {
    /// Whether it is connected to an anchor, or needs none.
    pub connected: bool,
    /// The total number of certificate rejections, by this node or its peers.
    pub refusals: u64,
}

/// Schedules renewal attempts, with jitter and backoff.
#[derive(Debug, Default)]
pub struct Renewal {
    /// The certificate that the schedule was computed for, and its renewal time.
    plan: Option<(Held, Duration)>,
    failures: u32,
    next: Duration,
    /// The rejection count when an anchor was last connected.
    before: u64,
    /// Renewals for [`Why::CutOff`] since an anchor was last connected.
    knocks: u32,
}

impl Renewal {
    /// Returns the reason to attempt a renewal at `now`, if any. After a root change, nodes renew within `spread`.
    pub fn due(
        &mut self,
        held: Held,
        sight: Sight,
        spread: Duration,
        now: Duration,
        rng: &mut impl Rng,
    ) -> Option<Why> {
        if sight.connected {
            (self.before, self.knocks) = (sight.refusals, 0);
        }
        let at = self.planned(held, spread, now, rng);
        // A retry time beyond the maximum backoff means that the clock was set back, so it is ignored.
        if now < self.next && self.next <= now.saturating_add(BACKOFF_MAX) {
            return None;
        }
        if sight.refusals >= self.before.saturating_add(REFUSALS) {
            return Some(Why::CutOff);
        }
        let why = if held.of_issuing_root { Why::Age } else { Why::Root };
        (now >= at).then_some(why)
    }

    fn planned(&mut self, held: Held, spread: Duration, now: Duration, rng: &mut impl Rng) -> Duration {
        if let Some((of, at)) = self.plan
            && of == held
        {
            return at;
        }
        let early = (held.life / JITTER).mul_f64(rng.random());
        let by_age = held.not_after.saturating_sub(held.life / LEFT_AT_RENEWAL + early);
        let at = if held.of_issuing_root {
            by_age
        } else {
            by_age.min(now.saturating_add(spread.mul_f64(rng.random())))
        };
        self.plan = Some((held, at));
        at
    }

    /// Records a successful renewal.
    pub fn renewed(&mut self, why: Why, now: Duration, rng: &mut impl Rng) {
        self.failures = 0;
        self.next = now;
        if why == Why::CutOff {
            // The node may still be cut off, so back off anyway.
            self.next = now.saturating_add(pause(self.knocks, BACKOFF_MAX, rng));
            self.knocks = self.knocks.saturating_add(1);
        }
    }

    /// Records a failed attempt and backs off.
    pub fn failed(&mut self, held: Held, now: Duration, rng: &mut impl Rng) {
        let most = (held.life / TRIES_IN_LIFE).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.next = now.saturating_add(pause(self.failures, most, rng));
        self.failures = self.failures.saturating_add(1);
    }
}

/// Exponential backoff from one second up to `most`, with jitter between 50% and 100%.
fn pause(failures: u32, most: Duration, rng: &mut impl Rng) -> Duration {
    let doubled = BACKOFF_MIN.saturating_mul(1 << failures.min(16)).min(most);
    doubled.mul_f64(0.5 + rng.random::<f64>() / 2.0)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const LIFE: Duration = Duration::from_secs(90 * 86_400);
    const ISSUED: Duration = Duration::from_secs(1_800_000_000);
    const CALM: Sight = Sight {
        connected: true,
        refusals: 0,
    };
    const SPREAD: Duration = Duration::from_secs(30);

    fn held(issued: Duration) -> Held {
        Held {
            life: LIFE,
            not_after: issued + LIFE,
            of_issuing_root: true,
        }
    }

    /// Polls every `step` and returns the first time at which renewal is due.
    fn first(renewal: &mut Renewal, held: Held, from: Duration, step: Duration, rng: &mut StdRng) -> (Duration, Why) {
        let mut now = from;
        loop {
            if let Some(why) = renewal.due(held, CALM, SPREAD, now, rng) {
                return (now, why);
            }
            assert!(now < from + 2 * LIFE, "renewal never became due");
            now += step;
        }
    }

    #[test]
    fn renews_with_jitter_when_third_of_lifetime_is_left() {
        let mut times = Vec::new();
        for seed in 0..1_000 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let (at, why) = first(&mut Renewal::default(), held(ISSUED), ISSUED, DAY / 8, rng);
            assert_eq!(why, Why::Age);
            assert!(
                (ISSUED + 57 * DAY..=ISSUED + 60 * DAY + DAY / 8).contains(&at),
                "{seed}"
            );
            times.push(at);
        }
        times.sort_unstable();
        times.dedup();
        assert!(times.len() > 10, "renewals should be spread out: {}", times.len());
    }

    #[test]
    fn renews_six_times_a_year() {
        let rng = &mut StdRng::seed_from_u64(7);
        let (mut renewal, mut leaf, mut now, mut count) = (Renewal::default(), held(ISSUED), ISSUED, 0);
        while now < ISSUED + 365 * DAY {
            if let Some(why) = renewal.due(leaf, CALM, SPREAD, now, rng) {
                assert!(!leaf.is_expiring(now) && !leaf.is_over(now));
                leaf = held(now);
                renewal.renewed(why, now, rng);
                count += 1;
            }
            now += DAY / 24;
        }
        assert_eq!(count, 6);
    }

    #[test]
    fn failures_back_off_to_ten_minutes_and_keep_retrying() {
        let rng = &mut StdRng::seed_from_u64(1);
        let (mut renewal, leaf) = (Renewal::default(), held(ISSUED));
        let (mut now, mut tries) = (ISSUED + 60 * DAY, Vec::new());
        while now < ISSUED + 61 * DAY {
            if renewal.due(leaf, CALM, SPREAD, now, rng).is_some() {
                tries.push(now);
                renewal.failed(leaf, now, rng);
            }
            now += Duration::from_millis(500);
        }
        let pauses: Vec<Duration> = tries.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(pauses[0] <= Duration::from_millis(1_500), "{:?}", pauses[0]);
        let longest = pauses.iter().max().copied();
        assert!(longest <= Some(BACKOFF_MAX + DAY / 86_400), "{longest:?}");
        assert!(tries.len() < 24 * 12 + 20, "{}", tries.len());
        // Retries continue after expiry.
        now = leaf.not_after + DAY;
        assert!(leaf.is_over(now));
        assert_eq!(renewal.due(leaf, CALM, SPREAD, now, rng), Some(Why::Age));
    }

    #[test]
    fn root_change_triggers_renewal_within_spread() {
        for seed in 0..200 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let (mut renewal, leaf) = (Renewal::default(), held(ISSUED));
            assert_eq!(renewal.due(leaf, CALM, SPREAD, ISSUED, rng), None);
            let old = Held {
                of_issuing_root: false,
                ..leaf
            };
            let (at, why) = first(&mut renewal, old, ISSUED + DAY, Duration::from_millis(100), rng);
            assert_eq!(why, Why::Root);
            assert!(at <= ISSUED + DAY + SPREAD + Duration::from_millis(100), "{seed}");
        }
    }

    #[test]
    fn cut_off_node_backs_off_until_reconnected() {
        let rng = &mut StdRng::seed_from_u64(3);
        let (mut renewal, leaf) = (Renewal::default(), held(ISSUED));
        let sight = |connected, refusals| Sight { connected, refusals };
        // Certificate rejections that occur while an anchor is connected do not count towards the `REFUSALS` limit.
        assert_eq!(renewal.due(leaf, sight(true, 50), SPREAD, ISSUED, rng), None);
        assert_eq!(renewal.due(leaf, sight(false, 52), SPREAD, ISSUED, rng), None);
        let (mut now, mut knocks) = (ISSUED, 0);
        while now < ISSUED + Duration::from_secs(3_600) {
            if renewal.due(leaf, sight(false, 60), SPREAD, now, rng) == Some(Why::CutOff) {
                knocks += 1;
                renewal.renewed(Why::CutOff, now, rng);
            }
            now += Duration::from_millis(500);
        }
        assert!((8..30).contains(&knocks), "{knocks}");
        assert_eq!(renewal.due(leaf, sight(true, 60), SPREAD, now, rng), None);
        assert_eq!(
            renewal.due(leaf, sight(false, 63), SPREAD, now + DAY, rng),
            Some(Why::CutOff)
        );
    }

    #[test]
    fn clock_set_back_does_not_delay_retry() {
        let rng = &mut StdRng::seed_from_u64(4);
        let (mut renewal, leaf) = (Renewal::default(), held(ISSUED));
        let ahead = ISSUED + 80 * DAY;
        assert!(renewal.due(leaf, CALM, SPREAD, ahead, rng).is_some());
        renewal.failed(leaf, ahead, rng);
        assert!(renewal.due(leaf, CALM, SPREAD, ahead - 10 * DAY, rng).is_some());
    }

    #[test]
    fn alarm_threshold_follows_renewal_time() {
        let leaf = held(ISSUED);
        assert!(!leaf.is_expiring(ISSUED + 67 * DAY));
        assert!(leaf.is_expiring(ISSUED + 68 * DAY) && !leaf.is_over(ISSUED + 89 * DAY));
        assert!(leaf.is_over(ISSUED + 90 * DAY));
        assert_eq!(leaf.left(ISSUED + 95 * DAY), Duration::ZERO);
    }
}
