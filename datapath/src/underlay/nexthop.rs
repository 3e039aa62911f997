//! Resolves the route, next hop and MAC addresses of each tunnel.
//!
//! The kernel keeps the next hops resolved as managed neighbours. For an unresolved one, the programs fall back to the
//! kernel's own lookup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::{PEER_RESOLVED, Peer};
use rtnetlink::NeighbourMessageBuilder;
use rtnetlink::packet_route::neighbour::{NeighbourAttribute, NeighbourExtFlags, NeighbourFlags, NeighbourState};
use rtnetlink::packet_route::route::RouteProtocol;
use tracing::debug;

use super::uplink::Uplinks;
use crate::error::Error;
use crate::sys::netlink::{Kind, Link, Neighbour, Neighbours, Netlink, OUR_PROTOCOL, Route};
use crate::table::tables::{address, ip};

/// The local and the remote address of a tunnel.
pub(crate) type Ends = (IpAddr, IpAddr);

/// Looks up each tunnel's current route and the interfaces on which it may arrive. Also asks the kernel to keep the
/// next hops resolved.
pub(crate) async fn route_peers(
    netlink: &Netlink,
    links: &BTreeMap<u32, Link>,
    tunnels: &BTreeMap<u32, Ends>,
) -> Result<(BTreeMap<u32, Peer>, Uplinks), Error> {
    let neighbours = if tunnels.is_empty() {
        Neighbours::new()
    } else {
        netlink.neighbours().await?
    };
    let mut peers = BTreeMap::new();
    let mut uplinks = Uplinks::new();
    for (number, ends) in tunnels {
        let way = netlink.peer_route(*ends, links).await?;
        let peer = peer(*ends, way.route, links, &neighbours);
        keep_resolved(netlink, &peer, links, &neighbours).await;
        peers.insert(*number, peer);
        uplinks.insert(*number, way.uplinks);
    }
    Ok((peers, uplinks))
}

/// Updates the tunnels' MAC addresses from `neighbours`, without changing their routes.
pub(crate) fn resolve_peers(
    peers: &BTreeMap<u32, Peer>,
    links: &BTreeMap<u32, Link>,
    neighbours: &Neighbours,
) -> BTreeMap<u32, Peer> {
    peers
        .iter()
        .map(|(number, peer)| (*number, resolved(*peer, links, neighbours)))
        .collect()
}

fn peer(ends: Ends, route: Option<Route>, links: &BTreeMap<u32, Link>, neighbours: &Neighbours) -> Peer {
    // A route through the loopback interface cannot reach another host.
    let route = route.filter(|route| {
        links
            .get(&route.ifindex)
            .is_some_and(|link| link.kind != Kind::Loopback)
    });
    let link_mtu = route
        .and_then(|route| links.get(&route.ifindex))
        .map_or(0, |link| link.mtu);
    let unresolved = Peer {
        local: address(ends.0),
        remote: address(ends.1),
        next_hop: address(route.and_then(|route| route.gateway).unwrap_or(ends.1)),
        ifindex: route.map_or(0, |route| route.ifindex),
        mtu: route
            .and_then(|route| route.mtu)
            .map_or(link_mtu, |mtu| mtu.min(link_mtu)),
        flags: 0,
        source_mac: [0; 6],
        next_hop_mac: [0; 6],
    };
    resolved(unresolved, links, neighbours)
}

fn resolved(peer: Peer, links: &BTreeMap<u32, Link>, neighbours: &Neighbours) -> Peer {
    let ours = links
        .get(&peer.ifindex)
        .map(|link| link.mac)
        .filter(|mac| *mac != [0; 6]);
    let theirs = neighbours
        .get(&(peer.ifindex, ip(peer.next_hop)))
        .and_then(|neighbour| neighbour.mac);
    match ours.zip(theirs) {
        Some((source_mac, next_hop_mac)) => Peer {
            flags: peer.flags | PEER_RESOLVED,
            source_mac,
            next_hop_mac,
            ..peer
        },
        None => Peer {
            flags: peer.flags & !PEER_RESOLVED,
            source_mac: [0; 6],
            next_hop_mac: [0; 6],
            ..peer
        },
    }
}

/// Makes the next hop a managed neighbour, or at least triggers its resolution. Static entries are left alone. A
/// failure only costs speed, because the programs then fall back to the kernel's lookup.
pub(crate) async fn keep_resolved(
    netlink: &Netlink,
    peer: &Peer,
    links: &BTreeMap<u32, Link>,
    neighbours: &Neighbours,
) {
    let next_hop = ip(peer.next_hop);
    let known = neighbours
        .get(&(peer.ifindex, next_hop))
        .is_some_and(|neighbour| neighbour.ours || neighbour.is_static);
    let resolvable = links.get(&peer.ifindex).is_some_and(|link| !link.no_arp);
    if known || !resolvable {
        return;
    }
    let entry = || {
        NeighbourMessageBuilder::new()
            .ifindex(peer.ifindex)
            .destination(next_hop)
            .state(NeighbourState::empty())
            .append_attribute(NeighbourAttribute::Protocol(RouteProtocol::Other(OUR_PROTOCOL)))
    };
    let add = |entry: NeighbourMessageBuilder| netlink.handle.neighbour().replace(entry.build()).execute();
    let managed = NeighbourAttribute::ExtFlags(NeighbourExtFlags::Managed);
    if let Err(refused) = add(entry().append_attribute(managed)).await {
        debug!(%next_hop, %refused, "no managed neighbour");
        if let Err(refused) = add(entry().flags(NeighbourFlags::Use)).await {
            debug!(%next_hop, %refused, "no neighbour");
        }
    }
}

/// Removes our neighbour entries that no tunnel needs, and returns their number.
pub(crate) async fn release_neighbours(netlink: &Netlink, peers: &BTreeMap<u32, Peer>) -> Result<usize, Error> {
    let needed: BTreeSet<(u32, IpAddr)> = peers.values().map(|peer| (peer.ifindex, ip(peer.next_hop))).collect();
    let neighbours = netlink.neighbours().await?;
    let stale = neighbours
        .iter()
        .filter(|(key, Neighbour { ours, .. })| *ours && !needed.contains(key));
    let mut released = 0;
    for ((ifindex, destination), _) in stale {
        match netlink
            .handle
            .neighbour()
            .del_neigh(*ifindex, *destination)
            .execute()
            .await
        {
            Ok(()) => released += 1,
            Err(refused) => debug!(%destination, %refused, "the neighbour stays"),
        }
    }
    Ok(released)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: [u8; 6] = [2, 0, 0, 0, 0, 1];
    const THEIRS: [u8; 6] = [2, 0, 0, 0, 0, 2];

    fn ends() -> Ends {
        ([192, 0, 2, 1].into(), [198, 51, 100, 1].into())
    }

    fn links() -> BTreeMap<u32, Link> {
        let uplink = Link {
            ifindex: 2,
            name: "eth0".into(),
            mac: OURS,
            mtu: 1500,
            ..Link::default()
        };
        let lo = Link {
            ifindex: 1,
            name: "lo".into(),
            mtu: 65_536,
            kind: Kind::Loopback,
            ..Link::default()
        };
        [(1, lo), (2, uplink)].into()
    }

    fn neighbours(ip: [u8; 4]) -> Neighbours {
        [(
            (2, ip.into()),
            Neighbour {
                mac: Some(THEIRS),
                ours: false,
                is_static: false,
            },
        )]
        .into()
    }

    #[test]
    fn a_gateway_is_the_next_hop_and_resolves() {
        let route = Route {
            ifindex: 2,
            gateway: Some([192, 0, 2, 254].into()),
            mtu: Some(1400),
        };
        let peer = peer(ends(), Some(route), &links(), &neighbours([192, 0, 2, 254]));
        assert_eq!(ip(peer.next_hop), IpAddr::from([192, 0, 2, 254]));
        assert_eq!((peer.ifindex, peer.mtu, peer.flags), (2, 1400, PEER_RESOLVED));
        assert_eq!((peer.source_mac, peer.next_hop_mac), (OURS, THEIRS));
    }

    #[test]
    fn on_link_peer_is_its_own_next_hop() {
        let route = Route {
            ifindex: 2,
            gateway: None,
            mtu: None,
        };
        let peer = peer(ends(), Some(route), &links(), &Neighbours::new());
        assert_eq!(peer.next_hop, peer.remote);
        assert_eq!((peer.mtu, peer.flags, peer.next_hop_mac), (1500, 0, [0; 6]));
    }

    #[test]
    fn missing_or_loopback_route_leaves_the_tunnel_unrouted() {
        for route in [
            None,
            Some(Route {
                ifindex: 1,
                gateway: None,
                mtu: None,
            }),
        ] {
            let peer = peer(ends(), route, &links(), &Neighbours::new());
            assert_eq!((peer.ifindex, peer.flags), (0, 0));
        }
    }

    #[test]
    fn failed_neighbour_clears_the_next_hop_mac() {
        let route = Route {
            ifindex: 2,
            gateway: None,
            mtu: None,
        };
        let before = [(1, peer(ends(), Some(route), &links(), &neighbours([198, 51, 100, 1])))].into();
        let after = resolve_peers(&before, &links(), &Neighbours::new());
        assert_eq!((after[&1].flags, after[&1].next_hop_mac), (0, [0; 6]));
    }
}
