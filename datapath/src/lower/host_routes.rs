//! Lowers the host's routing table and the nodes' addresses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::gateway::{self as map, HOST_ROUTE_NODE, HOST_ROUTE_ON_LINK};
use ipnet::IpNet;

use super::{flag, is_link_local, routes};
use crate::sys::host_routes::HostRoute;
use crate::sys::links::fnv1a;
use crate::sys::netlink::{Link, Owned};
use crate::table::registry::Tables;
use crate::table::tables::address;

const UNREACHABLE: map::HostRoute = map::HostRoute {
    interface: 0,
    ifindex: 0,
    mtu: 0,
    flags: 0,
    first_port: 0,
    source: [0; 16],
};

/// The host's interfaces and addresses, and its lowest port for masquerading.
pub(crate) struct Host<'a> {
    pub(crate) links: &'a BTreeMap<u32, Link>,
    pub(crate) addresses: &'a [Owned],
    pub(crate) first_port: u32,
}

impl Host<'_> {
    pub(crate) fn lower(&self, mut routes: Vec<HostRoute>, nodes: &BTreeSet<IpAddr>) -> Tables {
        routes.retain(|it| !is_link_local(it.prefix.addr()) && !it.prefix.addr().is_multicast());
        routes.sort_by_key(|it| Reverse(it.metric));
        let own = routes.iter().filter(|it| it.local).map(|it| it.prefix);
        let node = map::HostRoute {
            flags: HOST_ROUTE_NODE,
            ..UNREACHABLE
        };
        let mut tables = Tables::default();
        tables.host_routes.extend(
            routes
                .iter()
                .map(|it| (routes::key(&it.prefix), self.route(it).unwrap_or(UNREACHABLE))),
        );
        tables.host_routes.extend(
            own.chain(nodes.iter().copied().map(IpNet::from))
                .map(|it| (routes::key(&it), node)),
        );
        tables
    }

    fn route(&self, route: &HostRoute) -> Option<map::HostRoute> {
        let link = self.links.get(&route.ifindex).filter(|link| link.mac != [0; 6])?;
        Some(map::HostRoute {
            interface: fnv1a(link.name.as_bytes()),
            ifindex: link.ifindex,
            mtu: route.mtu.unwrap_or(link.mtu).min(link.mtu),
            flags: flag(route.gateway.is_none(), HOST_ROUTE_ON_LINK),
            first_port: self.first_port,
            source: address(route.source.or_else(|| self.source(route))?),
        })
    }

    /// Prefers an address that is not deprecated, of the route's interface, in the next hop's subnet, and not unique-local.
    fn source(&self, route: &HostRoute) -> Option<IpAddr> {
        let hop = route.gateway.unwrap_or_else(|| route.prefix.addr());
        let usable = self.addresses.iter().filter(|it| {
            it.ip.is_ipv4() == route.prefix.addr().is_ipv4()
                && !is_link_local(it.ip)
                && !it.ip.is_loopback()
                && !it.tentative
        });
        let rank = |it: &&Owned| {
            let near = IpNet::new(it.ip, it.prefix).is_ok_and(|subnet| subnet.contains(&hop));
            (
                it.deprecated,
                it.ifindex != route.ifindex,
                !near,
                matches!(it.ip, IpAddr::V6(v6) if v6.is_unique_local()),
            )
        };
        usable.min_by_key(rank).map(|it| it.ip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_neither_tentative_nor_deprecated() {
        let owned = |ip: &str, tentative, deprecated| Owned {
            ifindex: 2,
            ip: ip.parse().unwrap(),
            prefix: 64,
            ours: false,
            tentative,
            deprecated,
        };
        let addresses = [
            owned("2001:db8::1", true, false),
            owned("2001:db8::2", false, true),
            owned("2001:db8::3", false, false),
        ];
        let host = Host {
            links: &BTreeMap::new(),
            addresses: &addresses,
            first_port: 0,
        };
        let route = HostRoute {
            prefix: "::/0".parse().unwrap(),
            ifindex: 2,
            gateway: "fe80::1".parse().ok(),
            source: None,
            mtu: None,
            metric: 0,
            local: false,
        };
        assert_eq!(host.source(&route), Some(addresses[2].ip));
    }
}
