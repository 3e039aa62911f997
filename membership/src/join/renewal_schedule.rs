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

use crate::pki::BACKDATE;

/// A certificate is renewed when 1/N of its lifetime is left.
const RENEWAL_DIVISOR: u32 = 3;
/// An alarm is due when 1/N of the lifetime is left and the certificate has not been renewed.
const ALARM_DIVISOR: u32 = 4;
/// Renewal starts up to 1/N of the lifetime early, so that nodes that joined together do not renew together.
const JITTER_DIVISOR: u32 = 30;
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(10 * 60);
/// Caps the backoff at 1/N of the lifetime, so that short-lived certificates are retried more often.
const ATTEMPTS_PER_LIFETIME_MIN: u32 = 20;
/// A node is cut off after this many certificate rejections, by either side, since it was last connected to an anchor.
const CUT_OFF_REFUSALS: u64 = 3;

/// The properties of the node's current certificate that determine its renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentCertificate {
    /// The lifetime that it was issued with.
    pub life: Duration,
    /// Its expiry time.
    pub not_after: Duration,
    /// Whether it was signed by the root that currently issues certificates.
    pub of_issuing_root: bool,
}

impl CurrentCertificate {
    /// The remaining lifetime; zero after expiry, and before a certificate from a clock that was ahead becomes valid.
    #[must_use]
    pub fn remaining(&self, now: Duration) -> Duration {
        let left = self.not_after.saturating_sub(now);
        if left > self.life + BACKDATE {
            Duration::ZERO
        } else {
            left
        }
    }

    /// Whether renewal is overdue.
    #[must_use]
    pub fn is_expiring(&self, now: Duration) -> bool {
        self.remaining(now) < self.life / ALARM_DIVISOR
    }

    /// Whether it has expired.
    #[must_use]
    pub fn is_expired(&self, now: Duration) -> bool {
        self.remaining(now) == Duration::ZERO
    }
}

/// Why a certificate is due for renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalReason {
    /// About a third of its lifetime or less is left.
    Age,
    /// A different root issues certificates.
    Root,
    /// This node and the anchors reject each other's certificates.
    CutOff,
}

/// A node's connectivity to the anchors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnchorConnectivity {
    /// Whether it is connected to an anchor, or needs none.
    pub connected: bool,
    /// The total number of certificate rejections, by this node or its peers.
    pub refusals: u64,
}

/// Schedules renewal attempts, with jitter and backoff.
#[derive(Debug, Default)]
pub struct RenewalSchedule {
    /// The certificate that the schedule was computed for, and its renewal time.
    plan: Option<(CurrentCertificate, Duration)>,
    failures: u32,
    next_attempt: Duration,
    /// The rejection count when an anchor was last connected.
    refusals_when_connected: u64,
    /// Renewals for [`RenewalReason::CutOff`] since an anchor was last connected.
    cut_off_renewals: u32,
}

impl RenewalSchedule {
    /// Returns the reason to attempt a renewal at `now`, if any. After a root change, nodes renew within `spread`.
    pub fn due(
        &mut self,
        held: CurrentCertificate,
        anchor_connectivity: AnchorConnectivity,
        spread: Duration,
        now: Duration,
        rng: &mut impl Rng,
    ) -> Option<RenewalReason> {
        if anchor_connectivity.connected {
            (self.refusals_when_connected, self.cut_off_renewals) = (anchor_connectivity.refusals, 0);
        }
        let at = self.renewal_time(held, spread, now, rng);
        // A retry time beyond the maximum backoff means that the clock was set back, so it is ignored.
        if now < self.next_attempt && self.next_attempt <= now.saturating_add(BACKOFF_MAX) {
            return None;
        }
        if anchor_connectivity.refusals >= self.refusals_when_connected.saturating_add(CUT_OFF_REFUSALS) {
            return Some(RenewalReason::CutOff);
        }
        let why = if held.of_issuing_root {
            RenewalReason::Age
        } else {
            RenewalReason::Root
        };
        (now >= at || held.is_expired(now)).then_some(why)
    }

    fn renewal_time(
        &mut self,
        held: CurrentCertificate,
        spread: Duration,
        now: Duration,
        rng: &mut impl Rng,
    ) -> Duration {
        if let Some((of, at)) = self.plan
            && of == held
        {
            return at;
        }
        let early = (held.life / JITTER_DIVISOR).mul_f64(rng.random());
        let by_age = held.not_after.saturating_sub(held.life / RENEWAL_DIVISOR + early);
        let at = if held.of_issuing_root {
            by_age
        } else {
            by_age.min(now.saturating_add(spread.mul_f64(rng.random())))
        };
        self.plan = Some((held, at));
        at
    }

    /// Records a successful renewal.
    pub fn renewed(&mut self, why: RenewalReason, now: Duration, rng: &mut impl Rng) {
        self.failures = 0;
        self.next_attempt = now;
        if why == RenewalReason::CutOff {
            // The node may still be cut off, so back off anyway.
            self.next_attempt = now.saturating_add(backoff(self.cut_off_renewals, BACKOFF_MAX, rng));
            self.cut_off_renewals = self.cut_off_renewals.saturating_add(1);
        }
    }

    /// Records a failed attempt and backs off.
    pub fn failed(&mut self, held: CurrentCertificate, now: Duration, rng: &mut impl Rng) {
        let most = (held.life / ATTEMPTS_PER_LIFETIME_MIN).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.next_attempt = now.saturating_add(backoff(self.failures, most, rng));
        self.failures = self.failures.saturating_add(1);
    }
}

/// Exponential backoff from one second up to `most`, with jitter between 50% and 100%.
fn backoff(failures: u32, most: Duration, rng: &mut impl Rng) -> Duration {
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
    const CONNECTED: AnchorConnectivity = AnchorConnectivity {
        connected: true,
        refusals: 0,
    };
    const SPREAD: Duration = Duration::from_secs(30);

    fn certificate(issued: Duration) -> CurrentCertificate {
        CurrentCertificate {
            life: LIFE,
            not_after: issued + LIFE,
            of_issuing_root: true,
        }
    }

    /// Polls every `step` and returns the first time at which renewal is due.
    fn first_due(
        renewal: &mut RenewalSchedule,
        held: CurrentCertificate,
        from: Duration,
        step: Duration,
        rng: &mut StdRng,
    ) -> (Duration, RenewalReason) {
        let mut now = from;
        loop {
            if let Some(why) = renewal.due(held, CONNECTED, SPREAD, now, rng) {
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
            let (at, why) = first_due(
                &mut RenewalSchedule::default(),
                certificate(ISSUED),
                ISSUED,
                DAY / 8,
                rng,
            );
            assert_eq!(why, RenewalReason::Age);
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
        let (mut renewal, mut leaf, mut now, mut count) = (RenewalSchedule::default(), certificate(ISSUED), ISSUED, 0);
        while now < ISSUED + 365 * DAY {
            if let Some(why) = renewal.due(leaf, CONNECTED, SPREAD, now, rng) {
                assert!(!leaf.is_expiring(now) && !leaf.is_expired(now));
                leaf = certificate(now);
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
        let (mut renewal, leaf) = (RenewalSchedule::default(), certificate(ISSUED));
        let (mut now, mut tries) = (ISSUED + 60 * DAY, Vec::new());
        while now < ISSUED + 61 * DAY {
            if renewal.due(leaf, CONNECTED, SPREAD, now, rng).is_some() {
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
        assert!(leaf.is_expired(now));
        assert_eq!(renewal.due(leaf, CONNECTED, SPREAD, now, rng), Some(RenewalReason::Age));
    }

    #[test]
    fn root_change_triggers_renewal_within_spread() {
        for seed in 0..200 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let (mut renewal, leaf) = (RenewalSchedule::default(), certificate(ISSUED));
            assert_eq!(renewal.due(leaf, CONNECTED, SPREAD, ISSUED, rng), None);
            let old = CurrentCertificate {
                of_issuing_root: false,
                ..leaf
            };
            let (at, why) = first_due(&mut renewal, old, ISSUED + DAY, Duration::from_millis(100), rng);
            assert_eq!(why, RenewalReason::Root);
            assert!(at <= ISSUED + DAY + SPREAD + Duration::from_millis(100), "{seed}");
        }
    }

    #[test]
    fn cut_off_node_backs_off_until_reconnected() {
        let rng = &mut StdRng::seed_from_u64(3);
        let (mut renewal, leaf) = (RenewalSchedule::default(), certificate(ISSUED));
        let anchor_connectivity = |connected, refusals| AnchorConnectivity { connected, refusals };
        // Certificate rejections that occur while an anchor is connected do not count towards the `CUT_OFF_REFUSALS`
        // limit.
        assert_eq!(
            renewal.due(leaf, anchor_connectivity(true, 50), SPREAD, ISSUED, rng),
            None
        );
        assert_eq!(
            renewal.due(leaf, anchor_connectivity(false, 52), SPREAD, ISSUED, rng),
            None
        );
        let (mut now, mut knocks) = (ISSUED, 0);
        while now < ISSUED + Duration::from_secs(3_600) {
            if renewal.due(leaf, anchor_connectivity(false, 60), SPREAD, now, rng) == Some(RenewalReason::CutOff) {
                knocks += 1;
                renewal.renewed(RenewalReason::CutOff, now, rng);
            }
            now += Duration::from_millis(500);
        }
        assert!((8..30).contains(&knocks), "{knocks}");
        assert_eq!(renewal.due(leaf, anchor_connectivity(true, 60), SPREAD, now, rng), None);
        assert_eq!(
            renewal.due(leaf, anchor_connectivity(false, 63), SPREAD, now + DAY, rng),
            Some(RenewalReason::CutOff)
        );
    }

    #[test]
    fn clock_set_back_does_not_delay_retry() {
        let rng = &mut StdRng::seed_from_u64(4);
        let (mut renewal, leaf) = (RenewalSchedule::default(), certificate(ISSUED));
        let ahead = ISSUED + 80 * DAY;
        assert!(renewal.due(leaf, CONNECTED, SPREAD, ahead, rng).is_some());
        renewal.failed(leaf, ahead, rng);
        assert!(renewal.due(leaf, CONNECTED, SPREAD, ahead - 10 * DAY, rng).is_some());
    }

    #[test]
    fn alarm_threshold_follows_renewal_time() {
        let leaf = certificate(ISSUED);
        assert!(!leaf.is_expiring(ISSUED + 67 * DAY));
        assert!(leaf.is_expiring(ISSUED + 68 * DAY) && !leaf.is_expired(ISSUED + 89 * DAY));
        assert!(leaf.is_expired(ISSUED + 90 * DAY));
        assert_eq!(leaf.remaining(ISSUED + 95 * DAY), Duration::ZERO);
    }

    #[test]
    fn certificate_from_the_future_is_renewed_at_once() {
        let day = Duration::from_secs(86_400);
        let held = CurrentCertificate {
            life: 90 * day,
            not_after: 455 * day,
            of_issuing_root: true,
        };
        let alone = AnchorConnectivity {
            connected: true,
            refusals: 0,
        };
        let (mut schedule, mut rng) = (RenewalSchedule::default(), StdRng::seed_from_u64(0));
        let due = [365, 364, 363].map(|now| schedule.due(held, alone, Duration::ZERO, now * day, &mut rng));
        assert_eq!(due, [None, None, Some(RenewalReason::Age)]);
    }
}
