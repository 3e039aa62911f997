//! Chooses among the ECMP next hops to a host.
//!
//! Tunnel packets may arrive on any of them. They leave through the one that the kernel picks for the tunnel's
//! addresses, or through another if that one has lost its carrier.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rtnetlink::packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteNextHop, RouteNextHopFlags};

use super::nexthop::Ends;
use crate::error::Error;
use crate::sys::netlink::{Link, Netlink, Route, hop_gateway, route_mtu};

/// The interfaces that lead to each tunnel's peer, by tunnel ID.
pub(crate) type Uplinks = BTreeMap<u32, BTreeSet<u32>>;

/// The routing to one peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PeerRoute {
    /// The route that outgoing packets take; `None` if there is none.
    pub(crate) route: Option<Route>,
    /// The interfaces on which incoming packets may arrive.
    pub(crate) uplinks: BTreeSet<u32>,
}

impl Netlink {
    /// Looks up the route and the uplinks of a tunnel.
    pub(crate) async fn peer_route(&self, ends: Ends, links: &BTreeMap<u32, Link>) -> Result<PeerRoute, Error> {
        let Some(route) = self.route(ends.0, ends.1).await? else {
            return Ok(PeerRoute::default());
        };
        let hops = self.next_hops(ends).await?;
        let mut uplinks: BTreeSet<u32> = hops.iter().map(|hop| hop.ifindex).collect();
        let route = choose(route, &hops, links, ends.1);
        uplinks.insert(route.ifindex);
        Ok(PeerRoute {
            route: Some(route),
            uplinks,
        })
    }

    /// The next hops of a multipath route; empty for an ordinary route.
    async fn next_hops(&self, (local, remote): Ends) -> Result<Vec<Route>, Error> {
        // Request the whole FIB entry, and not only the next hop chosen for these addresses.
        let entry = self.lookup(local, remote, RouteFlags::FibMatch).await?;
        Ok(entry.as_ref().map(parse_next_hops).unwrap_or_default())
    }
}

fn parse_next_hops(message: &RouteMessage) -> Vec<Route> {
    let hops = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::MultiPath(hops) => Some(hops),
        _ => None,
    });
    let mtu = route_mtu(message);
    let usable = |hop: &&RouteNextHop| !hop.flags.contains(RouteNextHopFlags::Dead);
    let hops = hops.into_iter().flatten().filter(usable);
    hops.map(|hop| Route {
        ifindex: hop.interface_index,
        gateway: hop_gateway(hop),
        mtu,
    })
    .collect()
}

/// Keeps the kernel's choice if its link has a carrier. Otherwise picks a next hop that has one, spreading peers by
/// address.
fn choose(route: Route, hops: &[Route], links: &BTreeMap<u32, Link>, remote: IpAddr) -> Route {
    let lives = |ifindex| links.get(&ifindex).is_some_and(|link: &Link| link.up && link.carrier);
    if lives(route.ifindex) {
        return route;
    }
    let living: Vec<&Route> = hops.iter().filter(|hop| lives(hop.ifindex)).collect();
    let last = match remote {
        IpAddr::V4(v4) => v4.octets()[3],
        IpAddr::V6(v6) => v6.octets()[15],
    };
    let chosen = living.get(usize::from(last) % living.len().max(1));
    chosen.map_or(route, |hop| **hop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hop(ifindex: u32) -> Route {
        Route {
            ifindex,
            gateway: Some([198, 51, 100, ifindex as u8].into()),
            mtu: None,
        }
    }

    fn links(alive: &[u32]) -> BTreeMap<u32, Link> {
        let link = |ifindex| Link {
            ifindex,
            up: true,
            carrier: alive.contains(&ifindex),
            ..Link::default()
        };
        (2..=4).map(|ifindex| (ifindex, link(ifindex))).collect()
    }

    #[test]
    fn next_hop_with_a_carrier_is_preferred() {
        let hops = [hop(2), hop(3), hop(4)];
        let remote = |last| IpAddr::from([192, 0, 2, last]);
        let chosen = |hops: &[Route], alive: &[u32], last| choose(hop(2), hops, &links(alive), remote(last)).ifindex;
        assert_eq!(chosen(&hops, &[2, 3, 4], 7), 2, "the kernel's choice");
        assert_eq!(chosen(&hops, &[3], 7), 3);
        assert_eq!(
            [0, 1].map(|last| chosen(&hops, &[3, 4], last)),
            [3, 4],
            "peers are spread"
        );
        assert_eq!(chosen(&hops, &[], 7), 2, "no link has a carrier");
        assert_eq!(chosen(&[], &[3, 4], 7), 2, "the route is not multipath");
    }

    #[test]
    fn dead_next_hops_are_skipped() {
        let next = |ifindex, flags| {
            let mut hop = RouteNextHop::default();
            (hop.interface_index, hop.flags) = (ifindex, flags);
            hop
        };
        let mut message = RouteMessage::default();
        let hops = vec![next(2, RouteNextHopFlags::Dead), next(3, RouteNextHopFlags::OnLink)];
        message.attributes.push(RouteAttribute::MultiPath(hops));
        let parsed: Vec<u32> = parse_next_hops(&message).iter().map(|hop| hop.ifindex).collect();
        assert_eq!(parsed, [3]);
    }
}
