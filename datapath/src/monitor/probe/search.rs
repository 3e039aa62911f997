//! Packetization layer path MTU discovery (RFC 8899). It tries the declared MTU first, then bisects between the largest
//! size that was answered and the smallest that was not. The result is confirmed every 10 s, and a larger MTU is sought
//! every 10 minutes. ICMP errors are ignored.

use std::time::Duration;

/// A size fails after this many consecutive losses while small probes are answered (`MAX_PROBES`).
const ATTEMPTS: u8 = 3;
/// The interval for confirming the discovered MTU.
const CONFIRM: Duration = Duration::from_secs(10);
/// The interval for trying a larger MTU (`PMTU_RAISE_TIMER`).
const RAISE: Duration = Duration::from_secs(600);

/// One path's search. Sizes are whole IP packets in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Search {
    /// The size of the smallest probe. It is assumed to work, because only paths that are up are searched.
    min_size: u16,
    /// The declared MTU, which is the upper bound.
    declared: u16,
    /// The largest size that was answered.
    works: u16,
    /// The smallest size that failed, or the declared MTU plus one.
    fails: u16,
    lost: u8,
    /// The result of the last finished search.
    found: Option<Found>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Found {
    mtu: u16,
    confirmed: Duration,
    searched: Duration,
}

impl Search {
    /// Starts a search between the smallest probe size and the declared MTU.
    pub(crate) fn new(least: u16, declared: u16) -> Self {
        let declared = declared.clamp(least, u16::MAX - 1);
        Self {
            min_size: least,
            declared,
            works: least,
            fails: declared + 1,
            lost: 0,
            found: None,
        }
    }

    /// Discards all results, for a path that has come up again.
    pub(crate) fn restart(&mut self) {
        *self = Self::new(self.min_size, self.declared);
    }

    pub(crate) fn declared(&self) -> u16 {
        self.declared
    }

    /// The discovered path MTU; `None` until the search finishes.
    pub(crate) fn mtu(&self) -> Option<u16> {
        self.found.map(|found| found.mtu)
    }

    /// The size to probe now, if any.
    pub(crate) fn candidate(&mut self, now: Duration) -> Option<u16> {
        if self.works + 1 < self.fails {
            return Some(self.next());
        }
        let found = *self.found.get_or_insert(Found {
            mtu: self.works,
            confirmed: now,
            searched: now,
        });
        if self.works < self.declared && now.abs_diff(found.searched) >= RAISE {
            self.fails = self.declared + 1;
            return Some(self.next());
        }
        (now.abs_diff(found.confirmed) >= CONFIRM).then_some(self.works)
    }

    /// The next size to search: the declared MTU first, then the midpoint.
    fn next(&self) -> u16 {
        if self.fails > self.declared {
            self.declared
        } else {
            self.works + (self.fails - self.works) / 2
        }
    }

    /// Records that a probe of this size was answered.
    pub(crate) fn works(&mut self, size: u16, now: Duration) {
        self.lost = 0;
        if size > self.works && size <= self.declared {
            self.works = size;
            self.fails = self.fails.max(size + 1);
        }
        if let Some(found) = &mut self.found
            && size >= found.mtu
        {
            found.confirmed = now;
        }
        self.finish(now);
    }

    /// Records that a probe of this size was lost although small ones were answered. `certain` means that the kernel
    /// refused to send it.
    pub(crate) fn fails(&mut self, size: u16, certain: bool, now: Duration) {
        self.lost += 1;
        if self.lost < ATTEMPTS && !certain {
            return;
        }
        self.lost = 0;
        if size <= self.min_size {
            // The smallest size is known to work, so the loss has another cause.
            return;
        }
        if size <= self.works {
            // Black hole: a size that used to work fails, so search again.
            self.found = None;
            self.works = self.min_size;
        }
        self.fails = size.min(self.fails);
        self.finish(now);
    }

    /// Records the result once the bounds have converged.
    fn finish(&mut self, now: Duration) {
        if self.works + 1 < self.fails {
            return;
        }
        let confirmed = self.found.map_or(now, |found| found.confirmed);
        let unchanged = self
            .found
            .filter(|found| found.mtu == self.works && now.abs_diff(found.searched) < RAISE);
        self.found = Some(Found {
            mtu: self.works,
            confirmed,
            searched: unchanged.map_or(now, |found| found.searched),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LEAST: u16 = 74;
    const ROUND: Duration = Duration::from_millis(300);

    /// A simulated path with its own clock.
    struct Path {
        search: Search,
        mtu: u16,
        now: Duration,
        asked: Vec<u16>,
    }

    impl Path {
        fn new(declared: u16, mtu: u16) -> Self {
            Self {
                search: Search::new(LEAST, declared),
                mtu,
                now: Duration::ZERO,
                asked: Vec::new(),
            }
        }

        /// Advances the clock, answering the probes that fit the MTU.
        fn pass(&mut self, time: Duration) {
            let end = self.now + time;
            while self.now < end {
                if let Some(size) = self.search.candidate(self.now) {
                    self.asked.push(size);
                    if size <= self.mtu {
                        self.search.works(size, self.now);
                    } else {
                        self.search.fails(size, false, self.now);
                    }
                }
                self.now += ROUND;
            }
        }

        fn found(&self) -> Option<u16> {
            self.search.mtu()
        }
    }

    #[test]
    fn declared_mtu_is_tried_first_and_ends_the_search() {
        let mut path = Path::new(1500, 9000);
        path.pass(ROUND);
        assert_eq!((path.asked.as_slice(), path.found()), (&[1500][..], Some(1500)));
        path.pass(CONFIRM - ROUND);
        assert_eq!(path.asked, [1500]);
        path.pass(2 * ROUND);
        assert_eq!(path.asked, [1500, 1500], "confirmed");
    }

    #[test]
    fn smaller_mtu_is_found_exactly() {
        let mut path = Path::new(1500, 1423);
        path.pass(Duration::from_secs(15));
        assert_eq!(
            path.asked[..3],
            [1500; 3],
            "a size is tried three times before it fails"
        );
        assert_eq!(path.found(), Some(1423));
    }

    #[test]
    fn mtu_decrease_is_found_quickly_and_increase_within_ten_minutes() {
        let mut path = Path::new(1500, 1500);
        path.pass(Duration::from_secs(20));
        path.mtu = 1400;
        path.pass(Duration::from_secs(25));
        assert_eq!(path.found(), Some(1400));
        path.mtu = 1500;
        path.pass(Duration::from_secs(300));
        assert_eq!(path.found(), Some(1400));
        path.pass(RAISE);
        assert_eq!(path.found(), Some(1500));
    }

    #[test]
    fn known_mtu_is_kept_while_a_larger_one_is_tried() {
        let mut path = Path::new(1500, 1400);
        path.pass(Duration::from_secs(15));
        let tried = |path: &Path| path.asked.iter().filter(|size| **size == 1500).count();
        let mut tries = Vec::new();
        for _ in 0..2200 {
            path.pass(ROUND);
            assert_eq!(path.found(), Some(1400));
            tries.push(tried(&path));
        }
        assert_eq!((tries[0], tries[2199]), (3, 6), "the search was repeated once");
    }

    #[test]
    fn size_refused_by_the_kernel_is_not_retried() {
        let mut search = Search::new(LEAST, 9000);
        assert_eq!(search.candidate(ROUND), Some(9000));
        search.fails(9000, true, ROUND);
        assert!(search.candidate(ROUND).is_some_and(|size| size < 9000));
    }

    #[test]
    fn mtu_never_falls_below_the_smallest_probe() {
        let mut path = Path::new(1500, LEAST);
        path.pass(Duration::from_secs(20));
        assert_eq!(path.found(), Some(LEAST));
        path.search.fails(LEAST, true, path.now);
        assert_eq!(path.found(), Some(LEAST));
        for declared in [0, LEAST] {
            let mut path = Path::new(declared, 1500);
            path.pass(ROUND);
            assert_eq!((path.found(), path.asked.len()), (Some(LEAST), 0));
        }
    }

    proptest! {
        #[test]
        fn any_mtu_is_found_exactly(declared: u16, mtu in LEAST..) {
            let mut path = Path::new(declared, mtu);
            path.pass(ROUND * 64);
            let expected = declared.clamp(LEAST, u16::MAX - 1).min(mtu);
            prop_assert_eq!(path.found(), Some(expected));
        }

        #[test]
        fn any_event_sequence_keeps_the_bounds(
            declared: u16,
            events in prop::collection::vec((any::<u16>(), any::<bool>(), any::<bool>(), 0..2_000_000_u64), 0..100),
        ) {
            let mut search = Search::new(LEAST, declared);
            for (size, works, certain, at) in events {
                let now = Duration::from_millis(at);
                if works { search.works(size, now) } else { search.fails(size, certain, now) }
                let bounds = search.min_size..=search.declared;
                prop_assert!(search.works < search.fails);
                prop_assert!(search.candidate(now).is_none_or(|size| bounds.contains(&size)));
                prop_assert!(search.mtu().is_none_or(|mtu| bounds.contains(&mtu)));
            }
        }
    }
}
