//! The first pipeline stage of a workload's frame: parsing, anti-spoofing, and the local ARP, ND and punt services.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::punt::{KIND_DNS, KIND_UNKNOWN_SOURCE};
use datapath_common::{
    LIMIT_SLOW, PORT_APPLIANCE, PORT_MOVED, PORT_STANDBY, PORT_TRANSPARENT, Port, ROUTE_CONNECTED, Reason,
    SLOT_FORWARD, Segment, slot,
};

use super::finish::finish;
use crate::base::fields::Owner;
use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::maps::SETTINGS;
use crate::base::owner::{mac_words, owns, same};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{On, Walk};
use crate::base::{entry, leg, tail_call};
use crate::conntrack::limit;
use crate::function::{legs, transit};
use crate::local::{arp, nd, punt, service};
use crate::parse::icmp;
use crate::parse::{ip, transport};
use crate::stage::group::{self, reserved, tagged};
use crate::stage::martian::nameless;
use crate::stage::provider::{self, is_provider};
use crate::stage::switch::segment_of;
use crate::stage::{route, server};

/// Called by `from_endpoint`.
#[classifier]
#[inline(always)]
pub fn egress(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::start() else {
        return TC_ACT_SHOT;
    };
    let result = try_egress(&mut packet, walk);
    if let Err(Reason::SourceAddress | Reason::NeighbourSpoof) = result
        && entry::source().is_some_and(|(_, segment)| is_provider(segment))
    {
        service::send(&packet, walk, walk.owner.endpoint, KIND_UNKNOWN_SOURCE);
    }
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_egress(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let port = sender(packet.ifindex(), walk)?;
    if port.flags & (PORT_APPLIANCE | PORT_STANDBY) == PORT_APPLIANCE {
        return transit::enter(packet, walk, leg::APPLIANCE);
    }
    if !limit::take_scaled(port.endpoint, LIMIT_SLOW, walk.nanoseconds) {
        return Err(Reason::RateLimit);
    }
    packet.linear(ETHERNET)?;
    let frame = *packet.at::<Ethernet>(0)?;
    walk.flow.vni = port.vni;
    let port = service::check_mac(packet, walk, port, &frame)?;
    let host_mac = mac_words(&port.host_mac);
    if same(frame.destination, host_mac) && !same(host_mac, [0; 3]) {
        return Err(Reason::HostLink);
    }
    let settings = SETTINGS.get(0).ok_or(Reason::NoProgram)?;
    let segment = entry::segment(port.vni).ok_or(Reason::UnknownVni)?;
    if reserved(frame.destination) {
        return Err(Reason::Multicast);
    }
    if packet.tagged() || tagged(&frame) {
        return Err(Reason::EtherType);
    }
    walk.flow.frame = frame.addresses();
    walk.flow.leaves = walk.flow.frame;
    walk.flood.ether_type = frame.ether_type.into();
    segment_of(walk, segment);
    if frame.ether_type == ether::ARP {
        return match arp::answer(packet, walk, port, frame.destination, segment, settings)? {
            Some(verdict) => Ok(verdict),
            None => other(packet, walk, port, segment, &frame),
        };
    }
    if !ip::parse(packet, walk, frame.ether_type, ETHERNET)? {
        if frame.ether_type != provider::RARP || !is_provider(segment) {
            group::carries(port.domain)?;
        }
        return other(packet, walk, port, segment, &frame);
    }
    transport::read(packet, walk)?;
    if let Some(kind) = service::kind(walk, port, segment)? {
        if kind == KIND_DNS {
            legs::untracked(packet, walk, leg::RESOLVE)?;
        }
        return service::take(packet, walk, kind);
    }
    if let Some(verdict) = punt::ask(packet, walk, port, &frame)? {
        return Ok(verdict);
    }
    if is_provider(segment) && provider::is_dhcp_request(walk) {
        // The source is not checked, because the client may have got its lease before it was attached.
    } else if let Some(kind) = source(walk, port, &frame)? {
        if let Some(verdict) = nd::answer(packet, walk, port, segment, settings, kind)? {
            return Ok(verdict);
        }
    } else if is_provider(segment) && provider::is_link_control(walk) {
        service::snoop_lease(packet, walk);
    } else if service::intercept(packet, walk, segment) {
        return Ok(Verdict::Taken);
    } else {
        walk.any_client_port = true;
        return tail_call::next(packet, SLOT_FORWARD);
    }
    group::plain(packet, walk, port, segment, &frame, true)
}

/// It is not IP.
#[inline(always)]
fn other(
    packet: &Packet,
    walk: &mut Walk,
    port: &Port,
    segment: &Segment,
    frame: &Ethernet,
) -> Result<Verdict, Reason> {
    group::name(walk, frame);
    group::plain(packet, walk, port, segment, frame, false)
}

/// Who sends. The generations are read before what they are of, so that no change in between is missed.
#[inline(always)]
fn sender(ifindex: u32, walk: &mut Walk) -> Result<&'static Port, Reason> {
    let (slot, domain) = entry::generations_of(ifindex).ok_or(Reason::UnknownPort)?;
    walk.depends(On::Source, slot);
    walk.depends(On::Domain, slot::domain(domain));
    let port = entry::port(ifindex).ok_or(Reason::UnknownPort)?;
    if port.slot != slot || port.domain != domain {
        walk.cache = false;
    }
    walk.owner = Owner::of(port);
    walk.key.ingress = port.endpoint;
    walk.ifindex = ifindex;
    walk.moved = port.flags & PORT_MOVED != 0;
    walk.flow.domain = port.domain;
    Ok(port)
}

/// Checks that the packet is the sender's own; the type of the message if it is neighbour discovery.
#[inline(always)]
fn source(walk: &mut Walk, port: &Port, frame: &Ethernet) -> Result<Option<u8>, Reason> {
    // Type 0 is reserved. The payload of a `None` may hold a stale pointer, on which the verifier allows no arithmetic.
    let kind = Some(core::hint::black_box(icmp::kind6(&walk.ip).unwrap_or(0)));
    walk.source_vni = port.vni;
    let is_cacheable = walk.cache;
    if !owns(walk, port.vni, frame.source) && !nameless(walk, frame, kind) {
        let is_discovery = matches!(kind, Some(icmp::ROUTER_SOLICITATION..=icmp::REDIRECT6));
        if port.flags & PORT_TRANSPARENT == 0 || is_discovery || !is_from_outside(walk) {
            return Err(Reason::SourceAddress);
        }
        (walk.relayed, walk.cache) = (true, is_cacheable);
    }
    server::check(walk)?;
    match kind {
        Some(kind @ (icmp::NEIGHBOUR_SOLICITATION | icmp::NEIGHBOUR_ADVERTISEMENT)) => Ok(Some(kind)),
        _ => Ok(None),
    }
}

/// Whether the source lies outside the subnets of the sender's router.
#[inline(never)]
fn is_from_outside(walk: &Walk) -> bool {
    let router = entry::source().map_or(0, |(_, segment)| segment.router);
    router != 0
        && route::lookup(router, &walk.key.source, walk.ip.v4()).is_none_or(|route| route.kind != ROUTE_CONNECTED)
}
