//! Packets to the outside: SNAT on the workload's host, and the way out of the gateway node.

use datapath_common::gateway::{
    EXIT_BY_RULE, EXIT_LINK, EXIT_NEXT_HOP, EXIT_ROUTE, EXTERNAL_ROUTED, EXTERNAL_SNAT, FRAME_DIRECT, FRAME_REPLY,
    GATEWAY_BGP, GATEWAY_HOST, GATEWAY_SNAT4, GATEWAY_SNAT6, Gateway, HOST_ROUTE_BARE, HOST_ROUTE_BY_RULE,
    HOST_ROUTE_MULTIPATH, HOST_ROUTE_NODE, NODES_MAX, TRANSIT_OUT,
};
use datapath_common::nat::TRANSLATION_SERVICE;
use datapath_common::{Address, HERE, Reason, slot};

use super::transit::{self, external, host_route, is_node};
use super::{bgp, dnat, entries, ports, search, stale};
use crate::base::entry;
use crate::base::headers::{Ethernet, protocol};
use crate::base::maps::SETTINGS;
use crate::base::owner::{mac_bytes, station};
use crate::base::walk::{On, Walk};
use crate::base::words::{copy, equal};
use crate::conntrack::connection;
use crate::output::encryption;
use crate::parse::icmp::{self, Kind};
use crate::parse::transport::is_icmp;
use crate::stage::answer;

/// Translates the source of a local workload's packet and chooses its way out.
#[inline(always)]
pub fn from_workload(walk: &mut Walk) -> Result<(), Reason> {
    let gateway = entry::gateway(walk.source_vni)
        .filter(|it| it.domain == walk.owner.domain)
        .ok_or(Reason::NoGateway)?;
    release_service(walk);
    if gateway.flags & GATEWAY_HOST != 0 {
        return masquerade(walk, gateway);
    }
    walk.nat.answers = answers(walk);
    if !walk.nat.answers && is_node(&walk.key.destination, walk.ip.v4()) {
        return Err(Reason::GatewayDestination);
    }
    if !walk.nat.stateful {
        choose_source(walk, gateway)?;
    }
    if stale::is_denied(walk)
        || external(&walk.nat.leaves.source, walk.ip.v4()).is_none_or(|it| it.domain != walk.owner.domain)
    {
        return Err(stale::end(walk));
    }
    match choose_node(walk, gateway)? {
        HERE => transit::exit(walk, gateway),
        peer => transit::tunnel(
            walk,
            peer,
            TRANSIT_OUT,
            (
                if walk.nat.answers { FRAME_REPLY } else { FRAME_DIRECT },
                walk.source_vni,
            ),
        ),
    }
}

/// A new connection to a backend outside the domain needs its source translated too, which replaces the entries from `dnat`.
#[inline(never)]
fn release_service(walk: &mut Walk) {
    if walk.nat.stateful && walk.nat.entry.flags == TRANSLATION_SERVICE && !is_routed(walk, &walk.nat.subject.source) {
        entries::remove(&walk.nat.entry.opposite);
        entries::remove(&walk.nat.subject);
        walk.nat.stateful = false;
    }
}

/// Returns the peer number of the gateway node, and lowers the flow's MTU to that node's.
#[inline(always)]
fn choose_node(walk: &mut Walk, gateway: &Gateway) -> Result<u32, Reason> {
    if gateway.flags & GATEWAY_BGP != 0 {
        return bgp::choose_node(walk, gateway);
    }
    let uplink = entry::uplink(gateway.uplink).ok_or(Reason::NoGateway)?;
    walk.flow.mtu = walk.flow.mtu.min(uplink.active_mtu);
    Ok(gateway.nodes[uplink.active as usize % NODES_MAX])
}

/// On a gateway node: checks a transit frame from a workload's host and sends it out.
#[inline(never)]
pub fn from_host(walk: &mut Walk) -> Result<(), Reason> {
    let ((kind, vni), mac) = (transit::header(walk), Ethernet::with(walk.flow.frame, 0).source);
    let source = external(&walk.key.source, walk.ip.v4()).ok_or(Reason::GatewaySource)?;
    transit::enter(walk, source.domain, vni).ok_or(Reason::GatewaySource)?;
    encryption::check_arrival(walk)?;
    walk.source_mac = mac;
    walk.depends(On::Destination, slot::station(vni, mac_bytes(mac)));
    if station(vni, mac).is_none_or(|sender| sender.peer != walk.arrival.host) {
        return Err(Reason::WrongVtep);
    }
    search::learn(walk, source);
    walk.any_client_port = matches!(source.kind, EXTERNAL_SNAT | EXTERNAL_ROUTED);
    walk.nat.answers = kind == FRAME_REPLY;
    copy(&mut walk.nat.leaves.source, &walk.key.source);
    transit::exit(walk, entry::gateway(source.vni).ok_or(Reason::NoGateway)?)
}

/// Whether the packet belongs to a connection that its destination opened, and could not open one to it.
#[inline(always)]
fn answers(walk: &Walk) -> bool {
    (icmp::kind(&walk.ip) == Kind::Error || walk.tracked.reply)
        && equal(&walk.tuple.source, &walk.key.destination)
        && !walk.is_syn()
        && !is_for_tunnel(walk)
}

/// Tunnel endpoints trust a host's address.
#[inline(always)]
fn is_for_tunnel(walk: &Walk) -> bool {
    let port = walk.key.ports & 0xffff;
    walk.key.protocol == protocol::UDP.into()
        && SETTINGS
            .get(0)
            .is_none_or(|it| port == it.port || port == it.geneve_port)
}

/// Whether an inner address leaves untranslated.
#[inline(never)]
pub fn is_routed(walk: &Walk, address: &Address) -> bool {
    external(address, walk.ip.v4())
        .filter(|it| it.kind == EXTERNAL_ROUTED && it.domain == walk.owner.domain)
        .and_then(|it| entry::segment_zone(it.vni))
        == Some(walk.flow.zone)
}

#[inline(always)]
fn choose_source(walk: &mut Walk, gateway: &Gateway) -> Result<(), Reason> {
    if is_routed(walk, &walk.nat.subject.source) {
        return Ok(());
    }
    walk.nat.table_key.number = walk.source_vni;
    copy(&mut walk.nat.table_key.address, &walk.nat.subject.source);
    if let Some(floating) = entry::floating(&walk.nat.table_key) {
        copy(&mut walk.nat.leaves.source, floating);
        (walk.nat.translated, walk.nat.floating) = (true, true);
        return Ok(());
    }
    // The endpoint has lost its floating IP.
    if dnat::may_open(walk) && walk.tracked.reply {
        return Err(stale::end(walk));
    }
    if gateway.flags & if walk.ip.v4() { GATEWAY_SNAT4 } else { GATEWAY_SNAT6 } == 0 {
        answer::no_route(walk);
        return Err(Reason::GatewaySource);
    }
    snat(walk, 0)
}

#[inline(always)]
fn masquerade(walk: &mut Walk, gateway: &Gateway) -> Result<(), Reason> {
    if is_for_tunnel(walk) || is_node(&walk.key.destination, walk.ip.v4()) {
        return Err(Reason::GatewayDestination);
    }
    let route = match transit::route_by_rules(&walk.key.destination, walk.ip.v4(), walk.key.protocol, walk.key.ports) {
        Some(route) if route.ifindex != 0 && (gateway.uplink == 0 || gateway.uplink == route.interface) => route,
        _ => {
            answer::no_route(walk);
            return Err(Reason::Unroutable);
        }
    };
    if !walk.nat.stateful {
        copy(&mut walk.nat.leaves.source, &route.source);
        snat(walk, route.first_port)?;
    } else if !equal(&walk.nat.leaves.source, &route.source) && !is_source_on(walk, route.ifindex) {
        return Err(stale::end(walk));
    }
    walk.flow.mtu = walk.flow.mtu.min(route.mtu);
    let exit = if route.flags & HOST_ROUTE_BARE != 0 {
        // The kernel removes the Ethernet header.
        EXIT_LINK
    } else if route.flags & HOST_ROUTE_BY_RULE != 0 {
        EXIT_BY_RULE
    } else if route.flags & HOST_ROUTE_MULTIPATH != 0 {
        EXIT_NEXT_HOP
    } else {
        EXIT_ROUTE
    };
    transit::leave(walk, exit, route.ifindex);
    Ok(())
}

/// Whether the translated source is still an address of the interface. Replies to another uplink's address may never arrive.
#[inline(always)]
fn is_source_on(walk: &Walk, ifindex: u32) -> bool {
    host_route(&walk.nat.leaves.source, walk.ip.v4())
        .is_some_and(|it| it.flags & HOST_ROUTE_NODE != 0 && it.ifindex == ifindex)
}

#[inline(always)]
fn snat(walk: &mut Walk, first_host_port: u32) -> Result<(), Reason> {
    let has_port =
        matches!(walk.key.protocol as u8, protocol::TCP | protocol::UDP) || is_icmp(walk.key.protocol, walk.ip.v4());
    if !has_port || !dnat::may_open(walk) || walk.tracked.reply {
        return Err(Reason::GatewaySource);
    }
    // A migrated endpoint whose translations were lost may get the same port again.
    if walk.key.protocol == protocol::TCP.into() && !walk.is_syn() && !(walk.moved && first_host_port == 0) {
        return Err(stale::end(walk));
    }
    ports::allocate(walk, first_host_port)?;
    // The search has overwritten the tuple.
    connection::name(walk);
    Ok(())
}
