//! Resolves and confirms the machines on the external segment that the datapath has listed in `ON_LINK`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use datapath_common::NeighbourKey;
use datapath_common::connection::elapsed;
use datapath_common::gateway::OnLink;

use super::election::MISSES;
use crate::error::Error;
use crate::monitor::conntrack_gc::seconds;
use crate::sys::map_handle::MapHandle;
use crate::table::tables::ip;

/// Rounds until the next probe: after a reply, and after one or more lost probes.
const CONFIRMED: u64 = 300;
const RETRY: u64 = 5;
/// Rounds until an address that never replied is probed again.
const ABSENT: u64 = 600;
/// Seconds after which an unused entry is removed.
const UNUSED: u32 = 600;
const PROBES_PER_ROUND: usize = 2;

pub(super) type OnLinkMap = MapHandle<NeighbourKey, OnLink>;

#[derive(Debug, Default, Clone, Copy)]
struct Probing {
    due: u64,
    unanswered: u8,
}

/// An ARP request or neighbour solicitation to send.
pub(super) struct Probe {
    pub(super) address: IpAddr,
    /// The confirmed MAC address, for a unicast probe.
    pub(super) mac: Option<[u8; 6]>,
}

#[derive(Debug, Default)]
pub(super) struct Neighbours {
    probing: BTreeMap<IpAddr, Probing>,
    round: u64,
}

impl Neighbours {
    /// Applies the MAC addresses heard in the last round, and returns the probes that are due.
    pub(super) fn round(
        &mut self,
        map: &OnLinkMap,
        ifindex: u32,
        learned: &BTreeMap<IpAddr, [u8; 6]>,
    ) -> Result<Vec<Probe>, Error> {
        let entries = map.read_all()?.into_iter().filter(|(key, _)| key.vni == ifindex);
        let (unused, entries): (Vec<_>, Vec<_>) = entries.partition(|(_, it)| elapsed(it.used, seconds()) >= UNUSED);
        let (before, mut changed, mut probes) = (std::mem::take(&mut self.probing), Vec::new(), Vec::new());
        self.round += 1;
        for (key, entry) in entries {
            let (address, mut mac) = (ip(key.address), entry.mac);
            let mut probing = before.get(&address).copied().unwrap_or_default();
            if let Some(current) = learned.get(&address) {
                (mac, probing.due, probing.unanswered) = (*current, self.round + CONFIRMED, 0);
            } else if probing.due <= self.round && probing.unanswered == MISSES {
                (mac, probing.due, probing.unanswered) = ([0; 6], self.round + ABSENT, 0);
            } else if probing.due <= self.round && probes.len() < PROBES_PER_ROUND {
                let mac = Some(mac).filter(|mac| *mac != [0; 6] && probing.unanswered == 0);
                probes.push(Probe { address, mac });
                (probing.due, probing.unanswered) = (self.round + RETRY, probing.unanswered + 1);
            }
            changed.extend((mac != entry.mac).then_some((key, OnLink { mac, ..entry })));
            self.probing.insert(address, probing);
        }
        map.remove(&Vec::from_iter(unused.into_iter().map(|(key, _)| key)))
            .and_then(|()| map.put(&changed))
            .map_err(|stopped| stopped.error)?;
        Ok(probes)
    }
}
