//! Resolves and confirms the machines on the external segment that the datapath has listed in `ON_LINK`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::NeighbourKey;
use datapath_common::connection::elapsed;
use datapath_common::gateway::OnLink;

use super::election::MISSES;
use crate::error::Error;
use crate::sys::clock::seconds;
use crate::sys::map_handle::MapHandle;
use crate::table::tables::{address, ip};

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
    /// The next hops of static routes. They stay resolved without traffic and on standby nodes, because
    /// no other router can stand in.
    pub(super) permanent: BTreeSet<IpAddr>,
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
        is_active: bool,
    ) -> Result<Vec<Probe>, Error> {
        if !is_active && self.permanent.is_empty() {
            return Ok(Vec::new());
        }
        let is_wanted =
            |key: &NeighbourKey| key.vni == ifindex && (is_active || self.permanent.contains(&ip(key.address)));
        let entries = map.read_all()?.into_iter().filter(|(key, _)| is_wanted(key));
        let (unused, mut entries): (Vec<_>, Vec<_>) =
            entries.partition(|(_, entry)| elapsed(entry.used, seconds()) >= UNUSED);
        for hop in &self.permanent {
            let key = NeighbourKey {
                vni: ifindex,
                address: address(*hop),
            };
            if entries.iter().all(|(listed, _)| *listed != key) {
                entries.insert(
                    0,
                    (
                        key,
                        OnLink {
                            mac: [0; 6],
                            zero: 0,
                            used: seconds(),
                        },
                    ),
                );
            }
        }
        let (before, mut changed, mut probes) = (std::mem::take(&mut self.probing), Vec::new(), Vec::new());
        self.round += 1;
        for (key, entry) in entries {
            let (address, mut mac) = (ip(key.address), entry.mac);
            let mut probing = before.get(&address).copied().unwrap_or_default();
            if mac == [0; 6] && self.permanent.contains(&address) {
                probing.due = probing.due.min(self.round + RETRY);
            }
            if let Some(current) = learned.get(&address) {
                (mac, probing.due, probing.unanswered) = (*current, self.round + CONFIRMED, 0);
            } else if probing.due <= self.round && probing.unanswered == MISSES {
                (mac, probing.due, probing.unanswered) = ([0; 6], self.round + ABSENT, 0);
            } else if probing.due <= self.round && probes.len() < PROBES_PER_ROUND {
                let mac = Some(mac).filter(|mac| *mac != [0; 6] && probing.unanswered == 0);
                probes.push(Probe { address, mac });
                (probing.due, probing.unanswered) = (self.round + RETRY, probing.unanswered + 1);
            }
            let used = if self.permanent.contains(&address) {
                seconds()
            } else {
                entry.used
            };
            changed.extend(((mac, used) != (entry.mac, entry.used)).then_some((key, OnLink { mac, used, ..entry })));
            self.probing.insert(address, probing);
        }
        map.remove(&Vec::from_iter(unused.into_iter().map(|(key, _)| key)))
            .and_then(|()| map.put(&changed))
            .map_err(|stopped| stopped.error)?;
        Ok(probes)
    }
}
