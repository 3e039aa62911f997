//! Interprets the kernel entries of the shadow devices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use overlay::name::Mac;
use overlay::view::evpn::{EvpnRoutes, Machine};
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};

use super::devices::ShadowDevices;
use crate::error::Error;
use crate::sys::fdb::{KernelEntry, StaticEntry};
use crate::sys::nexthops;

/// All routes that the routing daemon has installed, including those of other hosts.
pub(super) fn routes(entries: &[KernelEntry], devices: ShadowDevices) -> Result<EvpnRoutes, Error> {
    let on_vxlan = entries.iter().filter(|it| it.ifindex == devices.vxlan);
    let (tunnels, bridged): (Vec<&KernelEntry>, Vec<_>) =
        on_vxlan.partition(|it| it.flags.contains(NeighbourFlags::Own));
    // The VXLAN device's own entry stays behind when a MAC address becomes local, so the bridge must have one too.
    let bridged = BTreeSet::from_iter(bridged.iter().map(|it| it.mac));
    let groups = match tunnels.iter().any(|it| it.nexthop_id.is_some()) {
        true => nexthops::read()?,
        false => BTreeMap::new(),
    };
    let mut routes = EvpnRoutes::default();
    for entry in tunnels {
        // Multihomed machines are spread over their VTEPs.
        let member = || {
            let group = groups.get(&entry.nexthop_id?)?;
            group.get(usize::from(entry.mac[5]).checked_rem(group.len())?)?.gateway
        };
        let Some(IpAddr::V4(vtep)) = entry.address.or_else(member) else {
            continue;
        };
        if entry.mac == [0; 6] {
            routes.flood.insert(vtep);
        } else if let Some(mac) = Mac::try_from(entry.mac).ok().filter(|_| bridged.contains(&entry.mac)) {
            routes.machines.insert(
                mac,
                Machine {
                    vtep,
                    addresses: BTreeSet::new(),
                },
            );
        }
    }
    for entry in entries
        .iter()
        .filter(|it| it.ifindex == devices.bridge && it.flags.contains(NeighbourFlags::ExtLearned))
    {
        if let Some(machine) = Mac::try_from(entry.mac)
            .ok()
            .and_then(|it| routes.machines.get_mut(&it))
        {
            machine.addresses.extend(entry.address);
        }
    }
    Ok(routes)
}

/// The entries that Fabric has written and the routing daemon has not replaced.
pub(super) fn own(entries: &[KernelEntry], devices: ShadowDevices) -> BTreeSet<StaticEntry> {
    let own = entries.iter().filter(|it| match it.address {
        None => (it.ifindex, it.state) == (devices.port, NeighbourState::NoArp),
        Some(_) => (it.ifindex, it.state) == (devices.bridge, NeighbourState::Permanent),
    });
    let entry = |it: &KernelEntry| {
        Some(StaticEntry {
            ifindex: it.ifindex,
            mac: it.mac.try_into().ok()?,
            address: it.address,
        })
    };
    own.filter_map(entry).collect()
}

/// The entry's IP or MAC address, and the VTEP that has announced it.
pub(super) fn claim(routes: &EvpnRoutes, entry: &StaticEntry) -> Option<(String, Ipv4Addr)> {
    let Some(address) = entry.address else {
        return Some((entry.mac.to_string(), routes.machines.get(&entry.mac)?.vtep));
    };
    let machine = routes.machines.values().find(|it| it.addresses.contains(&address))?;
    Some((address.to_string(), machine.vtep))
}
