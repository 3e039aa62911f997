//! Reads the host's own routes and its range of ephemeral ports.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt as _;
use ipnet::IpNet;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteNextHopFlags, RouteType,
};

use super::netlink::{Netlink, gateway, route_mtu};
use crate::error::Error;

/// Maximum number of routes kept per family. Beyond it only default and local routes are kept, which suffices for a
/// full BGP table.
const ROUTES_MAX: usize = 16_384;
/// The first port above the kernel's default ephemeral range.
const DEFAULT_FIRST_PORT: u32 = 61_000;
const PORTS_MIN: u32 = 1024;

/// A route of the main table, or a local route.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostRoute {
    pub(crate) prefix: IpNet,
    pub(crate) local: bool,
    /// 0 unless it is a unicast route.
    pub(crate) ifindex: u32,
    pub(crate) gateway: Option<IpAddr>,
    /// The interfaces of its other next hops, on which replies may arrive too.
    pub(crate) other_interfaces: Vec<u32>,
    pub(crate) source: Option<IpAddr>,
    pub(crate) mtu: Option<u32>,
    pub(crate) metric: u32,
}

impl Netlink {
    pub(crate) async fn host_routes(&self) -> Result<Vec<HostRoute>, Error> {
        let mut routes = Vec::new();
        for (request, any) in [
            (
                RouteMessageBuilder::<Ipv4Addr>::new().build(),
                IpAddr::from(Ipv4Addr::UNSPECIFIED),
            ),
            (
                RouteMessageBuilder::<Ipv6Addr>::new().build(),
                Ipv6Addr::UNSPECIFIED.into(),
            ),
        ] {
            let (family, most) = (request.header.address_family, routes.len() + ROUTES_MAX);
            let mut messages = std::pin::pin!(self.handle.route().get(request).execute());
            while let Some(message) = messages.try_next().await.map_err(Error::netlink("list routes"))? {
                let route = parse(&message, any).filter(|_| message.header.address_family == family);
                routes.extend(route.filter(|it| routes.len() < most || it.local || it.prefix.prefix_len() == 0));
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
        mtu: route_mtu(message),
        ..HostRoute::default()
    };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address)?,
            RouteAttribute::PrefSource(address) => route.source = ip(address),
            RouteAttribute::Oif(ifindex) => route.ifindex = *ifindex,
            RouteAttribute::Priority(metric) => route.metric = *metric,
            RouteAttribute::MultiPath(hops) => {
                let hop = hops.iter().find(|hop| {
                    !hop.flags
                        .intersects(RouteNextHopFlags::Dead | RouteNextHopFlags::Linkdown)
                })?;
                (route.ifindex, route.gateway) = (hop.interface_index, hop.attributes.iter().find_map(gateway));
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
        route.ifindex = 0;
    }
    route.prefix = IpNet::new(destination, header.destination_prefix_length).ok()?;
    (header.table == RouteHeader::RT_TABLE_MAIN || route.local && route.prefix.prefix_len() > 0).then_some(route)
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
