//! Reads the host's own routes and its range of ephemeral ports.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt as _;
use ipnet::IpNet;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteNextHopFlags, RouteType,
};

use super::netlink::{Netlink, gateway, hop_gateway, route_mtu};
use super::nexthops::{self, NextHop};
use crate::error::Error;

/// Maximum number of routes kept per family, table and routing protocol. Beyond it only default and local routes are
/// kept, which suffices for a full BGP table.
const ROUTES_MAX: usize = 16_384;
/// The first port above the kernel's default ephemeral range.
const DEFAULT_FIRST_PORT: u32 = 61_000;
const PORTS_MIN: u32 = 1024;

pub(crate) const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;

/// A route of any table.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostRoute {
    pub(crate) prefix: IpNet,
    pub(crate) local: bool,
    /// The lookup continues with the next routing rule.
    pub(crate) throws: bool,
    /// 0 unless it is a unicast route.
    pub(crate) ifindex: u32,
    pub(crate) gateway: Option<IpAddr>,
    /// The interfaces of its other next hops, on which replies may arrive too.
    pub(crate) other_interfaces: Vec<u32>,
    pub(crate) source: Option<IpAddr>,
    pub(crate) mtu: Option<u32>,
    pub(crate) metric: u32,
    pub(crate) table: u32,
    /// All of its usable next hops; empty unless it is a unicast route.
    pub(crate) hops: Vec<NextHop>,
    /// Set if only a nexthop object has the next hops, as with `nexthop_compat_mode=0`.
    pub(crate) nexthop_id: Option<u32>,
}

impl HostRoute {
    /// Whether the host uses it under the default routing rules.
    pub(crate) fn is_main(&self) -> bool {
        self.table == MAIN_TABLE || self.local && self.prefix.prefix_len() > 0
    }

    fn set_hops(&mut self, hops: Vec<NextHop>) {
        let first = hops.first().copied().unwrap_or_default();
        (self.ifindex, self.gateway, self.hops) = (first.ifindex, first.gateway, hops);
    }
}

impl Netlink {
    /// The local routes, and those of the main table and of the other wanted ones.
    pub(crate) async fn host_routes(&self, is_wanted: impl Fn(u32) -> bool) -> Result<Vec<HostRoute>, Error> {
        let mut routes = Vec::new();
        for any in [IpAddr::from(Ipv4Addr::UNSPECIFIED), Ipv6Addr::UNSPECIFIED.into()] {
            let mut counts = BTreeMap::<_, usize>::new();
            let mut messages = std::pin::pin!(self.dump_routes(any.into()));
            while let Some(message) = messages.try_next().await.map_err(Error::netlink("list routes"))? {
                let Some(route) = parse(&message, any).filter(|it| it.is_main() || is_wanted(it.table)) else {
                    continue;
                };
                let count = counts
                    .entry((route.table, u8::from(message.header.protocol)))
                    .or_default();
                *count += 1;
                if *count <= ROUTES_MAX || route.local || route.prefix.prefix_len() == 0 {
                    routes.push(route);
                }
            }
        }
        if routes.iter().any(|it| it.nexthop_id.is_some()) {
            let objects = nexthops::read()?;
            for route in &mut routes {
                if let Some(hops) = route.nexthop_id.and_then(|id| objects.get(&id)) {
                    route.other_interfaces = hops.iter().skip(1).map(|it| it.ifindex).collect();
                    route.set_hops(hops.clone());
                }
            }
        }
        Ok(routes)
    }
}

fn parse(message: &RouteMessage, mut destination: IpAddr) -> Option<HostRoute> {
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(v4) => Some(IpAddr::V4(*v4)),
        RouteAddress::Inet6(v6) => Some(IpAddr::V6(*v6)),
        _ => None,
    };
    // The dump also lists learned path MTUs and redirects, and the routes that `ignore_routes_with_linkdown` disables.
    let header = Some(&message.header).filter(|it| !it.flags.intersects(RouteFlags::Cloned | RouteFlags::Dead))?;
    let mut route = HostRoute {
        local: header.kind == RouteType::Local,
        throws: header.kind == RouteType::Throw,
        mtu: route_mtu(message),
        table: header.table.into(),
        ..HostRoute::default()
    };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address)?,
            RouteAttribute::PrefSource(address) => route.source = ip(address),
            RouteAttribute::Oif(ifindex) => route.ifindex = *ifindex,
            RouteAttribute::Priority(metric) => route.metric = *metric,
            RouteAttribute::Table(table) => route.table = *table,
            RouteAttribute::NhId(id) => route.nexthop_id = Some(*id),
            RouteAttribute::MultiPath(hops) => {
                let unusable = RouteNextHopFlags::Dead | RouteNextHopFlags::LinkDown;
                let usable = hops
                    .iter()
                    .filter(|it| !it.flags.intersects(unusable))
                    .map(|it| NextHop {
                        ifindex: it.interface_index,
                        gateway: hop_gateway(it),
                    });
                route.set_hops(Some(Vec::from_iter(usable)).filter(|it| !it.is_empty())?);
                route.other_interfaces = hops
                    .iter()
                    .map(|it| it.interface_index)
                    .filter(|it| *it != route.ifindex)
                    .collect();
            }
            other => route.gateway = route.gateway.or_else(|| gateway(other)),
        }
    }
    if header.kind != RouteType::Unicast {
        (route.ifindex, route.hops, route.nexthop_id) = Default::default();
    } else if route.ifindex != 0 {
        route.nexthop_id = None;
        if route.hops.is_empty() {
            let (ifindex, gateway) = (route.ifindex, route.gateway);
            route.hops.push(NextHop { ifindex, gateway });
        }
    }
    route.prefix = IpNet::new(destination, header.destination_prefix_length).ok()?;
    Some(route)
}

/// The lowest port for masquerading.
pub(crate) fn first_free_port() -> u32 {
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let last = range
        .split_whitespace()
        .nth(1)
        .and_then(|port| port.parse::<u32>().ok());
    last.filter(|last| last + PORTS_MIN <= u16::MAX.into())
        .map_or(DEFAULT_FIRST_PORT, |last| last + 1)
}
