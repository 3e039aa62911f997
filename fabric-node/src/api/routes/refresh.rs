//! Decides when a watch reads unchanged domains again.
//!
//! Some status, such as a node's liveness or a gateway's active node, changes without a notification. Domains are read
//! one at a time, so that a pass over many of them delays no change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use membership::id::Label;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(2);
/// Passes over all domains take at most the inverse of this share of the time.
const TIME_SHARE: u32 = 50;
/// For this long after a change, a domain is read at every interval, because its status is still settling.
const SETTLE_TIME: Duration = Duration::from_secs(6);

pub(super) struct Refresh {
    tick_at: Instant,
    /// The start of the last pass over all domains, and the time that it has used.
    pass: (Instant, Duration),
    /// The domains that the pass has not read yet.
    remaining: BTreeSet<Label>,
    /// When each of the recently changed domains changed last.
    changed: BTreeMap<Label, Instant>,
    /// Those of them that are due.
    settling: BTreeSet<Label>,
}

impl Refresh {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            tick_at: now + INTERVAL,
            pass: (now, Duration::ZERO),
            remaining: BTreeSet::new(),
            changed: BTreeMap::new(),
            settling: BTreeSet::new(),
        }
    }

    pub(super) fn note_changes<'a>(&mut self, domains: impl Iterator<Item = &'a Label>, now: Instant) {
        self.changed.extend(domains.map(|it| (it.clone(), now)));
    }

    /// When to call [`Self::next`].
    pub(super) fn due(&self) -> Instant {
        match self.settling.is_empty() && self.remaining.is_empty() {
            true => self.tick_at,
            false => self.pass.0,
        }
    }

    /// A domain to read now.
    pub(super) fn next<'a>(&mut self, now: Instant, all: impl Iterator<Item = &'a Label>) -> Option<Label> {
        if now >= self.tick_at && self.settling.is_empty() {
            self.tick_at = now + INTERVAL;
            self.changed.retain(|_, at| now < *at + SETTLE_TIME);
            self.settling.extend(self.changed.keys().cloned());
            if self.remaining.is_empty() && now >= self.pass.0 + self.pass.1 * TIME_SHARE {
                self.pass = (now, Duration::ZERO);
                self.remaining
                    .extend(all.filter(|it| !self.settling.contains(*it)).cloned());
            }
        }
        self.settling.pop_first().or_else(|| self.remaining.pop_first())
    }

    /// Records how long it took to read the domain from [`Self::next`].
    pub(super) fn charge(&mut self, took: Duration) {
        self.pass.1 += took;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_passes_are_rare_but_changed_domains_are_read_again() {
        let all: [Label; 2] = ["blue", "red"].map(|it| it.parse().unwrap());
        let start = Instant::now();
        let mut refresh = Refresh::new(start);
        let read = |refresh: &mut Refresh, seconds| {
            let now = start + Duration::from_secs(seconds);
            Vec::from_iter(std::iter::from_fn(|| refresh.next(now, all.iter())))
        };
        assert_eq!(read(&mut refresh, 1), []);
        assert_eq!(read(&mut refresh, 2), all);
        refresh.charge(Duration::from_secs(1));
        refresh.note_changes(all[1..].iter(), start + Duration::from_secs(3));
        assert_eq!(read(&mut refresh, 4), all[1..]);
        assert_eq!(read(&mut refresh, 10), []);
        assert_eq!(read(&mut refresh, 52), all);
    }
}
