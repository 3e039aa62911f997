//! Lowers the routes that the routing daemon has learned.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use datapath_common::RouteKey;
use datapath_common::bgp::{EXPORT_MAC, HOPS_MAX, LearnedHop, LearnedRoute};
use ipnet::IpNet;

use super::host_routes::is_global;
use super::routes;
use crate::sys::host_routes::HostRoute;
use crate::sys::netlink::{Link, Neighbours};
use crate::sys::nexthops::NextHop;
use crate::table::registry::Prefix;
use crate::table::tables::address;

/// The usable next hops of each prefix. A blackhole or unreachable route has none.
pub(crate) type NextHops = BTreeMap<IpNet, Vec<NextHop>>;

/// FRR's stand-in for the IPv6 next hop of an IPv4 route. Its static neighbour entry vanishes when FRR stops.
const UNNUMBERED_HOP: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 0, 1));

pub(crate) fn has_unnumbered_hop(route: &HostRoute) -> bool {
    route.hops.iter().any(|it| it.gateway == Some(UNNUMBERED_HOP))
}

/// Replaces FRR's stand-ins with the routers' link-local addresses, which the kernel can resolve by itself.
pub(crate) fn resolve_unnumbered(routes: &mut [HostRoute], neighbours: &Neighbours) {
    let hops = routes.iter_mut().flat_map(|it| &mut it.hops);
    for hop in hops.filter(|it| it.gateway == Some(UNNUMBERED_HOP)) {
        let mac = neighbours.get(&(hop.ifindex, UNNUMBERED_HOP)).and_then(|it| it.mac);
        let mut on_link = neighbours.range((hop.ifindex, UNNUMBERED_HOP)..(hop.ifindex + 1, UNNUMBERED_HOP));
        let router = on_link.find(|((ifindex, address), it)| {
            let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
            *ifindex == hop.ifindex && is_link_local && it.mac.is_some() && (mac.is_none() || it.mac == mac)
        });
        hop.gateway = router.map(|((_, address), _)| *address).or(hop.gateway);
    }
}

/// Selects the best route of each prefix that has a working Ethernet interface.
pub(crate) fn select(mut routes: Vec<HostRoute>, links: &BTreeMap<u32, Link>) -> NextHops {
    let works = |hop: &NextHop| {
        let link = links.get(&hop.ifindex);
        link.is_some_and(|it| it.up && it.carrier && ![[0; 6], EXPORT_MAC].contains(&it.mac))
    };
    routes.retain(|it| is_global(it) && !it.local);
    routes.sort_by_key(|it| Reverse(it.metric));
    let selected = routes.into_iter().filter_map(|route| {
        let mut hops = Vec::from_iter(route.hops.iter().copied().filter(works));
        hops.sort_unstable();
        hops.truncate(HOPS_MAX);
        (route.hops.is_empty() || !hops.is_empty()).then_some((route.prefix, hops))
    });
    // The last of equal prefixes stays.
    selected.fold(NextHops::new(), |mut all, (prefix, hops)| {
        all.insert(prefix, hops);
        all
    })
}

pub(crate) fn lower(selected: &NextHops) -> BTreeMap<Prefix<RouteKey>, LearnedRoute> {
    let route = |hops: &[NextHop]| LearnedRoute {
        count: hops.len() as u32,
        hops: std::array::from_fn(|index| {
            hops.get(index).map_or(LearnedHop::ZERO, |it| LearnedHop {
                ifindex: it.ifindex,
                address: it.gateway.map_or([0; 16], address),
            })
        }),
    };
    selected
        .iter()
        .map(|(prefix, hops)| (routes::key(prefix), route(hops)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn best_route_with_a_working_link_is_selected() {
        let link = |ifindex, mac, carrier| {
            let link = Link {
                ifindex,
                mac,
                carrier,
                up: true,
                ..Link::default()
            };
            (ifindex, link)
        };
        let links = [
            link(1, [2; 6], true),
            link(2, [2; 6], false),
            link(3, [2; 6], true),
            link(4, EXPORT_MAC, true),
        ];
        let hop = |ifindex| NextHop {
            ifindex,
            gateway: "fe80::1".parse().ok(),
        };
        let route = |prefix: &str, metric, interfaces: &[u32]| HostRoute {
            prefix: prefix.parse().unwrap(),
            metric,
            hops: interfaces.iter().copied().map(hop).collect(),
            ..HostRoute::default()
        };
        let routes = vec![
            route("0.0.0.0/0", 20, &[3, 2, 1]),
            route("0.0.0.0/0", 30, &[1]),
            route("::/0", 20, &[2]),
            route("::/0", 30, &[3]),
            route("192.0.2.0/24", 20, &[]),
            route("203.0.113.0/24", 4000, &[4]),
        ];
        let expected = [
            ("0.0.0.0/0", vec![hop(1), hop(3)]),
            ("::/0", vec![hop(3)]),
            ("192.0.2.0/24", Vec::new()),
        ];
        let expected = NextHops::from_iter(expected.map(|(prefix, hops)| (prefix.parse().unwrap(), hops)));
        assert_eq!(select(routes, &links.into()), expected);
    }
}
