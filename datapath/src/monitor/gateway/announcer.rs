//! Paces the announcements of external addresses. Routers rate-limit ARP and ND, so they may drop the same tail of
//! every burst. All addresses are therefore also announced round-robin at a low rate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Number of rounds in which an address is announced after a change: enough to outlast the previously active node.
const BURST: u32 = 6;
/// Addresses announced per round during the two passes after a burst. Later passes announce one per round.
const PACE: usize = 3;
/// Minimum length of a steady-state pass over all addresses, in rounds.
const PERIOD: usize = 50;

#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The rounds that are left of each address's burst.
    bursts: BTreeMap<IpAddr, u32>,
    /// The next address's position in the pass.
    position: usize,
    /// The announcements that are left at the faster pace.
    fast_left: usize,
}

impl Announcer {
    /// The addresses to announce in this round. `changed`: another node may have announced them.
    pub(super) fn round(&mut self, addresses: &BTreeSet<IpAddr>, changed: bool) -> Vec<IpAddr> {
        if changed {
            self.bursts.clear();
        }
        self.bursts.retain(|address, _| addresses.contains(address));
        let mut due = Vec::new();
        for address in addresses {
            let left = self.bursts.entry(*address).or_insert(BURST);
            due.extend((*left > 0).then_some(*address));
            *left = left.saturating_sub(1);
        }
        if due.len() > PACE {
            self.fast_left = 2 * addresses.len();
            return due;
        }
        let (count, length) = match self.fast_left {
            0 => (1, addresses.len().max(PERIOD)),
            _ => (PACE, addresses.len().max(1)),
        };
        self.fast_left = self.fast_left.saturating_sub(count);
        for _ in 0..count {
            self.position = (self.position + 1) % length;
            due.extend(addresses.iter().nth(self.position));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limited_router_learns_all_addresses() {
        let addresses: BTreeSet<IpAddr> = (0..120).map(|last| [203, 0, 113, last].into()).collect();
        let (mut announcer, mut learned) = (Announcer::default(), BTreeSet::new());
        assert_eq!(announcer.round(&addresses, true).len(), 120);
        for _ in 0..50 {
            learned.extend(announcer.round(&addresses, false).into_iter().take(3));
        }
        assert_eq!(learned, addresses);
    }

    #[test]
    fn only_a_new_address_gets_a_burst() {
        let mut addresses: BTreeSet<IpAddr> = (0..20).map(|last| [203, 0, 113, last].into()).collect();
        let mut announcer = Announcer::default();
        (0..100).for_each(|_| drop(announcer.round(&addresses, false)));
        let new = [203, 0, 113, 200].into();
        addresses.insert(new);
        let due = announcer.round(&addresses, false);
        assert!(due.contains(&new) && due.len() <= 2, "{due:?}");
    }
}
