//! Pipeline stage for IP packets in both directions: conntrack lookup, switching or routing, and policy.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{
    FLOW_ENCAPSULATE, Port, ROUTE_VIA, ROUTER, Reason, SEGMENT_FLOOD, SEGMENT_NAT, SLOT_CHAIN, SLOT_COMMIT, SLOT_DNAT,
    SLOT_SNAT, Segment, slot,
};

use super::finish::finish;
use super::{chain, megaflow};
use crate::base::fields::Inner;
use crate::base::headers::{Ethernet, protocol};
use crate::base::maps::SETTINGS;
use crate::base::owner::{
    group as is_group, holder, is_external, mac_bytes, machines, meant, meant_for_all, same, station,
};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{ANSWER_NONE, IP_EARLY, On, Walk};
use crate::base::{address, entry, tail_call, words};
use crate::conntrack::{connection, expectation, fragment, tracking};
use crate::local::service;
use crate::nat::stale;
use crate::output::{device, send};
use crate::parse::icmp::{self, Kind};
use crate::stage::switch::{destination, routed, target};
use crate::stage::{group, provider, related, route, sanity};

/// Called by `egress` and `ingress` once the source is verified.
#[classifier]
#[inline(always)]
pub fn forward(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else {
        return TC_ACT_SHOT;
    };
    let mut result = try_forward(&mut packet, walk);
    if let Err(Reason::UnknownNeighbour | Reason::UnknownDestination | Reason::Unroutable) = result
        && !walk.tunnelled()
        && walk.key.protocol == protocol::TCP.into()
        && (stale::is_dead(walk) || !walk.nat.looked_up && stale::was_translated(walk))
    {
        walk.answer = ANSWER_NONE;
        result = Err(stale::end(walk));
    }
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_forward(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let (port, segment) = entry::source().ok_or(Reason::NoProgram)?;
    let multicast = is_group(frame(walk).destination);
    if !walk.nat.looked_up {
        sanity::check(walk, multicast)?;
        if segment.flags & SEGMENT_NAT != 0 && !multicast {
            return tail_call::next(packet, SLOT_DNAT);
        }
    }
    if !multicast && icmp::kind(&walk.ip) != Kind::Error {
        tracking::lookup(walk);
    }
    // The quoted tuple selects an error's next hop.
    let quote = match icmp::kind(&walk.ip) {
        Kind::Error if !walk.nat.translated => related::parse(packet, walk),
        _ => Ok(()),
    };
    let diverted = match walk.tunnelled() {
        true if walk.nat.inbound => None,
        true => from_tunnel(walk, segment)?,
        false => from_workload(packet, walk, port, segment)?,
    };
    if walk.tunnelled()
        && walk.arrival.start != 0
        && SETTINGS
            .get(0)
            .is_some_and(|it| device::must_decapsulate(packet, it, &walk.flow, walk.ip.v4() == walk.arrival.v4))
    {
        return Ok(Verdict::Pass);
    }
    if walk.relayed && (diverted.is_some() || walk.flow.flags & FLOW_ENCAPSULATE != 0) {
        return Err(Reason::SourceAddress);
    }
    if let Some(verdict) = diverted {
        return Ok(verdict);
    }
    if icmp::kind(&walk.ip) == Kind::Error {
        walk.cache = false;
        quote?;
        related::check(walk)?;
    } else if walk.ip.is(IP_EARLY) {
        tracking::authorize_early(walk, walk.tunnelled(), walk.flow.flags & FLOW_ENCAPSULATE == 0)?;
    } else if !walk.from_megaflow {
        tracking::authorize(walk, walk.tunnelled(), walk.flow.flags & FLOW_ENCAPSULATE == 0)?;
    }
    if walk.to_sharer && !walk.nat.translated && routed(segment, &Ethernet::with(walk.flow.leaves, 0)) {
        walk.any_client_port = false;
        service::resolve(packet, walk);
    }
    prepare_output(packet, walk)?;
    if walk.any_client_port {
        megaflow::prepare(walk, segment);
    }
    if walk.nat.translated || walk.nat.outbound {
        return tail_call::next(packet, SLOT_SNAT);
    }
    chain_or_commit(packet, walk)
}

/// Continues with the domain's functions, if it has any.
#[inline(always)]
pub fn chain_or_commit(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    if !walk.from_megaflow && chain::wants(walk)? {
        walk.any_client_port = false;
        chain::prepare(walk);
        return tail_call::next(packet, SLOT_CHAIN);
    }
    tail_call::next(packet, SLOT_COMMIT)
}

/// The Ethernet header as it arrived.
#[inline(always)]
fn frame(walk: &Walk) -> Ethernet {
    Ethernet::with(walk.flow.frame, walk.flood.ether_type as u16)
}

/// Switches or routes a workload's packet. Returns a verdict if it is flooded or addressed to the router.
#[inline(always)]
fn from_workload(
    packet: &mut Packet,
    walk: &mut Walk,
    port: &Port,
    segment: &Segment,
) -> Result<Option<Verdict>, Reason> {
    let frame = frame(walk);
    if !is_group(frame.destination) {
        if same(frame.destination, frame.source) {
            return Err(Reason::UnknownDestination);
        }
        speaker(walk, segment);
        walk.depends(On::Destination, slot::station(port.vni, mac_bytes(frame.destination)));
        if let Some(mut station) = station(port.vni, frame.destination) {
            if station.endpoint == port.endpoint {
                return Err(Reason::UnknownDestination);
            }
            if station.peer != ROUTER {
                meant(walk, port.vni, frame.destination)?;
            } else if let Some(next_hop) = route::route(walk, port, segment)? {
                station = next_hop;
            } else {
                return Ok((!walk.nat.outbound).then_some(Verdict::Router));
            }
            walk.destination_groups = words::copied(&station.groups);
            target(walk, station);
            return Ok(None);
        }
        if let Some(machines) = machines(port.vni).filter(|_| {
            provider::is_provider(segment)
                || segment.flags & SEGMENT_FLOOD == 0
                || holder(port.vni, &walk.key.destination, walk.ip.v4()).is_some_and(is_external)
        }) {
            walk.destination_groups = words::copied(&machines.groups);
            target(walk, machines);
            if !provider::is_provider(segment) {
                group::to_external_vteps(packet, walk, port, segment)?;
            } else if !provider::has_labels(port.vni, &walk.key.destination) {
                words::zero(&mut walk.destination_groups);
            }
            return Ok(None);
        }
        if segment.flags & SEGMENT_FLOOD == 0 {
            return Err(Reason::UnknownDestination);
        }
    }
    group::packet(packet, walk, port, segment).map(Some)
}

/// Finds the local destination of a tunnelled packet. Returns a verdict if it is flooded.
#[inline(always)]
fn from_tunnel(walk: &mut Walk, segment: &Segment) -> Result<Option<Verdict>, Reason> {
    let (frame, vni) = (frame(walk), walk.flow.vni);
    if !is_group(frame.destination) && destination(walk, vni, &frame, segment)? {
        return meant_for(walk, vni, &frame, segment).map(|()| None);
    }
    if icmp::kind(&walk.ip) == Kind::Error {
        return Err(Reason::Unrelated);
    }
    meant_for_all(walk, vni)?;
    connection::name(walk);
    expectation::record(walk);
    fragment::remember(walk);
    group::inside(walk, true);
    group::here(walk, segment, true).map(Some)
}

/// Records what the commit stage needs to send or deliver the packet.
#[inline(always)]
pub fn prepare_output(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    walk.pending.verdict = chain::NEXT;
    if walk.tunnelled() {
        walk.pending.inner = Inner {
            start: walk.arrival.start as usize,
            v4: walk.ip.v4(),
            ecn: walk.ip.ecn as u8,
            outer_ecn: walk.arrival.ecn,
            outer_v4: walk.arrival.v4,
            fast: false,
        };
    } else {
        walk.pending.load = send::load(packet, walk)?;
    }
    Ok(())
}

/// Whom an ICMP error is from: the router, or, without one of the family, who would have got the packet.
#[inline(always)]
pub fn speaker(walk: &mut Walk, segment: &Segment) {
    let gateway = if walk.ip.v4() {
        address::words(&segment.gateway4)
    } else {
        address::words(&segment.gateway6)
    };
    let [a, b, c, d] = gateway;
    walk.gateway = if a | b | c | d == 0 {
        address::address(address::words(&walk.key.destination))
    } else {
        address::address([a, b, c, d])
    };
}

/// Table D: the sender's host may lie. What the router sends on to a next hop is somebody else's, whoever has the address:
/// the decision does not depend on that.
#[inline(always)]
fn meant_for(walk: &mut Walk, vni: u32, frame: &Ethernet, segment: &Segment) -> Result<(), Reason> {
    if routed(segment, frame)
        && let Some(route) = route::lookup(segment.router, &walk.key.destination, walk.ip.v4())
        && route.kind == ROUTE_VIA
    {
        return Ok(());
    }
    meant(walk, vni, frame.destination)
}
