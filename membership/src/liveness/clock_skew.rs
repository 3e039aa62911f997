//! Estimates this node's clock skew.
//!
//! No I/O: the caller feeds in peers' clock readings, and this module chooses the next peer to query and detects skew.
//! It never sets the clock. Timestamps only order concurrent versions, but a skewed node's versions would always win or
//! lose, so a node that is off by more than [`OFF_MAX`] refuses user writes.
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
const OFF_MAX: Duration = Duration::from_secs(5);
/// Samples with a longer round trip are too imprecise, and are discarded.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// The interval between queries. `AT_FIRST` applies instead while there are fewer than `FEW` samples.
const EVERY: Duration = Duration::from_secs(5);
const AT_FIRST: Duration = Duration::from_millis(500);
const FEW: usize = 3;
/// How long a sample stays valid. In a large cluster, this keeps about a dozen samples.
const LIFE: Duration = Duration::from_secs(60);

/// The offset of this node's clock from the median.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Off {
    /// This clock is ahead of the median.
    Ahead(Duration),
    /// This clock is behind the median.
    Behind(Duration),
}

impl fmt::Display for Off {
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
pub(crate) struct Heard {
    /// When the query was sent and the response arrived, on this node's monotonic clock.
    pub(crate) asked: Duration,
    pub(crate) answered: Duration,
    /// The peer's time since 1970-01-01.
    pub(crate) shows: Duration,
}

/// A peer's wall clock minus this node's monotonic clock, in milliseconds, and the time of the sample.
#[derive(Debug, Clone, Copy)]
struct Start {
    millis: i128,
    heard: Duration,
}

/// Recent samples of the peers' clocks.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clocks {
    starts: BTreeMap<NodeId, Start>,
    /// The peers queried recently, including those that did not respond, such as older releases.
    asked: BTreeMap<NodeId, Duration>,
    last: Option<Duration>,
}

fn millis(time: Duration) -> i128 {
    i128::try_from(time.as_millis()).unwrap_or(i128::MAX)
}

impl Clocks {
    /// The peer among `can` to query, if a query is due. Peers not queried recently are preferred, and queries are more
    /// frequent while there are few samples.
    pub(crate) fn due(&mut self, can: &[NodeId], now: Duration, rng: &mut impl Rng) -> Option<NodeId> {
        let recent = |then: Duration| now.saturating_sub(then) < LIFE;
        self.starts.retain(|_, start| recent(start.heard));
        self.asked.retain(|_, asked| recent(*asked));
        let fresh = can.iter().filter(|node| !self.asked.contains_key(*node)).choose(rng);
        let pause = if self.starts.len() < FEW && fresh.is_some() {
            AT_FIRST
        } else {
            EVERY
        };
        if self.last.is_some_and(|last| now.saturating_sub(last) < pause) {
            return None;
        }
        let node = *fresh.or_else(|| can.iter().choose(rng))?;
        self.last = Some(now);
        self.asked.insert(node, now);
        Some(node)
    }

    /// Records a peer's clock reading.
    pub(crate) fn heard(&mut self, node: NodeId, heard: Heard) {
        let took = heard.answered.saturating_sub(heard.asked);
        if took > ROUND_TRIP_MAX {
            return;
        }
        let at = heard.asked + took / 2;
        let start = Start {
            millis: millis(heard.shows).saturating_sub(millis(at)),
            heard: heard.answered,
        };
        self.starts.insert(node, start);
    }

    /// This node's skew, if it exceeds the limit. `shows` is its time since 1970-01-01 at monotonic time `now`.
    pub(crate) fn off(&self, shows: Duration, now: Duration) -> Option<Off> {
        let own = millis(shows).saturating_sub(millis(now));
        let fresh = self
            .starts
            .values()
            .filter(|start| now.saturating_sub(start.heard) < LIFE);
        let mut differ: Vec<i128> = fresh.map(|start| own.saturating_sub(start.millis)).collect();
        differ.push(0);
        differ.sort_unstable();
        // With an even count, use the middle value that is closer to this node's clock.
        let middle = [differ[(differ.len() - 1) / 2], differ[differ.len() / 2]];
        let off = middle.into_iter().min_by_key(|by| by.unsigned_abs())?;
        let by = Duration::from_millis(u64::try_from(off.unsigned_abs()).unwrap_or(u64::MAX));
        match by > OFF_MAX {
            false => None,
            true if off > 0 => Some(Off::Ahead(by)),
            true => Some(Off::Behind(by)),
        }
    }

    /// The number of sampled peers.
    #[cfg(test)]
    pub(crate) fn known(&self) -> usize {
        self.starts.len()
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
    fn others(differ: &[i64]) -> Clocks {
        let mut clocks = Clocks::default();
        for (number, by) in (1..).zip(differ) {
            let heard = Heard {
                asked: NOW,
                answered: NOW,
                shows: shown(*by),
            };
            clocks.heard(node(number), heard);
        }
        clocks
    }

    /// The reading at `NOW` of a clock that is off by `differs` seconds.
    fn shown(differs: i64) -> Duration {
        let by = Duration::from_secs(differs.unsigned_abs());
        if differs < 0 {
            EPOCH.saturating_sub(by)
        } else {
            EPOCH + by
        }
    }

    fn off(differ: &[i64], own: i64) -> Option<Off> {
        others(differ).off(shown(own), NOW)
    }

    #[test]
    fn skew_is_measured_from_median() {
        let hour = 3600;
        assert_eq!(off(&[], hour), None, "alone");
        assert_eq!(off(&[0], hour), None, "with two nodes, neither is skewed");
        assert_eq!(off(&[0, 0], hour), Some(Off::Ahead(Duration::from_secs(3600))));
        assert_eq!(off(&[0, 0], -hour), Some(Off::Behind(Duration::from_secs(3600))));
        assert_eq!(off(&[0, hour], 0), None, "only the peer is skewed");
        assert_eq!(off(&[0, hour, -hour, 2], 1), None);
        assert_eq!(off(&[0, 0], 5), None);
        assert_eq!(off(&[0, 0], 6), Some(Off::Ahead(Duration::from_secs(6))));
    }

    #[test]
    fn local_clock_step_is_detected_until_samples_expire() {
        let clocks = others(&[0, 0, 0]);
        let later = Duration::from_secs(50);
        assert_eq!(clocks.off(EPOCH + later, NOW + later), None);
        let stepped = EPOCH + later + Duration::from_secs(60);
        assert_eq!(
            clocks.off(stepped, NOW + later),
            Some(Off::Ahead(Duration::from_secs(60)))
        );
        assert_eq!(clocks.off(stepped, NOW + LIFE), None, "the samples have expired");
    }

    #[test]
    fn samples_with_long_round_trip_are_discarded() {
        let mut clocks = Clocks::default();
        for number in 1..4 {
            let heard = Heard {
                asked: NOW,
                answered: NOW + Duration::from_millis(1001),
                shows: EPOCH,
            };
            clocks.heard(node(number), heard);
        }
        assert_eq!(clocks.known(), 0);
    }

    #[test]
    fn all_peers_are_queried_in_turn() {
        let (mut clocks, mut rng) = (Clocks::default(), StdRng::seed_from_u64(1));
        let can: Vec<NodeId> = (1..9).map(node).collect();
        let mut now = NOW;
        for _ in 0..can.len() {
            let asked = clocks.due(&can, now, &mut rng).expect("a query is due");
            assert_eq!(clocks.due(&can, now, &mut rng), None, "one at a time");
            let soon = clocks.known() + 1 < FEW;
            let heard = Heard {
                asked: now,
                answered: now,
                shows: EPOCH,
            };
            clocks.heard(asked, heard);
            let next = now + AT_FIRST;
            assert_eq!(
                clocks.clone().due(&can, next, &mut rng).is_some(),
                soon,
                "queries are faster while there are few samples"
            );
            now += EVERY;
        }
        assert_eq!(clocks.known(), can.len());
        assert_eq!(clocks.due(&[], now, &mut rng), None);
    }

    proptest! {
        /// A minority of wrong clocks never makes a correct clock appear skewed.
        #[test]
        fn minority_of_wrong_clocks_is_outvoted(right in 1_usize..8, wrong in prop::collection::vec(any::<i32>(), 0..8)) {
            prop_assume!(wrong.len() <= right);
            let mut differ: Vec<i64> = wrong.into_iter().map(i64::from).collect();
            differ.extend(std::iter::repeat_n(0, right - 1));
            prop_assert_eq!(off(&differ, 0), None);
        }
    }
}
