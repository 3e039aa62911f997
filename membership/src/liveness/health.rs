//! Decides whether this node can trust its own failure detector.
//!
//! A node that was paused, starved of CPU or cut off sees all its peers die at once, and is itself the likeliest cause.
//! This module does not change any peer's liveness; it only signals *doubt*, during which no decision may rely on
//! liveness. No I/O: the time is passed in.
//!
//! | doubt begins | and ends |
//! |---|---|
//! | one of this node's own ticks was late | after 10 s of timely ticks |
//! | within 10 s it lost at least three and more than 30 % of its peers, or all of two or more | the same |

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::id::NodeId;

/// A tick that is late by more than this indicates a local stall.
const LATENESS_MAX: Duration = Duration::from_secs(1);
/// How long ticks must be on time before the failure detector is trusted again.
const RECOVERY: Duration = Duration::from_secs(10);
/// Peer losses within this window are counted together.
const WINDOW: Duration = Duration::from_secs(10);
/// A mass failure is at least this many lost peers, and more than `MASS_FAILURE_PERCENT` percent of all.
const MASS_FAILURE_MIN: usize = 3;
const MASS_FAILURE_PERCENT: usize = 30;
/// Losing all peers is a mass failure if there were at least this many.
const TOTAL_FAILURE_MIN: usize = 2;

/// Why this node's view of its peers' liveness cannot be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnreliableView {
    /// This node was paused or starved of CPU.
    Late,
    /// So many peers were lost at once that this node is probably cut off.
    MassDeath {
        /// Peers that were lost within the window.
        died: usize,
        /// Peers that were live at the start of the window.
        live_before: usize,
    },
}

/// Tracks whether this node's failure detector can be trusted.
#[derive(Debug)]
pub(crate) struct Health {
    /// The expected time between ticks.
    tick_interval: Duration,
    last_tick: Option<Instant>,
    /// Why the failure detector is currently distrusted, and when that cause last occurred.
    doubt: Option<(UnreliableView, Instant)>,
    live: BTreeSet<NodeId>,
    /// Peers that were lost within the window, and when.
    lost: BTreeMap<NodeId, Instant>,
}

impl Health {
    /// Starts with the failure detector trusted. `every` is the expected time between ticks.
    pub(crate) fn new(every: Duration) -> Self {
        Self {
            tick_interval: every,
            last_tick: None,
            doubt: None,
            live: BTreeSet::new(),
            lost: BTreeMap::new(),
        }
    }

    /// Records a tick, and returns whether it was late.
    pub(crate) fn tick(&mut self, now: Instant) -> bool {
        let late = self.is_late(now);
        if late {
            self.doubt = Some((UnreliableView::Late, now));
        }
        self.last_tick = Some(now);
        self.doubt = self
            .doubt
            .filter(|(_, since)| now.saturating_duration_since(*since) < RECOVERY);
        late
    }

    /// Updates the peers that are heard, excluding this node.
    pub(crate) fn set_live(&mut self, live: BTreeSet<NodeId>, members: impl Fn(NodeId) -> bool, now: Instant) {
        self.lost
            .retain(|id, at| now.saturating_duration_since(*at) < WINDOW && members(*id));
        let mut died = self.live.difference(&live).filter(|id| members(**id)).peekable();
        let more = died.peek().is_some();
        self.lost.extend(died.map(|id| (*id, now)));
        self.live = live;
        if more {
            self.check_mass_failure(now);
        }
    }

    fn check_mass_failure(&mut self, now: Instant) {
        let died = self.lost.len();
        let returned = self.live.iter().filter(|id| self.lost.contains_key(id)).count();
        let knew = self.live.len() + died - returned;
        let many = died >= MASS_FAILURE_MIN && died * 100 > knew * MASS_FAILURE_PERCENT;
        if many || (died >= TOTAL_FAILURE_MIN && died == knew) {
            // After a local stall, the stall is the cause of the losses.
            let late = self.is_late(now) || matches!(self.doubt, Some((UnreliableView::Late, _)));
            let reason = if late {
                UnreliableView::Late
            } else {
                UnreliableView::MassDeath {
                    died,
                    live_before: knew,
                }
            };
            self.doubt = Some((reason, now));
        }
    }

    /// The current reason to distrust liveness, if any. A tick that is overdue at `now` also counts.
    pub(crate) fn doubt(&self, now: Instant) -> Option<UnreliableView> {
        if self.is_late(now) {
            return Some(UnreliableView::Late);
        }
        self.doubt.map(|(reason, _)| reason)
    }

    fn is_late(&self, now: Instant) -> bool {
        self.last_tick
            .is_some_and(|last| now.saturating_duration_since(last) > self.tick_interval + LATENESS_MAX)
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
    fn with_live_peers(peers: usize, now: Instant) -> Health {
        let mut health = Health::new(EVERY);
        health.tick(now);
        health.set_live(nodes(peers), |_| true, now);
        assert_eq!(health.doubt(now), None);
        health
    }

    /// Ticks on time for `long`, and returns the end time.
    fn ticks(health: &mut Health, from: Instant, long: Duration) -> Instant {
        let mut now = from;
        while now < from + long {
            now += EVERY;
            assert!(!health.tick(now));
        }
        now
    }

    #[test]
    fn failure_detector_is_distrusted_for_ten_seconds_after_a_late_tick() {
        let now = start();
        let mut health = with_live_peers(5, now);
        let resumed = now + Duration::from_secs(6);
        assert_eq!(
            health.doubt(resumed),
            Some(UnreliableView::Late),
            "an overdue tick already counts"
        );
        assert!(health.tick(resumed));
        let soon = ticks(&mut health, resumed, RECOVERY - EVERY);
        assert_eq!(health.doubt(soon), Some(UnreliableView::Late));
        let well = ticks(&mut health, soon, EVERY);
        assert_eq!(health.doubt(well), None);
    }

    #[test]
    fn second_stall_restarts_recovery() {
        let now = start();
        let mut health = with_live_peers(5, now);
        let first = now + Duration::from_secs(5);
        assert!(health.tick(first));
        let half = ticks(&mut health, first, RECOVERY / 2);
        // The gap is longer than the recovery time, but has no timely ticks.
        let second = half + 2 * RECOVERY;
        assert!(health.tick(second));
        let soon = ticks(&mut health, second, RECOVERY / 2);
        assert_eq!(health.doubt(soon), Some(UnreliableView::Late));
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
            let mut health = with_live_peers(peers, now);
            // The failures are detected one at a time.
            let step = WINDOW / 250;
            for gone in 1..=dead {
                let at = now + step * u32::try_from(gone).unwrap();
                health.tick(at);
                health.set_live(nodes(peers).into_iter().skip(gone).collect(), |_| true, at);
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
        let mut health = with_live_peers(5, now);
        let mut at = now;
        for gone in 1..=4 {
            at = ticks(&mut health, at, WINDOW);
            health.set_live(nodes(5).into_iter().skip(gone).collect(), |_| true, at);
            assert_eq!(health.doubt(at), None, "{gone}");
        }
        let mut health = with_live_peers(5, now);
        let left: BTreeSet<_> = nodes(5).into_iter().skip(3).collect();
        health.set_live(left.clone(), |id| left.contains(&id), now);
        assert_eq!(health.doubt(now), None);
    }

    #[test]
    fn stall_takes_precedence_over_mass_failure() {
        let now = start();
        let resumed = now + Duration::from_secs(6);
        for tick_first in [true, false] {
            let mut health = with_live_peers(5, now);
            let _late = tick_first && health.tick(resumed);
            health.set_live(BTreeSet::new(), |_| true, resumed);
            health.tick(resumed + EVERY);
            assert_eq!(health.doubt(resumed + EVERY), Some(UnreliableView::Late));
        }
    }

    #[test]
    fn flapping_peer_counts_once() {
        let now = start();
        let mut health = with_live_peers(6, now);
        for _ in 0..10 {
            health.set_live(nodes(6).into_iter().skip(1).collect(), |_| true, now);
            health.set_live(nodes(6), |_| true, now);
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
            let mut health = with_live_peers(20, now);
            for (gap, live) in gaps {
                let (late, gap) = (gap > 1_250, Duration::from_millis(gap));
                now += gap;
                prop_assert_eq!(health.tick(now), late);
                health.set_live(nodes(live), |_| true, now);
                prop_assert!(!late || health.doubt(now).is_some());
            }
            let well = ticks(&mut health, now, RECOVERY);
            prop_assert_eq!(health.doubt(well), None);
        }
    }
}
