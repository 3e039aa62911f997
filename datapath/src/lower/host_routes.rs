//! Lowers the host's routing table and the nodes' addresses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::bgp::EXPORT_MAC;
use datapath_common::gateway::{
    self as map, HOST_ROUTE_ANNOUNCED, HOST_ROUTE_BARE, HOST_ROUTE_MULTIPATH, HOST_ROUTE_NODE, HOST_ROUTE_ON_LINK,
};
use datapath_common::nat::{HOST_DOMAIN, HostShare};
use ipnet::IpNet;

use super::{flag, routes, rule_tables};
use crate::sys::host_routes::HostRoute;
use crate::sys::links::fnv1a;
use crate::sys::netlink::{InterfaceAddress, Kind, Link};
use crate::sys::routing_policy::RoutingPolicy;
use crate::table::registry::Tables;
use crate::table::tables::address;

pub(super) const UNREACHABLE: map::HostRoute = map::HostRoute {
    interface: 0,
    ifindex: 0,
    mtu: 0,
    flags: 0,
    first_port: 0,
    source: [0; 16],
    next_hop: [0; 16],
};

/// The host's interfaces and addresses, and its lowest port for masquerading.
pub(crate) struct Host<'a> {
    pub(crate) links: &'a BTreeMap<u32, Link>,
    pub(crate) addresses: &'a [InterfaceAddress],
    pub(crate) first_port: u32,
}

impl Host<'_> {
    pub(crate) fn lower(&self, mut routes: Vec<HostRoute>, policy: &RoutingPolicy, nodes: &BTreeSet<IpAddr>) -> Tables {
        // The tap of the ready routes vanishes with the daemon. The standby device has the same ones.
        let is_transient = |link: &Link| link.mac == EXPORT_MAC && link.kind == Kind::Tun;
        routes.retain(|it| is_global(it) && !self.links.get(&it.ifindex).is_some_and(is_transient));
        routes.sort_by_key(|it| Reverse(it.metric));
        let mut tables = Tables::default();
        rule_tables::lower(self, &routes, policy, &mut tables);
        routes.retain(HostRoute::is_main);
        let own = routes.iter().filter(|it| it.local).map(|it| it.prefix);
        let node = |prefix: IpNet| map::HostRoute {
            flags: HOST_ROUTE_NODE,
            ifindex: self
                .addresses
                .iter()
                .find(|it| it.ip == prefix.addr())
                .map_or(0, |it| it.ifindex),
            ..UNREACHABLE
        };
        for route in &routes {
            let mut value = self.route(route).unwrap_or(UNREACHABLE);
            let is_announced = self.links.get(&route.ifindex).is_some_and(|it| it.mac == EXPORT_MAC);
            value.flags |= flag(is_announced, HOST_ROUTE_ANNOUNCED);
            tables.host_routes.insert(routes::key(&route.prefix), value);
        }
        tables.host_routes.extend(
            own.chain(nodes.iter().copied().map(IpNet::from))
                .map(|it| (routes::key(&it), node(it))),
        );
        tables
    }

    /// The interfaces on which replies to masqueraded packets may arrive.
    pub(crate) fn interfaces(&self, routes: &[HostRoute]) -> BTreeSet<u32> {
        let usable = routes.iter().filter(|it| is_global(it) && self.route(it).is_some());
        let all = usable.flat_map(|it| it.other_interfaces.iter().chain([&it.ifindex]));
        all.copied()
            .filter(|it| self.links.get(it).is_some_and(carries_ip))
            .collect()
    }

    pub(super) fn route(&self, route: &HostRoute) -> Option<map::HostRoute> {
        let link = self.links.get(&route.ifindex).filter(|link| carries_ip(link))?;
        Some(map::HostRoute {
            interface: fnv1a(link.name.as_bytes()),
            ifindex: link.ifindex,
            mtu: route.mtu.unwrap_or(link.mtu).min(link.mtu),
            flags: flag(route.gateway.is_none(), HOST_ROUTE_ON_LINK)
                | flag(link.is_bare, HOST_ROUTE_BARE)
                | flag(
                    route.gateway.is_some() && !route.other_interfaces.is_empty(),
                    HOST_ROUTE_MULTIPATH,
                ),
            next_hop: route.gateway.map_or([0; 16], address),
            first_port: self.first_port,
            source: address(route.source.or_else(|| self.source(route))?),
        })
    }

    /// Chooses a route's source address. In order of priority, it should be: not deprecated, on the route's interface,
    /// in the next hop's subnet, and not unique-local.
    fn source(&self, route: &HostRoute) -> Option<IpAddr> {
        let hop = route.gateway.unwrap_or_else(|| route.prefix.addr());
        let usable = self.addresses.iter().filter(|it| {
            it.ip.is_ipv4() == route.prefix.addr().is_ipv4()
                && !is_link_local(it.ip)
                && !it.ip.is_loopback()
                && !it.tentative
        });
        let rank = |it: &&InterfaceAddress| {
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

fn carries_ip(link: &Link) -> bool {
    link.mac != [0; 6] || link.is_bare
}

pub(super) fn is_global(route: &HostRoute) -> bool {
    !is_link_local(route.prefix.addr()) && !route.prefix.addr().is_multicast()
}

/// Divides the source ports with which gateways in mode `host` masquerade into one slice per domain. A domain keeps its
/// slice, and one spare slice is left for the next domain.
pub(crate) fn shares(
    installed: &BTreeMap<u32, HostShare>,
    domains: &BTreeSet<u32>,
    first_port: u32,
) -> BTreeMap<u32, HostShare> {
    const SLICES_MIN: u32 = 4;
    let kept = |domain| installed.get(domain).map(|it| it.slice);
    let taken: BTreeSet<u32> = domains.iter().filter_map(kept).collect();
    let mut free = (0..).filter(|slice| !taken.contains(slice));
    let mut assigned: BTreeMap<u32, u32> = domains
        .iter()
        .filter_map(|it| Some((*it, kept(it).or_else(|| free.next())?)))
        .collect();
    let Some(slices) = assigned.values().max().map(|last| SLICES_MIN.max(last + 2)) else {
        return BTreeMap::new();
    };
    assigned.insert(HOST_DOMAIN, 0);
    assigned
        .into_iter()
        .map(|(domain, slice)| {
            (
                domain,
                HostShare {
                    first_port,
                    slice,
                    slices,
                },
            )
        })
        .collect()
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_keeps_its_port_slice_when_other_domains_change() {
        let mut installed = BTreeMap::new();
        for (domains, slices, count) in [
            (&[7][..], &[0][..], 4),
            (&[3, 7], &[1, 0], 4),
            (&[1, 2, 3], &[0, 2, 1], 4),
            (&[1, 2, 3, 4], &[0, 2, 1, 3], 5),
        ] {
            installed = shares(&installed, &domains.iter().copied().collect(), 61_000);
            assert_eq!(Vec::from_iter(domains.iter().map(|it| installed[it].slice)), slices);
            assert_eq!(installed[&HOST_DOMAIN].slices, count);
        }
        assert!(shares(&installed, &BTreeSet::new(), 61_000).is_empty());
    }

    #[test]
    fn source_is_neither_tentative_nor_deprecated() {
        let owned = |ip: &str, tentative, deprecated| InterfaceAddress {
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
            ..HostRoute::default()
        };
        assert_eq!(host.source(&route), Some(addresses[2].ip));
    }
}
