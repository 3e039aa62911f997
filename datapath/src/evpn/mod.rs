//! EVPN through the host's routing daemon. Each VNI has a bridge with a VXLAN device and a tap, as FRR expects. These
//! *shadow devices* carry no packets: Fabric writes its endpoints into their tables, and reads the remote ones from there.

pub(crate) mod devices;
mod heard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use overlay::name::{DomainName, Mac};
use overlay::object::evpn::Evpn;
use overlay::view::evpn::{EvpnRoutes, Machine};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::devices::ShadowDevices;
use crate::error::Error;
use crate::sys::fdb::{KernelEntry, StaticEntry};
use crate::sys::netlink::Netlink;

/// The most external machines of one network, and addresses of one machine.
pub const EVPN_MACHINES_MAX: usize = 4096;
const ADDRESSES_MAX: usize = 256;
/// The most external VTEPs of one network.
const VTEPS_MAX: usize = 512;
/// How long an overwritten entry is left alone. If its endpoint has migrated, this host learns that meanwhile.
const REWRITE_DELAY: Duration = Duration::from_secs(1);
/// How long an external claim is reported.
const CLAIM_TIME: Duration = Duration::from_secs(60);
/// How long a withdrawn machine is kept, so that a half-finished shutdown of the routing daemon removes none.
const LINGER: Duration = Duration::from_secs(1);
/// How long the routes are kept after all have vanished, as when the routing daemon restarts.
const RESTART_GRACE: Duration = Duration::from_secs(60);

/// The EVPN state of one network on this host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EvpnStatus {
    /// The number of local MAC addresses.
    pub announced: usize,
    /// The routes from trusted VTEPs.
    pub routes: EvpnRoutes,
    /// The VTEPs that are neither trusted nor hosts of the cluster.
    pub untrusted: BTreeSet<Ipv4Addr>,
    /// Some routes exceed a limit.
    pub is_truncated: bool,
    /// The routing daemon has no route at all; those in `routes` are outdated.
    pub is_silent: bool,
    /// A local endpoint's address that an external VTEP has recently claimed.
    pub claim: Option<(String, Ipv4Addr)>,
    /// Why the shadow devices or their entries cannot be written.
    pub problem: Option<String>,
}

/// What this host announces for a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Announcements {
    pub(crate) spec: Evpn,
    pub(crate) endpoints: BTreeMap<Mac, BTreeSet<IpAddr>>,
}

/// The state of one VNI.
#[derive(Debug)]
pub(crate) struct Shadow {
    pub(crate) domain: DomainName,
    /// `None` while the devices are those of an earlier run, whose domain has not been applied yet.
    pub(crate) wanted: Option<Announcements>,
    pub(crate) status: EvpnStatus,
    /// The entries that were written, and since when each has been missing.
    written: BTreeMap<StaticEntry, Option<Instant>>,
    withdrawn: BTreeMap<Mac, Instant>,
    last_heard: Instant,
    last_claim: Instant,
}

impl Shadow {
    pub(crate) fn new(domain: DomainName) -> Self {
        Self {
            domain,
            wanted: None,
            status: EvpnStatus::default(),
            written: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            last_heard: Instant::now(),
            last_claim: Instant::now(),
        }
    }

    /// Whether a timer is running, so that it must be updated without a kernel event.
    pub(crate) fn is_waiting(&self) -> bool {
        self.status.problem.is_some() || !self.withdrawn.is_empty() || self.written.values().any(Option::is_some)
    }

    /// Reads the remote routes into `status`, and writes the local ones. `is_host` recognises the cluster's VTEPs.
    pub(crate) async fn update(
        &mut self,
        netlink: &Netlink,
        devices: ShadowDevices,
        entries: &[KernelEntry],
        is_host: impl Fn(Ipv4Addr) -> bool,
    ) -> Result<(), Error> {
        let (heard, now) = (heard::routes(entries, devices)?, Instant::now());
        self.learn(&heard, &is_host, now);
        self.status.claim.take_if(|_| now > self.last_claim + CLAIM_TIME);
        let Some(wanted) = &self.wanted else { return Ok(()) };
        self.status.announced = wanted.endpoints.len();
        let (installed, wanted) = (heard::own(entries, devices), static_entries(wanted, devices));
        // Neighbours go before their MAC address, and come after it.
        let (macs, neighbours): (Vec<&StaticEntry>, Vec<_>) = installed.iter().partition(|it| it.address.is_none());
        for entry in neighbours.into_iter().chain(macs).filter(|it| !wanted.contains(it)) {
            netlink.remove_static(*entry).await?;
        }
        self.written.retain(|entry, _| wanted.contains(entry));
        let (macs, neighbours): (Vec<&StaticEntry>, Vec<_>) = wanted.iter().partition(|it| it.address.is_none());
        let mut result = Ok(());
        for entry in macs.into_iter().chain(neighbours) {
            if !installed.contains(entry) {
                let is_overwritten = heard.machines.contains_key(&entry.mac) || heard::claim(&heard, entry).is_some();
                if let Some(since) = self.written.get_mut(entry).filter(|_| is_overwritten) {
                    if let Some(claim) = heard::claim(&heard, entry).filter(|(_, vtep)| !is_host(*vtep)) {
                        (self.status.claim, self.last_claim) = (Some(claim), now);
                    }
                    if now < *since.get_or_insert(now) + REWRITE_DELAY {
                        continue;
                    }
                }
                if let Err(error) = netlink.put_static(*entry).await {
                    // Every endpoint has a link-local address, which a kernel without IPv6 refuses.
                    if !matches!(entry.address, Some(IpAddr::V6(it)) if it.is_unicast_link_local()) {
                        result = result.and(Err(error));
                    }
                    continue;
                }
            }
            self.written.insert(*entry, None);
        }
        result
    }

    fn learn(&mut self, heard: &EvpnRoutes, is_host: impl Fn(Ipv4Addr) -> bool, now: Instant) {
        let status = &mut self.status;
        let vteps = heard.flood.iter().chain(heard.machines.values().map(|it| &it.vtep));
        let is_trusted = |vtep: &Ipv4Addr| self.wanted.as_ref().is_none_or(|it| it.spec.trusts(*vtep));
        let (trusted, untrusted): (BTreeSet<_>, BTreeSet<_>) =
            vteps.copied().filter(|it| !is_host(*it)).partition(is_trusted);
        (status.untrusted, status.is_truncated) = (untrusted, trusted.len() > VTEPS_MAX);
        let trusted = BTreeSet::from_iter(trusted.into_iter().take(VTEPS_MAX));

        status.is_silent = heard.flood.is_empty();
        if !status.is_silent {
            self.last_heard = now;
        }
        let is_restarting = status.is_silent && now < self.last_heard + RESTART_GRACE;
        if !is_restarting {
            status.routes.flood = &heard.flood & &trusted;
        }
        self.withdrawn
            .retain(|mac, _| !is_restarting && !heard.machines.contains_key(mac));
        status.routes.machines.retain(|mac, _| match heard.machines.get(mac) {
            Some(machine) => trusted.contains(&machine.vtep),
            None => now < *self.withdrawn.entry(*mac).or_insert(now) + LINGER,
        });
        let machines = &mut status.routes.machines;
        self.withdrawn.retain(|mac, _| machines.contains_key(mac));
        // Known machines keep their place when the limit is reached.
        for (mac, machine) in heard.machines.iter().filter(|(_, it)| trusted.contains(&it.vtep)) {
            let fits = machines.contains_key(mac) || machines.len() < EVPN_MACHINES_MAX;
            status.is_truncated |= !fits || machine.addresses.len() > ADDRESSES_MAX;
            if fits {
                let addresses = machine.addresses.iter().copied().take(ADDRESSES_MAX).collect();
                machines.insert(
                    *mac,
                    Machine {
                        addresses,
                        vtep: machine.vtep,
                    },
                );
            }
        }
    }
}

fn static_entries(wanted: &Announcements, devices: ShadowDevices) -> BTreeSet<StaticEntry> {
    let entries = wanted.endpoints.iter().flat_map(|(&mac, addresses)| {
        let neighbours = addresses.iter().map(|it| (devices.bridge, Some(*it)));
        let all = neighbours.chain([(devices.port, None)]);
        all.map(move |(ifindex, address)| StaticEntry { ifindex, mac, address })
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SWITCH: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 1);
    const HOST: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 2);

    fn routes(machines: impl IntoIterator<Item = (u16, Ipv4Addr)>) -> EvpnRoutes {
        let machines = BTreeMap::from_iter(machines.into_iter().map(|(number, vtep)| {
            let ([high, low], addresses) = (number.to_be_bytes(), BTreeSet::new());
            ([2, 0, 0, 0, high, low].try_into().unwrap(), Machine { vtep, addresses })
        }));
        EvpnRoutes {
            flood: machines.values().map(|it| it.vtep).collect(),
            machines,
        }
    }

    #[test]
    fn withdrawn_machines_linger_and_survive_a_restart_of_the_routing_daemon() {
        let (mut shadow, start) = (Shadow::new("red".parse().unwrap()), Instant::now());
        let (both, one, none) = (routes([(1, SWITCH), (2, SWITCH)]), routes([(1, SWITCH)]), routes([]));
        for (second, heard, kept) in [
            (0, &both, &both),
            (10, &one, &both),
            (12, &one, &one),
            (13, &none, &one),
            (70, &none, &one),
            (75, &none, &none),
            (76, &both, &both),
            (77, &routes([(1, SWITCH), (2, HOST)]), &one),
        ] {
            shadow.learn(heard, |it| it == HOST, start + Duration::from_secs(second));
            assert_eq!(&shadow.status.routes, kept, "after {second} s");
        }
        assert!(!shadow.is_waiting());
    }

    #[test]
    fn known_machines_keep_their_place_at_the_limit() {
        let (mut shadow, last) = (Shadow::new("red".parse().unwrap()), EVPN_MACHINES_MAX as u16);
        let known = routes((1..=last).map(|it| (it, SWITCH)));
        shadow.learn(&known, |_| false, Instant::now());
        assert!(!shadow.status.is_truncated);
        shadow.learn(&routes((0..=last).map(|it| (it, SWITCH))), |_| false, Instant::now());
        assert!(shadow.status.is_truncated && shadow.status.routes == known);
    }
}
