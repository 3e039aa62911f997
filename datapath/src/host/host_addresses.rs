//! Tells the programs which addresses lead to the transparent host port.

use std::collections::BTreeSet;
use std::net::IpAddr;

use datapath_common::nat::NatKey;
use datapath_common::{PORT_TRANSPARENT, Segment, StationKey};

use super::datapath::Datapath;
use crate::diff::edge::diff;
use crate::error::Error;
use crate::table::registry::{Entry, Operation, Tables};
use crate::table::tables::address;

/// Half of the map, because new entries are written before old ones are removed.
const ADDRESSES_MAX: usize = 2048;

impl Datapath {
    /// Returns the number of map operations. Without `have_changed`, the addresses are read only for a new port.
    pub(super) async fn sync_host_addresses(&mut self, have_changed: bool) -> Result<usize, Error> {
        let (all, mut wanted) = (self.state.installed.tables(), Tables::default());
        if let Some(port) = all.ports.values().find(|port| port.flags & PORT_TRANSPARENT != 0)
            && let Some(segment) = all.segments.get(&port.vni)
        {
            let key = |address| NatKey {
                domain: port.domain,
                number: segment.router,
                address,
            };
            let station = StationKey {
                vni: port.vni,
                mac: port.mac,
                zero: [0; 2],
            };
            if !have_changed && all.host_addresses.get(&key([0; 16])) == Some(&station) {
                return Ok(0);
            }
            let own = self.netlink.addresses().await?.into_iter().map(|own| own.ip);
            let own = own.filter(|own| !matches!(own, IpAddr::V6(own) if own.is_unicast_link_local()));
            // While its routes change, the router has two IDs.
            let routed = all.segments.values().filter(|it| is_same_router(it, segment));
            let routers = BTreeSet::from_iter(routed.map(|it| it.router));
            for address in std::iter::once([0; 16]).chain(own.map(address)).take(ADDRESSES_MAX) {
                let keys = routers.iter().map(|&number| NatKey { number, ..key(address) });
                wanted.host_addresses.extend(keys.map(|key| (key, station)));
            }
        }
        let installed = Tables {
            host_addresses: all.host_addresses.clone(),
            ..Tables::default()
        };
        let keys = installed.host_addresses.keys().chain(wanted.host_addresses.keys());
        let operations = diff(&installed, &wanted, BTreeSet::from_iter(keys.map(|key| key.domain)));
        self.state.apply(&operations).map(|()| operations.len())
    }

    /// Adds the addresses under the ID that `operations` give the host port's router when its routes change. Without them,
    /// replies to the host would go to the gateway, which resets their connections.
    pub(super) fn prepare_host_addresses(&mut self, operations: &[Operation]) -> Result<(), Error> {
        let all = self.state.installed.tables();
        let station = all.host_addresses.values().next();
        let Some(old) = station.and_then(|it| all.segments.get(&it.vni)) else {
            return Ok(());
        };
        let Some(number) = operations.iter().find_map(|operation| match operation {
            Operation::Put(Entry::Segment(_, new)) if is_same_router(old, new) && new.router != old.router => {
                Some(new.router)
            }
            _ => None,
        }) else {
            return Ok(());
        };
        let current = all.host_addresses.iter().filter(|(key, _)| key.number == old.router);
        let copies = current.map(|(key, station)| Entry::HostAddress(NatKey { number, ..*key }, *station));
        self.state.apply(&Vec::from_iter(copies.map(Operation::Put)))
    }
}

fn is_same_router(one: &Segment, other: &Segment) -> bool {
    (one.domain, one.router_mac) == (other.domain, other.router_mac)
}
