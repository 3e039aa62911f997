//! The ways of an outside packet: tunnels to and from gateway nodes, and the external interface.

use aya_ebpf::maps::lpm_trie::Key;
use datapath_common::gateway::{
    EXIT_HAIRPIN, EXIT_LINK, EXIT_ROUTE, External, GATEWAY_BGP, GATEWAY_ROUTES, Gateway, HOST_ROUTE_NODE,
    HOST_ROUTE_ON_LINK, HostRoute, NODES_MAX, RULE_TABLES, Uplink, traffic_key,
};
use datapath_common::{Address, FLOW_ENCAPSULATE, Reason, RouteKey, Segment, slot};

use super::{bgp, on_link};
use crate::base::address::{self, aligned};
use crate::base::entry;
use crate::base::maps::{EXTERNALS, HOST_ROUTES};
use crate::base::owner::{family, mac_bytes, mac_words, same};
use crate::base::walk::{On, Walk};
use crate::base::words::copy;
use crate::output::encap::{self, Tunnel};
use crate::stage::route::WHOLE;
use crate::stage::switch::segment_of;

#[inline(always)]
pub fn trie_key(address: &Address, v4: bool) -> Key<RouteKey> {
    let words = aligned(address);
    Key::new(
        WHOLE,
        RouteKey {
            router: [0; 4],
            family: family(v4),
            address: address::address(words),
        },
    )
}

#[inline(never)]
pub fn external(address: &Address, v4: bool) -> Option<&'static External> {
    EXTERNALS.get(trie_key(address, v4))
}

#[inline(never)]
pub fn host_route(address: &Address, v4: bool) -> Option<&'static HostRoute> {
    HOST_ROUTES.get(trie_key(address, v4))
}

/// The route to which the host's rules lead. `ports` has the destination port in its lower half.
#[inline(never)]
pub fn route_by_rules(address: &Address, v4: bool, protocol: u32, ports: u32) -> Option<&'static HostRoute> {
    let traffic = address::mapped(traffic_key(protocol as u8, ports as u16).to_be());
    let mut key = trie_key(&traffic, true);
    key.data.router = RULE_TABLES.to_be_bytes();
    let table = HOST_ROUTES.get(&key).map_or(0, |it| it.ifindex);
    key = trie_key(address, v4);
    key.data.router = table.to_be_bytes();
    HOST_ROUTES.get(&key)
}

#[inline(always)]
pub fn is_node(address: &Address, v4: bool) -> bool {
    host_route(address, v4).is_some_and(|route| route.flags & HOST_ROUTE_NODE != 0)
}

/// The uplink of an external address, if that uses this interface.
#[inline(always)]
fn uplink_on(ifindex: u32, external: &External) -> Option<&'static Uplink> {
    entry::uplink(entry::gateway(external.vni)?.uplink).filter(|uplink| uplink.ifindex == ifindex)
}

/// Whether this node takes packets for an external address from this interface.
#[inline(never)]
pub fn receives_on(ifindex: u32, external: &External) -> bool {
    entry::gateway(external.vni).is_some_and(|gateway| match gateway.flags & GATEWAY_BGP {
        0 => entry::uplink(gateway.uplink).is_some_and(|uplink| uplink.ifindex == ifindex),
        _ => bgp::is_node_of(gateway),
    })
}

/// The uplink that announces an address on this interface.
#[inline(always)]
pub fn announcer(ifindex: u32, address: &Address, v4: bool) -> Option<&'static Uplink> {
    let external = external(address, v4).filter(|_| !is_node(address, v4))?;
    uplink_on(ifindex, external).filter(|uplink| uplink.announces != 0)
}

/// Assigns the packet to a domain and one of its segments.
#[inline(never)]
pub fn enter(walk: &mut Walk, domain: u32, vni: u32) -> Option<&'static Segment> {
    walk.depends(On::Domain, slot::domain(domain));
    walk.depends(On::Source, slot::domain(domain));
    let segment = entry::segment(vni).filter(|segment| segment.domain == domain)?;
    (walk.owner.domain, walk.flow.domain, walk.source_vni) = (domain, domain, vni);
    segment_of(walk, segment);
    Some(segment)
}

/// Makes the flow depend on the station in `source_vni` and `source_mac`.
#[inline(always)]
pub fn depend_on_station(walk: &mut Walk) {
    walk.depends(
        On::Destination,
        slot::station(walk.source_vni, mac_bytes(walk.source_mac)),
    );
}

/// The `FRAME_*` and number of the transit frame that arrived.
#[inline(always)]
pub fn header(walk: &Walk) -> (u8, u32) {
    let [_, kind, a, b, c, d, ..] = walk.flow.frame;
    (kind, u32::from_be_bytes([a, b, c, d]))
}

/// Sends the packet to a peer in a transit frame.
#[inline(always)]
pub fn tunnel(walk: &mut Walk, peer: u32, vni: u32, (kind, number): (u8, u32)) -> Result<(), Reason> {
    let [a, b, c, d] = number.to_be_bytes();
    leave(walk, 0, peer);
    set_macs(walk, [2, kind, a, b, c, d], mac_bytes(walk.source_mac));
    walk.flow.vni = vni;
    fit_tunnel(walk)
}

/// Lowers the flow's MTU to its tunnel's, because `emit` cannot send ICMP errors.
#[inline(never)]
pub fn fit_tunnel(walk: &mut Walk) -> Result<(), Reason> {
    Tunnel::to(walk.flow.target, &walk.flow, 0)?;
    walk.flow.mtu = walk.flow.mtu.min(encap::room(&walk.flow));
    Ok(())
}

/// Sends the packet from this node to the outside. `Nat::leaves` has its external source.
#[inline(always)]
pub fn exit(walk: &mut Walk, gateway: &Gateway) -> Result<(), Reason> {
    match gateway.flags & GATEWAY_BGP {
        0 => exit_to_segment(
            walk,
            entry::uplink(gateway.uplink).ok_or(Reason::NoGateway)?,
            gateway.flags,
        ),
        _ => bgp::exit(walk),
    }
}

#[inline(never)]
fn exit_to_segment(walk: &mut Walk, uplink: &Uplink, gateway_flags: u32) -> Result<(), Reason> {
    let (v4, ifindex) = (walk.ip.v4(), uplink.ifindex);
    let next_hop = if v4 { uplink.next_hops[1] } else { uplink.next_hops[0] };
    if ifindex == 0 || same(mac_words(&next_hop), [0; 3]) {
        return Err(Reason::NoGateway);
    }
    leave(walk, EXIT_LINK, ifindex);
    set_macs(walk, next_hop, uplink.mac);
    let route = host_route(&walk.key.destination, v4);
    let (flags, here) = route.map_or((0, false), |it| (it.flags, it.ifindex == ifindex));
    if flags & HOST_ROUTE_NODE != 0 && !walk.nat.answers {
        return Err(Reason::GatewayDestination);
    }
    if flags & HOST_ROUTE_ON_LINK != 0 && here {
        walk.flow.actions.exit = EXIT_ROUTE;
    }
    if flags & HOST_ROUTE_NODE != 0 && here
        || external(&walk.key.destination, v4).is_some_and(|it| uplink_on(ifindex, it).is_some())
    {
        walk.flow.actions.exit = EXIT_HAIRPIN;
        let [.., a, b, c, d, e, f] = walk.flow.leaves;
        set_destination(walk, [a, b, c, d, e, f]);
    } else if walk.flow.actions.exit == EXIT_LINK
        && on_link::is_near(&walk.key.destination, &walk.nat.leaves.source, v4)
        && let Some(neighbour) = on_link::resolve(walk, ifindex)
    {
        set_destination(walk, neighbour.mac);
    } else if walk.flow.actions.exit == EXIT_LINK && gateway_flags & GATEWAY_ROUTES != 0 {
        return follow_static_route(walk, ifindex);
    }
    Ok(())
}

/// Replaces the default next hop if the gateway has a route to the destination.
#[inline(never)]
fn follow_static_route(walk: &mut Walk, ifindex: u32) -> Result<(), Reason> {
    let mut key = trie_key(&walk.key.destination, walk.ip.v4());
    key.data.router = walk.source_vni.to_be_bytes();
    if let Some(route) = EXTERNALS.get(&key) {
        (walk.nat.neighbour.vni, walk.nat.soft_state) = (ifindex, true);
        copy(&mut walk.nat.neighbour.address, &route.inner);
        let hop = entry::on_link(&walk.nat.neighbour).filter(|hop| !same(mac_words(&hop.mac), [0; 3]));
        set_destination(walk, hop.ok_or(Reason::NoGateway)?.mac);
    }
    Ok(())
}

#[inline(always)]
fn set_destination(walk: &mut Walk, mac: [u8; 6]) {
    let [.., a, b, c, d, e, f] = walk.flow.leaves;
    set_macs(walk, mac, [a, b, c, d, e, f]);
}

/// Records that the destination is no local workload.
#[inline(always)]
pub fn leave(walk: &mut Walk, exit: u32, target: u32) {
    walk.flow.flags |= FLOW_ENCAPSULATE;
    (walk.flow.actions.exit, walk.flow.target, walk.flow.endpoint) = (exit, target, 0);
}

#[inline(always)]
pub fn set_macs(walk: &mut Walk, [a, b, c, d, e, f]: [u8; 6], [g, h, i, j, k, l]: [u8; 6]) {
    walk.flow.leaves = [a, b, c, d, e, f, g, h, i, j, k, l];
}

/// Uses the external segment to reach a gateway node that is unreachable on the underlay.
#[inline(never)]
pub fn relay(walk: &mut Walk, peer: u32) -> Option<()> {
    let gateway = entry::gateway(walk.source_vni)?;
    let position = gateway.nodes.iter().position(|node| *node == peer)?;
    let uplink = entry::uplink(gateway.uplink)?;
    let mac = uplink.relays[position % NODES_MAX];
    if same(mac_words(&mac), [0; 3]) {
        return None;
    }
    leave(walk, EXIT_LINK, uplink.ifindex);
    set_macs(walk, mac, uplink.mac);
    Some(())
}
