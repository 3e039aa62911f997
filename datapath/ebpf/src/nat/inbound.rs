//! Packets from the outside: a gateway node steers them to the workload's host, which translates them.

use datapath_common::gateway::{
    EXTERNAL_FLOATING, EXTERNAL_ROUTED, EXTERNAL_SERVICE, EXTERNAL_SNAT, External, FRAME_DIRECT, FRAME_FORWARDED,
    FRAME_RETURNED, FRAME_SEARCH, TRANSIT_IN,
};
use datapath_common::nat::{
    FIRST_PORT, TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_REPLY, TRANSLATION_SERVICE, TRANSLATION_TFTP,
    backend_id,
};
use datapath_common::{Address, FLOW_ROUTED, HERE, ROUTE_GATEWAY, Reason, Segment};

use super::search::Backend;
use super::transit::{self, external, is_node};
use super::{balance, bgp, dnat, on_link, outbound, ports, search};
use crate::base::headers::{Ethernet, protocol};
use crate::base::owner::{mac_bytes, mac_words, station};
use crate::base::packet::Packet;
use crate::base::walk::{ANSWER_ECHO, ANSWER_NONE, IP_EXTENDED, IP_FRAGMENT, Walk};
use crate::base::words::{self, copy};
use crate::base::{address, entry};
use crate::output::encryption;
use crate::parse::icmp::{self, Kind};
use crate::stage::switch::deliver_to;
use crate::stage::{answer, route, sanity};

/// Whether the packet came from this host's external interface.
#[inline(always)]
pub fn is_direct(walk: &Walk) -> bool {
    walk.arrival.host == HERE
}

/// The `FRAME_*` of the transit frame that arrived.
#[inline(always)]
fn frame_kind(walk: &Walk) -> u8 {
    if is_direct(walk) {
        FRAME_DIRECT
    } else {
        transit::header(walk).0
    }
}

/// Whether the gateway node has given a UDP flow another backend than its translation here. The gateway node's choice counts.
#[inline(never)]
pub fn has_other_backend(walk: &Walk) -> bool {
    let (entry, (kind, backend)) = (&walk.nat.entry, transit::header(walk));
    walk.key.protocol == protocol::UDP.into()
        && entry.flags & (TRANSLATION_SERVICE | TRANSLATION_TFTP | TRANSLATION_REPLY) == TRANSLATION_SERVICE
        && !is_direct(walk)
        && kind == FRAME_DIRECT
        && backend != backend_id(address::aligned(&entry.opposite.source))
}

/// Finds the packet's domain and translation. Leaves `Nat::inbound` unset if the packet is for the host's own stack.
#[inline(never)]
pub fn classify(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let for_host = is_direct(walk) && is_node(&walk.key.destination, walk.ip.v4());
    if !for_host {
        let Some(external) = external(&walk.key.destination, walk.ip.v4()) else {
            let passes = is_direct(walk) && !bgp::announces(&walk.key.destination, walk.ip.v4());
            return passes.then_some(()).ok_or(Reason::NoTranslation);
        };
        if is_direct(walk) && !transit::receives_on(packet.ifindex(), external) {
            return Ok(());
        }
        transit::enter(walk, external.domain, external.vni).ok_or(Reason::NoTranslation)?;
        if is_direct(walk) {
            on_link::learn(walk, packet.ifindex());
        } else {
            encryption::check_arrival(walk)?;
        }
    }
    walk.nat.inbound = true;
    let found = sanity::check(walk, false).and_then(|()| dnat::lookup(packet, walk));
    if !for_host {
        if !walk.nat.stateful {
            search::read_acknowledgement(packet, walk);
        }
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
        let floating = if walk.nat.floating { TRANSLATION_FLOATING } else { 0 };
        ports::keep_source(walk, walk.nat.search.flags | floating | TRANSLATION_INBOUND)?;
    }
    walk.nat.translated = true;
    dnat::apply(walk);
    Ok(())
}

/// The source must be routed to the gateway; for an ICMP error that is the quoted peer, because a router on the path may have any
/// address. Only gateway nodes may send packets that have no translation here, and only they take returned ones.
#[inline(never)]
#[expect(clippy::manual_contains, reason = "`contains` is written for SIMD, which BPF lacks")]
fn check_source(walk: &Walk, segment: &Segment) -> Result<(), Reason> {
    let (source, v4) = (&walk.nat.subject.source, walk.ip.v4());
    let outside = route::lookup(segment.router, source, v4).is_some_and(|route| route.kind == ROUTE_GATEWAY);
    if !outside || route::link_local(source, v4) {
        return Err(Reason::GatewaySource);
    }
    let gateway_node = if frame_kind(walk) == FRAME_RETURNED {
        HERE
    } else {
        walk.arrival.host
    };
    if is_direct(walk)
        || walk.nat.stateful
        || entry::gateway(walk.source_vni).is_some_and(|it| it.nodes.iter().any(|node| *node == gateway_node))
    {
        return Ok(());
    }
    Err(if frame_kind(walk) == FRAME_DIRECT {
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
        EXTERNAL_ROUTED if frame_kind(walk) != FRAME_RETURNED => {}
        EXTERNAL_FLOATING if frame_kind(walk) == FRAME_SEARCH => return search::give_back(walk),
        EXTERNAL_FLOATING if is_direct(walk) && search::to_former_holder(walk, external) => return Ok(()),
        EXTERNAL_FLOATING if frame_kind(walk) != FRAME_RETURNED || search::forget_holder(walk) => {
            to_holder(walk, external)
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

/// While a floating IP moves, the gateway node's choice counts.
#[inline(never)]
fn to_holder(walk: &mut Walk, external: &External) {
    let chosen = if !is_direct(walk) && frame_kind(walk) == FRAME_DIRECT {
        chosen_address(walk)
    } else {
        None
    };
    copy(&mut walk.nat.leaves.destination, chosen.unwrap_or(&external.inner));
    walk.nat.floating = true;
    if outbound::is_routed(walk, &walk.nat.leaves.destination) {
        walk.nat.search.flags = TRANSLATION_INBOUND;
    }
}

/// The local address that the gateway node has named in the transit frame.
#[inline(always)]
fn chosen_address(walk: &mut Walk) -> Option<&'static Address> {
    (walk.nat.table_key.number, walk.nat.table_key.address) = (transit::header(walk).1, [0; 16]);
    entry::backend(&walk.nat.table_key)
}

#[inline(always)]
fn to_port_owner(walk: &mut Walk, external: &External) -> Result<(), Reason> {
    let port = walk.nat.subject.ports & 0xffff;
    let offset = port.checked_sub(FIRST_PORT).ok_or(Reason::NoTranslation)?;
    walk.nat.table_key.number = port - offset % external.block_size.max(1);
    copy(&mut walk.nat.table_key.address, &walk.key.destination);
    let owner = entry::port_owner(&walk.nat.table_key).ok_or(Reason::NoTranslation)?;
    (walk.any_client_port, walk.nat.search.block_size) = (true, external.block_size);
    route::enter(walk, owner.vni)?;
    (walk.source_vni, walk.source_mac) = (owner.vni, mac_words(&owner.mac));
    to_station(walk)?;
    (walk.flow.endpoint == 0).then_some(()).ok_or(Reason::NoTranslation)
}

#[inline(always)]
fn to_backend(walk: &mut Walk, segment: &Segment) -> Result<(), Reason> {
    if walk.nat.subject.ip_protocol() == protocol::TCP.into() && !walk.is_syn() {
        return to_open_connection(walk, segment);
    }
    let service = balance::service(walk).ok_or(Reason::NoTranslation)?;
    if is_direct(walk) {
        balance::admit(walk, service)?;
        search::forget_backend(walk);
        balance::choose_sticky(walk, service).inspect_err(|_| answer::refuse(walk))?;
    } else if frame_kind(walk) == FRAME_DIRECT {
        let chosen = chosen_address(walk).ok_or(Reason::NotHere)?;
        copy(&mut walk.nat.leaves.destination, chosen);
    } else {
        return Err(Reason::NoTranslation);
    }
    locate(walk, segment)?;
    walk.nat.search.flags = TRANSLATION_SERVICE;
    balance::set_target_port(walk, service);
    (walk.flow.endpoint == 0 || dnat::may_open(walk))
        .then_some(())
        .ok_or(Reason::NoTranslation)
}

/// A TCP connection to a load balancer that has no translation on this host.
#[inline(always)]
fn to_open_connection(walk: &mut Walk, segment: &Segment) -> Result<(), Reason> {
    match frame_kind(walk) {
        _ if is_direct(walk) => {}
        FRAME_RETURNED => return search::ask(walk, transit::header(walk).1),
        FRAME_FORWARDED => return Err(Reason::NoTranslation),
        _ => return search::give_back(walk),
    }
    let backend = search::to_known_backend(walk);
    if backend == Backend::Learned
        || backend == Backend::Unknown
            && balance::service(walk).is_some_and(|service| balance::choose_sticky(walk, service).is_ok())
            && locate(walk, segment).is_ok()
            && walk.flow.endpoint == 0
    {
        return Ok(());
    }
    walk.answer = ANSWER_NONE;
    if backend != Backend::Lost {
        let asked = search::ask(walk, 0);
        // The suspicion suffices if no host can be asked, as when the clients of a lost host exceed the rate limit.
        if asked.is_ok() || backend == Backend::Unknown {
            return asked;
        }
    }
    search::reset_client(walk);
    Err(Reason::StaleConnection)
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
    transit::depend_on_station(walk);
    let station = station(walk.source_vni, walk.source_mac).ok_or(Reason::UnknownNeighbour)?;
    if station.peer == HERE {
        let (_, segment) = entry::source().ok_or(Reason::NoProgram)?;
        transit::set_macs(walk, mac_bytes(walk.source_mac), segment.router_mac);
        walk.owner.endpoint = station.endpoint;
        walk.destination_groups = words::copied(&station.groups);
        deliver_to(walk, station);
        return Ok(());
    }
    let kind = match is_direct(walk) {
        // Connections in mode `host` end when their workload migrates.
        true if walk.nat.subject.domain == 0 => return Err(Reason::NotHere),
        true if transit::relay(walk, station.peer).is_some() => return Ok(()),
        true => FRAME_DIRECT,
        false if frame_kind(walk) == FRAME_RETURNED && !walk.nat.stateful => FRAME_DIRECT,
        false if frame_kind(walk) != FRAME_FORWARDED => FRAME_FORWARDED,
        false => return Err(Reason::NotHere),
    };
    transit::tunnel(
        walk,
        station.peer,
        TRANSIT_IN,
        (kind, backend_id(address::aligned(&walk.nat.leaves.destination))),
    )
}
