//! Estimates this node's clock skew.
//!
//! No I/O: the caller feeds in peers' clock readings, and this module chooses the next peer to query and detects skew.
//! It never sets the clock. Timestamps only order concurrent versions, but a skewed node's versions would always win or
//! lose, so a node that is off by more than [`SKEW_MAX`] refuses user writes.
//!
//! Each reading is stored as an offset from this node's monotonic clock, so that a step of the local wall clock is
//! detected immediately. Skew is measured from the median of all clocks, including this one: with two nodes neither is
//! skewed, and with three the outlier is. If all peers are sampled, a minority of wrong or dishonest clocks cannot
//! block a node. In a large cluster only about a dozen are sampled at a time, so a sample's majority can be wrong by
//! chance if many clocks are.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use rand::Rng;
use rand::seq::IteratorRandom as _;

use crate::id::NodeId;

/// The maximum tolerated skew.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// Samples with a longer round trip are too imprecise, and are discarded.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// The interval between queries. `INITIAL_QUERY_INTERVAL` applies instead while there are fewer than `INITIAL_SAMPLES`
/// samples.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
const INITIAL_QUERY_INTERVAL: Duration = Duration::from_millis(500);
const INITIAL_SAMPLES: usize = 3;
/// How long a sample stays valid. In a large cluster, this keeps about a dozen samples.
const SAMPLE_TTL: Duration = Duration::from_secs(60);

/// The offset of this node's clock from the median.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Skew {
    /// This clock is ahead of the median.
    Ahead(Duration),
    /// This clock is behind the median.
    Behind(Duration),
}

impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (by, which) = match self {
            Self::Ahead(by) => (by, "ahead of"),
            Self::Behind(by) => (by, "behind"),
        };
        write!(
            f,
            "this node's clock is {}.{} s {which} most others: set it right (is an NTP client running?), or ask another node",
            by.as_secs(),
            by.subsec_millis() / 100
        )
    }
}

/// One reading of a peer's clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockSample {
    /// When the query was sent and the response arrived, on this node's monotonic clock.
    pub(crate) requested: Duration,
    pub(crate) answered: Duration,
    /// The peer's time since 1970-01-01.
    pub(crate) remote_time: Duration,
}

/// A peer's wall clock minus this node's monotonic clock, in milliseconds, and the time of the sample.
#[derive(Debug, Clone, Copy)]
struct ClockOffset {
    millis: i128,
    sampled_at: Duration,
}

/// Recent samples of the peers' clocks.
#[derive(Debug, Clone, Default)]
pub(crate) struct SkewEstimator {
    offsets: BTreeMap<NodeId, ClockOffset>,
    /// The peers queried recently, including those that did not respond, such as older releases.
    requested: BTreeMap<NodeId, Duration>,
    last_query: Option<Duration>,
}

fn millis(time: Duration) -> i128 {
    i128::try_from(time.as_millis()).unwrap_or(i128::MAX)
}

impl SkewEstimator {
    /// The peer among `can` to query, if a query is due. Peers not queried recently are preferred, and queries are more
    /// frequent while there are few samples.
    pub(crate) fn due(&mut self, can: &[NodeId], now: Duration, rng: &mut impl Rng) -> Option<NodeId> {
        let recent = |then: Duration| now.saturating_sub(then) < SAMPLE_TTL;
        self.offsets.retain(|_, start| recent(start.sampled_at));
        self.requested.retain(|_, asked| recent(*asked));
        let fresh = can
            .iter()
            .filter(|node| !self.requested.contains_key(*node))
            .choose(rng);
        let pause = if self.offsets.len() < INITIAL_SAMPLES && fresh.is_some() {
            INITIAL_QUERY_INTERVAL
        } else {
            QUERY_INTERVAL
        };
        if self.last_query.is_some_and(|last| now.saturating_sub(last) < pause) {
            return None;
        }
        let node = *fresh.or_else(|| can.iter().choose(rng))?;
        self.last_query = Some(now);
        self.requested.insert(node, now);
        Some(node)
    }

    /// Whether no query is due, whichever peers are connected.
    pub(crate) fn is_waiting(&self, now: Duration) -> bool {
        self.offsets.len() >= INITIAL_SAMPLES && self.last_query.is_some_and(|last| now < last + QUERY_INTERVAL)
    }

    /// Records a peer's clock reading.
    pub(crate) fn record_sample(&mut self, node: NodeId, sample: ClockSample) {
        let took = sample.answered.saturating_sub(sample.requested);
        if took > ROUND_TRIP_MAX {
            return;
        }
        let at = sample.requested + took / 2;
        let start = ClockOffset {
            millis: millis(sample.remote_time).saturating_sub(millis(at)),
            sampled_at: sample.answered,
        };
        self.offsets.insert(node, start);
    }

    /// This node's skew, if it exceeds the limit. `shows` is its time since 1970-01-01 at monotonic time `now`.
    pub(crate) fn skew(&self, shows: Duration, now: Duration) -> Option<Skew> {
        let own = millis(shows).saturating_sub(millis(now));
        let fresh = self
            .offsets
            .values()
            .filter(|start| now.saturating_sub(start.sampled_at) < SAMPLE_TTL);
        let mut differ: Vec<i128> = fresh.map(|start| own.saturating_sub(start.millis)).collect();
        differ.push(0);
        differ.sort_unstable();
        // With an even count, use the middle value that is closer to this node's clock.
        let middle = [differ[(differ.len() - 1) / 2], differ[differ.len() / 2]];
        let off = middle.into_iter().min_by_key(|by| by.unsigned_abs())?;
        let by = Duration::from_millis(u64::try_from(off.unsigned_abs()).unwrap_or(u64::MAX));
        match by > SKEW_MAX {
            false => None,
            true if off > 0 => Some(Skew::Ahead(by)),
            true => Some(Skew::Behind(by)),
        }
    }

    /// The number of sampled peers.
    #[cfg(test)]
    pub(crate) fn sample_count(&self) -> usize {
        self.offsets.len()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;

    use super::*;
    use crate::record::signed::Signer as _;
    use crate::sim::fixture::Host;

    /// The true time at `NOW`: a date in 2026.
    const EPOCH: Duration = Duration::from_secs(1_780_000_000);
    const NOW: Duration = Duration::from_secs(1000);

    fn node(number: u8) -> NodeId {
        Host::new(number).id()
    }

    /// Samples taken at `NOW` of peers whose clocks are off by these numbers of seconds.
    fn with_samples(differ: &[i64]) -> SkewEstimator {
        let mut clocks = SkewEstimator::default();
        for (number, by) in (1..).zip(differ) {
            let sample = ClockSample {
                requested: NOW,
                answered: NOW,
                remote_time: clock_reading(*by),
            };
            clocks.record_sample(node(number), sample);
        }
        clocks
    }

    /// The reading at `NOW` of a clock that is off by `differs` seconds.
    fn clock_reading(differs: i64) -> Duration {
        let by = Duration::from_secs(differs.unsigned_abs());
        if differs < 0 {
            EPOCH.saturating_sub(by)
        } else {
            EPOCH + by
        }
    }

    fn skew_of(differ: &[i64], own: i64) -> Option<Skew> {
        with_samples(differ).skew(clock_reading(own), NOW)
    }

    #[test]
    fn skew_is_measured_from_median() {
        let hour = 3600;
        assert_eq!(skew_of(&[], hour), None, "alone");
        assert_eq!(skew_of(&[0], hour), None, "with two nodes, neither is skewed");
        assert_eq!(skew_of(&[0, 0], hour), Some(Skew::Ahead(Duration::from_secs(3600))));
        assert_eq!(skew_of(&[0, 0], -hour), Some(Skew::Behind(Duration::from_secs(3600))));
        assert_eq!(skew_of(&[0, hour], 0), None, "only the peer is skewed");
        assert_eq!(skew_of(&[0, hour, -hour, 2], 1), None);
        assert_eq!(skew_of(&[0, 0], 5), None);
        assert_eq!(skew_of(&[0, 0], 6), Some(Skew::Ahead(Duration::from_secs(6))));
    }

    #[test]
    fn local_clock_step_is_detected_until_samples_expire() {
        let clocks = with_samples(&[0, 0, 0]);
        let later = Duration::from_secs(50);
        assert_eq!(clocks.skew(EPOCH + later, NOW + later), None);
        let stepped = EPOCH + later + Duration::from_secs(60);
        assert_eq!(
            clocks.skew(stepped, NOW + later),
            Some(Skew::Ahead(Duration::from_secs(60)))
        );
        assert_eq!(clocks.skew(stepped, NOW + SAMPLE_TTL), None, "the samples have expired");
    }

    #[test]
    fn samples_with_long_round_trip_are_discarded() {
        let mut clocks = SkewEstimator::default();
        for number in 1..4 {
            let sample = ClockSample {
                requested: NOW,
                answered: NOW + Duration::from_millis(1001),
                remote_time: EPOCH,
            };
            clocks.record_sample(node(number), sample);
        }
        assert_eq!(clocks.sample_count(), 0);
    }

    #[test]
    fn all_peers_are_queried_in_turn() {
        let (mut clocks, mut rng) = (SkewEstimator::default(), StdRng::seed_from_u64(1));
        let can: Vec<NodeId> = (1..9).map(node).collect();
        let mut now = NOW;
        for _ in 0..can.len() {
            let asked = clocks.due(&can, now, &mut rng).expect("a query is due");
            assert_eq!(clocks.due(&can, now, &mut rng), None, "one at a time");
            let soon = clocks.sample_count() + 1 < INITIAL_SAMPLES;
            let sample = ClockSample {
                requested: now,
                answered: now,
                remote_time: EPOCH,
            };
            clocks.record_sample(asked, sample);
            let next = now + INITIAL_QUERY_INTERVAL;
            assert_eq!(
                clocks.clone().due(&can, next, &mut rng).is_some(),
                soon,
                "queries are faster while there are few samples"
            );
            now += QUERY_INTERVAL;
        }
        assert_eq!(clocks.sample_count(), can.len());
        assert_eq!(clocks.due(&[], now, &mut rng), None);
    }

    proptest! {
        /// A minority of wrong clocks never makes a correct clock appear skewed.
        #[test]
        fn minority_of_wrong_clocks_is_outvoted(right in 1_usize..8, wrong in prop::collection::vec(any::<i32>(), 0..8)) {
            let mut differ: Vec<i64> = wrong.into_iter().take(right).map(i64::from).collect();
            differ.extend(std::iter::repeat_n(0, right - 1));
            prop_assert_eq!(skew_of(&differ, 0), None);
        }
    }
}
