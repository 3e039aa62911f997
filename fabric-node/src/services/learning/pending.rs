//! The announcements of one endpoint that have not been published.
//!
//! An announcement of an address that the endpoint holds needs no fact, unless another host has just published an earlier
//! one. It is therefore kept for a while, and published with its original stamp if the endpoint loses the address.

use std::collections::HashMap;
use std::time::Duration;

use overlay::view::workload::{Announcement, LEASE, Learned};
use tokio::time::Instant;

use crate::reconcile::directory::Learnable;

/// How long an address waits after the endpoint announced it and was not granted it.
const HOLD_DOWN: Duration = Duration::from_secs(2);
/// How long announcements are kept after the last one. Another host's fact may take this long to be applied here.
const RETENTION: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Pending {
    announcements: Learned,
    expiry: Option<Instant>,
    held_down: HashMap<Learnable, Instant>,
}

impl Pending {
    pub(super) fn is_empty(&self) -> bool {
        self.announcements.0.is_empty()
    }

    pub(super) fn add(&mut self, announcement: Announcement, now: Instant) {
        self.announcements.insert(announcement);
        self.expiry = Some(now + RETENTION);
    }

    pub(super) fn forget(&mut self, mac: [u8; 6]) {
        self.announcements.0.retain(|it| it.mac != mac);
    }

    /// Delays the next fact about an address. The datapath reports a lease only once, so that is never delayed.
    pub(super) fn hold_down(&mut self, address: Learnable, now: Instant) {
        if address.0 != LEASE {
            self.held_down.insert(address, now + HOLD_DOWN);
        }
    }

    /// Removes the announcements to publish now, oldest first.
    pub(super) fn take_due(&mut self, now: Instant, is_missing: impl Fn(Learnable) -> bool) -> Vec<Announcement> {
        self.held_down.retain(|_, until| *until > now);
        let is_due = |address| !self.held_down.contains_key(&address) && is_missing(address);
        let due = Vec::from_iter(self.announcements.0.extract_if(.., |it| is_due((it.mac, it.address))));
        if self.expiry.is_some_and(|expiry| expiry <= now) {
            self.announcements.0.clear();
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use membership::hlc::Stamp;

    use super::*;

    fn announcement(mac: u8, millis: u64) -> Announcement {
        Announcement {
            mac: [mac; 6],
            address: Some([10, 0, 0, 100].into()),
            stamp: Stamp { millis, logical: 0 },
        }
    }

    #[test]
    fn holders_announcement_is_published_once_if_the_address_is_lost_soon() {
        for (delay, expected) in [(Duration::ZERO, vec![announcement(2, 1)]), (RETENTION, vec![])] {
            let (mut pending, now) = (Pending::default(), Instant::now());
            pending.add(announcement(2, 1), now);
            assert_eq!(pending.take_due(now + delay, |_| false), []);
            assert_eq!(pending.take_due(now + delay, |_| true), expected);
            assert!(pending.is_empty());
        }
    }

    #[test]
    fn announcement_during_a_hold_down_is_published_after_it() {
        let (mut pending, now, new) = (Pending::default(), Instant::now(), announcement(2, 1));
        pending.hold_down((new.mac, new.address), now);
        pending.add(new, now);
        assert_eq!(pending.take_due(now, |_| true), []);
        assert_eq!(pending.take_due(now + HOLD_DOWN, |_| true), [new]);
    }

    #[test]
    fn address_does_not_return_to_the_endpoints_previous_mac() {
        let (mut pending, now) = (Pending::default(), Instant::now());
        pending.add(announcement(2, 1), now);
        assert_eq!(pending.take_due(now, |_| false), []);
        pending.add(announcement(4, 2), now);
        assert_eq!(pending.take_due(now, |_| true), [announcement(4, 2)]);
    }
}
