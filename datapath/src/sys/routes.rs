//! Gateway routes in the main table of the current namespace.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol};

use super::netlink::{Netlink, OUR_PROTOCOL, READ_MAX, at_most};
use crate::error::Error;

/// A prefix and its gateway.
pub(crate) type Via = (IpNet, IpAddr);

/// A route through a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) via: Via,
    /// We added it.
    pub(crate) ours: bool,
    pub(crate) metric: u32,
}

/// The routes through an interface of this thread's namespace. Only the start of a long table is read, which holds the
/// default routes; adding a route that was missed fails with `EEXIST`.
pub(crate) async fn routes(ifindex: u32) -> Result<Vec<Route>, Error> {
    let mut routes = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let netlink = Netlink::connect()?;
        let listed = at_most(READ_MAX, netlink.dump_routes(family)).await;
        let listed = listed.map_err(Error::netlink("list the routes in the namespace"))?;
        routes.extend(listed.iter().filter_map(|message| parse(message, ifindex)));
    }
    Ok(routes)
}

impl Netlink {
    pub(crate) async fn add_route(&self, ifindex: u32, (to, gateway): Via, metric: Option<u32>) -> Result<(), Error> {
        let mut message = message(ifindex, to, gateway);
        message.attributes.extend(metric.map(RouteAttribute::Priority));
        let added = self.handle.route().add(message).execute().await;
        added.map_err(Error::netlink(format!(
            "add the route to {to} via {gateway} in the namespace"
        )))
    }

    /// Removes a route. Succeeds if it does not exist.
    pub(crate) async fn remove_route(&self, ifindex: u32, (to, gateway): Via) -> Result<(), Error> {
        let removed = self.handle.route().del(message(ifindex, to, gateway)).execute().await;
        match removed.map_err(Error::netlink(format!(
            "remove the route to {to} via {gateway} in the namespace"
        ))) {
            Err(e) if e.errno() == Some(nix::libc::ESRCH) => Ok(()),
            other => other,
        }
    }
}

fn message(ifindex: u32, to: IpNet, gateway: IpAddr) -> RouteMessage {
    let ours = RouteProtocol::Other(OUR_PROTOCOL);
    let mut message = match gateway {
        IpAddr::V4(v4) => RouteMessageBuilder::<Ipv4Addr>::new_static()
            .gateway(v4)
            .protocol(ours)
            .build(),
        IpAddr::V6(v6) => RouteMessageBuilder::<Ipv6Addr>::new_static()
            .gateway(v6)
            .protocol(ours)
            .build(),
    };
    message.header.destination_prefix_length = to.prefix_len();
    message.attributes.extend([
        RouteAttribute::Destination(to.addr().into()),
        RouteAttribute::Oif(ifindex),
    ]);
    message
}

fn parse(message: &RouteMessage, ifindex: u32) -> Option<Route> {
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(v4) => Some(IpAddr::V4(*v4)),
        RouteAddress::Inet6(v6) => Some(IpAddr::V6(*v6)),
        _ => None,
    };
    let (header, mut to, mut gateway, mut metric) = (&message.header, None, None, 0);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = ip(address),
            RouteAttribute::Gateway(address) => gateway = ip(address),
            RouteAttribute::Priority(priority) => metric = *priority,
            _ => {}
        }
    }
    let is_here =
        header.table == RouteHeader::RT_TABLE_MAIN && message.attributes.contains(&RouteAttribute::Oif(ifindex));
    is_here.then_some(Route {
        via: (
            IpNet::new(to.or(gateway)?, header.destination_prefix_length)
                .ok()?
                .trunc(),
            gateway?,
        ),
        ours: header.protocol == RouteProtocol::Other(OUR_PROTOCOL),
        metric,
    })
}
