//! Packets from the outside: a gateway node steers them to the workload's host, which translates them.

use datapath_common::gateway::{
    EXIT_LINK, EXTERNAL_FLOATING, EXTERNAL_ROUTED, EXTERNAL_SERVICE, EXTERNAL_SNAT, External, NODES_MAX, TRANSIT_IN,
};
use datapath_common::nat::{FIRST_PORT, TRANSLATION_INBOUND, TRANSLATION_SERVICE, backend_id};
use datapath_common::{FLOW_ROUTED, HERE, ROUTE_GATEWAY, Reason, Segment, slot};

use super::transit::{self, external, is_node};
use super::{balance, dnat, outbound, ports};
use crate::base::headers::{Ethernet, protocol};
use crate::base::owner::{mac_bytes, mac_words, same, station};
use crate::base::packet::Packet;
use crate::base::walk::{ANSWER_ECHO, IP_EXTENDED, IP_FRAGMENT, On, Walk};
use crate::base::words::{self, copy};
use crate::base::{address, entry};
use crate::parse::icmp::{self, Kind};
use crate::stage::switch::deliver_to;
use crate::stage::{route, sanity};

/// Whether the packet came from this host's external interface.
#[inline(always)]
pub fn is_direct(walk: &Walk) -> bool {
    walk.arrival.host == HERE
}

/// Finds the packet's domain and translation. Leaves `Nat::inbound` unset if the packet is for the host's own stack.
#[inline(never)]
pub fn classify(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let for_host = is_direct(walk) && is_node(&walk.key.destination, walk.ip.v4());
    if !for_host {
        let Some(external) = external(&walk.key.destination, walk.ip.v4()) else {
            return is_direct(walk).then_some(()).ok_or(Reason::NoTranslation);
        };
        if is_direct(walk) && transit::uplink_on(packet.ifindex(), external).is_none() {
            return Ok(());
        }
        transit::enter(walk, external.domain, external.vni).ok_or(Reason::NoTranslation)?;
    }
    walk.nat.inbound = true;
    let found = sanity::check(walk, false).and_then(|()| dnat::lookup(packet, walk));
    if !for_host {
        return found;
    }
    walk.nat.inbound = walk.nat.stateful && transit::enter(walk, walk.nat.entry.domain, walk.nat.entry.vni).is_some();
    Ok(())
}

/// Decides where a classified packet goes. For a local workload it sets `Flow::endpoint` and the real tuple.
#[inline(always)]
pub fn steer(walk: &mut Walk) -> Result<(), Reason> {
    let (_, segment) = entry::source().ok_or(Reason::NoProgram)?;
    check_source(walk, segment)?;
    copy(&mut walk.gateway, &walk.key.destination);
    words::zero(&mut walk.source_groups);
    (walk.flow.endpoint, walk.nat.search.flags) = (0, 0);
    if is_direct(walk) {
        walk.flow.flags |= FLOW_ROUTED;
    }
    if walk.nat.stateful {
        locate(walk, segment)?;
    } else {
        without_state(walk, segment)?;
    }
    if walk.flow.endpoint == 0 {
        return Ok(());
    }
    if !walk.nat.stateful && dnat::may_open(walk) && (walk.nat.search.flags != 0 || dnat::clashes(walk)) {
        ports::keep_source(walk, walk.nat.search.flags | TRANSLATION_INBOUND)?;
    }
    walk.nat.translated = true;
    dnat::apply(walk);
    Ok(())
}

/// The source must be routed to the gateway; for an ICMP error that is the quoted peer, because a router on the path may have any
/// address. Only gateway nodes may send packets that have no translation here.
#[inline(never)]
fn check_source(walk: &Walk, segment: &Segment) -> Result<(), Reason> {
    let (source, v4) = (&walk.nat.subject.source, walk.ip.v4());
    let outside = route::lookup(segment.router, source, v4).is_some_and(|route| route.kind == ROUTE_GATEWAY);
    if !outside || route::link_local(source, v4) {
        return Err(Reason::GatewaySource);
    }
    if is_direct(walk)
        || walk.nat.stateful
        || entry::gateway(walk.source_vni).is_some_and(|it| it.nodes.iter().any(|node| *node == walk.arrival.host))
    {
        return Ok(());
    }
    Err(if transit::header(walk).0 == 0 {
        Reason::WrongVtep
    } else {
        Reason::NoTranslation
    })
}

/// Finds the destination by the kind of its external address. Sets `Search::flags` if the connection needs state.
#[inline(always)]
fn without_state(walk: &mut Walk, segment: &Segment) -> Result<(), Reason> {
    let external = external(&walk.key.destination, walk.ip.v4()).filter(|it| it.domain == walk.owner.domain);
    let external = external.ok_or(Reason::NoTranslation)?;
    match external.kind {
        EXTERNAL_ROUTED => {}
        EXTERNAL_FLOATING => {
            copy(&mut walk.nat.leaves.destination, &external.inner);
            if outbound::is_routed(walk, &external.inner) {
                walk.nat.search.flags = TRANSLATION_INBOUND;
            }
        }
        _ if icmp::kind(&walk.ip) == Kind::EchoRequest && is_direct(walk) && !walk.ip.is(IP_FRAGMENT | IP_EXTENDED) => {
            walk.answer = ANSWER_ECHO;
            return Ok(());
        }
        EXTERNAL_SNAT if is_direct(walk) => return to_port_owner(walk, external),
        EXTERNAL_SERVICE => return to_backend(walk, segment),
        _ => return Err(Reason::NoTranslation),
    }
    locate(walk, segment)
}

#[inline(always)]
fn to_port_owner(walk: &mut Walk, external: &External) -> Result<(), Reason> {
    let port = walk.nat.subject.ports & 0xffff;
    let offset = port.checked_sub(FIRST_PORT).ok_or(Reason::NoTranslation)?;
    walk.nat.table_key.number = port - offset % external.block_size.max(1);
    copy(&mut walk.nat.table_key.address, &walk.key.destination);
    let owner = entry::port_owner(&walk.nat.table_key).ok_or(Reason::NoTranslation)?;
    route::enter(walk, owner.vni)?;
    (walk.source_vni, walk.source_mac) = (owner.vni, mac_words(&owner.mac));
    to_station(walk)?;
    (walk.flow.endpoint == 0).then_some(()).ok_or(Reason::NoTranslation)
}

#[inline(always)]
fn to_backend(walk: &mut Walk, segment: &Segment) -> Result<(), Reason> {
    let service = balance::service(walk).ok_or(Reason::NoTranslation)?;
    if is_direct(walk) {
        balance::choose_sticky(walk, service, service.pool, !walk.is_syn())?;
        locate(walk, segment)?;
        if walk.flow.endpoint == 0 {
            return Ok(());
        }
    }
    if !dnat::may_open(walk) || walk.key.protocol == protocol::TCP.into() && !walk.is_syn() {
        // The connection may be older than the last change of backends.
        balance::choose_sticky(walk, service, service.previous, !is_direct(walk)).map_err(|_| Reason::NoTranslation)?;
        locate(walk, segment)?;
        return (walk.flow.endpoint == 0).then_some(()).ok_or(Reason::NoTranslation);
    }
    walk.nat.search.flags = TRANSLATION_SERVICE;
    dnat::set_target_port(walk, service);
    if is_direct(walk) {
        return Ok(());
    }
    (walk.nat.table_key.number, walk.nat.table_key.address) = (transit::header(walk).1, [0; 16]);
    copy(
        &mut walk.nat.leaves.destination,
        entry::backend(&walk.nat.table_key).ok_or(Reason::NoBackend)?,
    );
    locate(walk, segment)
}

/// Routes the packet to its inner destination.
#[inline(always)]
fn locate(walk: &mut Walk, segment: &Segment) -> Result<(), Reason> {
    // SAFETY: the context is borrowed exclusively.
    match unsafe { route_inbound(walk, segment.router) } {
        0 => to_station(walk),
        _ => Err(Reason::UnknownNeighbour),
    }
}

/// Finds the station of `Nat::leaves`, or returns a reason. It is a global function, so the verifier checks it only once.
///
/// # Safety
/// `walk` is null or not in use elsewhere.
#[inline(never)]
#[unsafe(no_mangle)]
unsafe extern "C" fn route_inbound(walk: *mut Walk, router: u32) -> u32 {
    // SAFETY: the caller guarantees it.
    let Some(walk) = (unsafe { walk.as_mut() }) else {
        return Reason::NoProgram as u32;
    };
    copy(&mut walk.key.destination, &walk.nat.leaves.destination);
    let routed = route::next_station(walk, route::lookup(router, &walk.key.destination, walk.ip.v4()));
    copy(&mut walk.key.destination, &walk.nat.arrived.destination);
    // Rate limits are charged to the destination, because outside senders are anonymous.
    (walk.source_vni, walk.source_mac) = (walk.flow.vni, Ethernet::with(walk.flow.leaves, 0).destination);
    routed.err().map_or(0, |reason| reason as u32)
}

/// Delivers to the station in `source_vni` and `source_mac`, or sends to its host.
#[inline(never)]
fn to_station(walk: &mut Walk) -> Result<(), Reason> {
    walk.depends(
        On::Destination,
        slot::station(walk.source_vni, mac_bytes(walk.source_mac)),
    );
    let station = station(walk.source_vni, walk.source_mac).ok_or(Reason::UnknownNeighbour)?;
    if station.peer == HERE {
        let (_, segment) = entry::source().ok_or(Reason::NoProgram)?;
        transit::set_macs(walk, mac_bytes(walk.source_mac), segment.router_mac);
        walk.owner.endpoint = station.endpoint;
        walk.destination_groups = words::copied(&station.groups);
        deliver_to(walk, station);
        return Ok(());
    }
    let hops = match is_direct(walk) {
        // Connections in mode `host` end when their workload migrates.
        true if walk.nat.subject.domain == 0 => return Err(Reason::NotHere),
        true if relay(walk, station.peer).is_some() => return Ok(()),
        true => 0,
        false if transit::header(walk).0 == 0 => 1,
        false => return Err(Reason::NotHere),
    };
    transit::tunnel(
        walk,
        station.peer,
        TRANSIT_IN,
        (hops, backend_id(address::aligned(&walk.nat.leaves.destination))),
    )
}

/// Uses the external segment to reach a gateway node that is unreachable on the underlay.
#[inline(never)]
fn relay(walk: &mut Walk, peer: u32) -> Option<()> {
    let gateway = entry::gateway(walk.source_vni)?;
    let position = gateway.nodes.iter().position(|node| *node == peer)?;
    let uplink = entry::uplink(gateway.uplink)?;
    let mac = uplink.relays[position % NODES_MAX];
    if same(mac_words(&mac), [0; 3]) {
        return None;
    }
    transit::leave(walk, EXIT_LINK, uplink.ifindex);
    transit::set_macs(walk, mac, uplink.mac);
    Some(())
}
