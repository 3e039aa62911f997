//! Decides whether this node can trust its own failure detector.
//!
//! A node that was paused, starved of CPU or cut off sees all its peers die at once, and is itself the likeliest cause.
//! This module does not change any peer's liveness; it only signals *doubt*, during which no decision may rely on
//! liveness. No I/O: the time is passed in.
//!
//! | doubt begins | and ends |
//! |---|---|
//! | one of this node's own ticks was late | after 10 s of timely ticks |
//! | within 10 s gossip lost at least three and more than 30 % of its peers, or all of two or more | the same |

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// A tick that is late by more than this indicates a local stall.
const LATE: Duration = Duration::from_secs(1);
/// How long ticks must be on time before the failure detector is trusted again.
const RECOVERY: Duration = Duration::from_secs(10);
/// Peer losses within this window are counted together.
const WINDOW: Duration = Duration::from_secs(10);
/// A mass failure is at least this many lost peers, and more than `MASS_PERCENT` percent of all.
const MASS_LEAST: usize = 3;
const MASS_PERCENT: usize = 30;
/// Losing all peers is a mass failure if there were at least this many.
const ALL_LEAST: usize = 2;

/// Why this node's view of its peers' liveness cannot be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// This node was paused or starved of CPU.
    Late,
    /// So many peers were lost at once that this node is probably cut off.
    MassDeath {
        /// Peers that were lost within the window.
        died: usize,
        /// Peers that were live at the start of the window.
        knew: usize,
    },
}

/// Tracks whether this node's failure detector can be trusted.
#[derive(Debug)]
pub(crate) struct Health {
    /// The expected time between ticks.
    every: Duration,
    last: Option<Instant>,
    /// Why the failure detector is currently distrusted, and when that cause last occurred.
    doubt: Option<(Doubt, Instant)>,
    heard: BTreeSet<NodeId>,
    /// Peers that were lost within the window, and when.
    lost: BTreeMap<NodeId, Instant>,
}

impl Health {
    /// Starts with the failure detector trusted. `every` is the expected time between ticks.
    pub(crate) fn new(every: Duration) -> Self {
        Self {
            every,
            last: None,
            doubt: None,
            heard: BTreeSet::new(),
            lost: BTreeMap::new(),
        }
    }

    /// Records a tick, and returns whether it was late.
    pub(crate) fn beat(&mut self, now: Instant) -> bool {
        let late = self.is_late(now);
        if late {
            self.doubt = Some((Doubt::Late, now));
        }
        self.last = Some(now);
        self.doubt = self
            .doubt
            .filter(|(_, since)| now.saturating_duration_since(*since) < RECOVERY);
        late
    }

    /// Updates the peers that gossip considers alive, excluding this node.
    pub(crate) fn hears(&mut self, heard: BTreeSet<NodeId>, members: impl Fn(NodeId) -> bool, now: Instant) {
        self.lost
            .retain(|id, at| now.saturating_duration_since(*at) < WINDOW && members(*id));
        let mut died = self.heard.difference(&heard).filter(|id| members(**id)).peekable();
        let more = died.peek().is_some();
        self.lost.extend(died.map(|id| (*id, now)));
        self.heard = heard;
        if more {
            self.weigh(now);
        }
    }

    fn weigh(&mut self, now: Instant) {
        let died = self.lost.len();
        let returned = self.heard.iter().filter(|id| self.lost.contains_key(id)).count();
        let knew = self.heard.len() + died - returned;
        let many = died >= MASS_LEAST && died * 100 > knew * MASS_PERCENT;
        if many || (died >= ALL_LEAST && died == knew) {
            // After a local stall, the stall is the cause of the losses.
            let late = self.is_late(now) || matches!(self.doubt, Some((Doubt::Late, _)));
            let doubt = if late {
                Doubt::Late
            } else {
                Doubt::MassDeath { died, knew }
            };
            self.doubt = Some((doubt, now));
        }
    }

    /// The current reason to distrust liveness, if any. A tick that is overdue at `now` also counts.
    pub(crate) fn doubt(&self, now: Instant) -> Option<Doubt> {
        if self.is_late(now) {
            return Some(Doubt::Late);
        }
        self.doubt.map(|(doubt, _)| doubt)
    }

    fn is_late(&self, now: Instant) -> bool {
        self.last
            .is_some_and(|last| now.saturating_duration_since(last) > self.every + LATE)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const EVERY: Duration = Duration::from_millis(250);

    fn nodes(n: usize) -> BTreeSet<NodeId> {
        (0..n).map(|n| NodeId::of_key(&[n as u8; 32])).collect()
    }

    #[expect(clippy::disallowed_methods, reason = "a test needs some point in time to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    /// A node that has `peers` live peers and has ticked once.
    fn hearing(peers: usize, now: Instant) -> Health {
        let mut health = Health::new(EVERY);
        health.beat(now);
        health.hears(nodes(peers), |_| true, now);
        assert_eq!(health.doubt(now), None);
        health
    }

    /// Ticks on time for `long`, and returns the end time.
    fn ticks(health: &mut Health, from: Instant, long: Duration) -> Instant {
        let mut now = from;
        while now < from + long {
            now += EVERY;
            assert!(!health.beat(now));
        }
        now
    }

    #[test]
    fn failure_detector_is_distrusted_for_ten_seconds_after_a_late_tick() {
        let now = start();
        let mut health = hearing(5, now);
        let resumed = now + Duration::from_secs(6);
        assert_eq!(
            health.doubt(resumed),
            Some(Doubt::Late),
            "an overdue tick already counts"
        );
        assert!(health.beat(resumed));
        let soon = ticks(&mut health, resumed, RECOVERY - EVERY);
        assert_eq!(health.doubt(soon), Some(Doubt::Late));
        let well = ticks(&mut health, soon, EVERY);
        assert_eq!(health.doubt(well), None);
    }

    #[test]
    fn second_stall_restarts_recovery() {
        let now = start();
        let mut health = hearing(5, now);
        let first = now + Duration::from_secs(5);
        assert!(health.beat(first));
        let half = ticks(&mut health, first, RECOVERY / 2);
        // The gap is longer than the recovery time, but has no timely ticks.
        let second = half + 2 * RECOVERY;
        assert!(health.beat(second));
        let soon = ticks(&mut health, second, RECOVERY / 2);
        assert_eq!(health.doubt(soon), Some(Doubt::Late));
    }

    #[test]
    fn failure_detector_is_distrusted_only_if_many_peers_fail_at_once() {
        for (peers, dead, doubted) in [
            (1, 1, false),
            (2, 1, false),
            (2, 2, true),
            (4, 2, false),
            (5, 3, true),
            (9, 3, true),
            (10, 3, false),
            (10, 4, true),
            (200, 60, false),
            (200, 61, true),
        ] {
            let now = start();
            let mut health = hearing(peers, now);
            // The failures are detected one at a time.
            let step = WINDOW / 250;
            for gone in 1..=dead {
                let at = now + step * u32::try_from(gone).unwrap();
                health.beat(at);
                health.hears(nodes(peers).into_iter().skip(gone).collect(), |_| true, at);
            }
            let end = now + step * u32::try_from(dead).unwrap();
            let expected = doubted.then_some(true);
            assert_eq!(health.doubt(end).map(|_| true), expected, "{dead} of {peers}");
            let well = ticks(&mut health, end, RECOVERY);
            assert_eq!(health.doubt(well), None, "the doubt ends after the recovery time");
        }
    }

    #[test]
    fn spread_out_failures_and_removed_members_are_not_a_mass_failure() {
        let now = start();
        let mut health = hearing(5, now);
        let mut at = now;
        for gone in 1..=4 {
            at = ticks(&mut health, at, WINDOW);
            health.hears(nodes(5).into_iter().skip(gone).collect(), |_| true, at);
            assert_eq!(health.doubt(at), None, "{gone}");
        }
        let mut health = hearing(5, now);
        let left: BTreeSet<_> = nodes(5).into_iter().skip(3).collect();
        health.hears(left.clone(), |id| left.contains(&id), now);
        assert_eq!(health.doubt(now), None);
    }

    #[test]
    fn stall_takes_precedence_over_mass_failure() {
        let now = start();
        let resumed = now + Duration::from_secs(6);
        for tick_first in [true, false] {
            let mut health = hearing(5, now);
            let _late = tick_first && health.beat(resumed);
            health.hears(BTreeSet::new(), |_| true, resumed);
            health.beat(resumed + EVERY);
            assert_eq!(health.doubt(resumed + EVERY), Some(Doubt::Late));
        }
    }

    #[test]
    fn flapping_peer_counts_once() {
        let now = start();
        let mut health = hearing(6, now);
        for _ in 0..10 {
            health.hears(nodes(6).into_iter().skip(1).collect(), |_| true, now);
            health.hears(nodes(6), |_| true, now);
        }
        assert_eq!(health.doubt(now), None);
    }

    proptest! {
        /// After any history, a stall makes the node distrust its failure detector, until ten seconds of timely ticks
        /// with stable peers have passed.
        #[test]
        fn failure_detector_is_distrusted_after_any_stall_and_then_recovers(
            gaps in proptest::collection::vec((0u64..4_000, 0usize..20), 1..80)
        ) {
            let mut now = start();
            let mut health = hearing(20, now);
            for (gap, heard) in gaps {
                let (late, gap) = (gap > 1_250, Duration::from_millis(gap));
                now += gap;
                prop_assert_eq!(health.beat(now), late);
                health.hears(nodes(heard), |_| true, now);
                prop_assert!(!late || health.doubt(now).is_some());
            }
            let well = ticks(&mut health, now, RECOVERY);
            prop_assert_eq!(health.doubt(well), None);
        }
    }
}
