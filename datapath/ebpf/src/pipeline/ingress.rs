//! Pipeline stage for the inner frame of a tunnel packet: parsing and anti-spoofing.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{FLOW_TUNNEL, HERE, Reason, SEGMENT_GENEVE, SLOT_FORWARD, STATION_EXTERNAL, Segment, slot};

use super::finish::finish;
use crate::base::fields::{EXTERNAL_VTEP, FRAME_OFFSET_MAX};
use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::maps::SETTINGS;
use crate::base::owner::{group as is_group, mac_bytes, owns, station};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{On, Walk};
use crate::base::{entry, tail_call};
use crate::local::{arp, nd};
use crate::output::{device, encryption};
use crate::parse::icmp::{self, NEIGHBOUR_ADVERTISEMENT, NEIGHBOUR_SOLICITATION};
use crate::parse::{ip, transport};
use crate::stage::group::{self, reserved, tagged};
use crate::stage::martian::nameless;
use crate::stage::switch::{destination, routed, segment_of};
use crate::stage::{origin, server};

/// Called by `vtep`.
#[classifier]
#[inline(always)]
pub fn ingress(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else {
        return TC_ACT_SHOT;
    };
    let result = try_ingress(&mut packet, walk);
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_ingress(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let segment = segment(walk, walk.arrival.vni)?;
    let start = walk.arrival.start as usize & FRAME_OFFSET_MAX;
    packet.linear(start + ETHERNET)?;
    let frame = *packet.at::<Ethernet>(start)?;
    walk.flow.frame = frame.addresses();
    walk.flow.leaves = walk.flow.frame;
    walk.flood.ether_type = frame.ether_type.into();
    let payload = source(packet, walk, segment, &frame, start, walk.arrival.host)?;
    let settings = SETTINGS.get(0).ok_or(Reason::NoProgram)?;
    if !walk.arrival.by_device && device::needed(packet, settings, walk.arrival.geneve, walk.key.protocol) {
        return Ok(Verdict::Pass);
    }
    if payload != Payload::Packet {
        group::inside(walk, payload == Payload::Neighbour);
        return plain(walk, segment, &frame);
    }
    walk.any_client_port = true;
    tail_call::next(packet, SLOT_FORWARD)
}

/// What is in a frame.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Payload {
    /// An IP packet, of which rules speak.
    Packet,
    /// A message of neighbour discovery.
    Neighbour,
    /// No IP packet.
    Other,
}

/// To whom a frame goes of which no rule speaks.
#[inline(always)]
pub fn plain(walk: &mut Walk, segment: &Segment, frame: &Ethernet) -> Result<Verdict, Reason> {
    if is_group(frame.destination) || !destination(walk, walk.flow.vni, frame, segment)? {
        return group::here(walk, segment, false);
    }
    walk.flood.members = 0;
    Ok(Verdict::Flood)
}

/// The segment of a VNI. The generation is read before what it is of.
#[inline(always)]
pub fn segment(walk: &mut Walk, vni: u32) -> Result<&'static Segment, Reason> {
    let segment = entry::segment(vni).ok_or(Reason::UnknownVni)?;
    let domain = segment.domain;
    walk.depends(On::Domain, slot::domain(domain));
    let segment = entry::segment(vni).ok_or(Reason::UnknownVni)?;
    if (segment.flags & SEGMENT_GENEVE != 0) != walk.arrival.geneve {
        return Err(Reason::UnknownVni);
    }
    walk.cache &= segment.domain == domain;
    walk.owner.domain = segment.domain;
    walk.key.ingress = vni | FLOW_TUNNEL;
    walk.flow.domain = segment.domain;
    walk.flow.vni = vni;
    segment_of(walk, segment);
    encryption::check_arrival(walk)?;
    Ok(segment)
}

/// Checks that an inner frame at `start` comes from where its sender lives.
#[inline(always)]
fn source(
    packet: &mut Packet,
    walk: &mut Walk,
    segment: &Segment,
    frame: &Ethernet,
    start: usize,
    host: u32,
) -> Result<Payload, Reason> {
    let vni = walk.flow.vni;
    let routed = routed(segment, frame);
    walk.depends(On::Source, slot::station(vni, mac_bytes(frame.source)));
    if !routed {
        match station(vni, frame.source) {
            Some(station) if station.peer == host && host != HERE => {}
            // A multihomed machine sends through several VTEPs.
            Some(station) if host == EXTERNAL_VTEP && station.flags & STATION_EXTERNAL != 0 => {
                walk.arrival.host = station.peer;
            }
            // A machine's first frames arrive before its route.
            None if host == EXTERNAL_VTEP && !is_group(frame.source) => {}
            _ => return Err(Reason::WrongVtep),
        }
    }
    if reserved(frame.destination) {
        return Err(Reason::Multicast);
    }
    // The kernel takes the tag from the frames of its own devices.
    if packet.tagged() || tagged(frame) {
        return Err(Reason::EtherType);
    }
    if frame.ether_type == ether::ARP {
        group::name(walk, frame);
        if routed {
            return Err(Reason::WrongVtep);
        }
        return arp::check(packet, start + ETHERNET, vni, frame).map(|()| Payload::Other);
    }
    if !ip::parse(packet, walk, frame.ether_type, start + ETHERNET)? {
        group::name(walk, frame);
        group::carries(walk.owner.domain)?;
        return if routed {
            Err(Reason::WrongVtep)
        } else {
            Ok(Payload::Other)
        };
    }
    transport::read(packet, walk)?;
    walk.source_vni = vni;
    let kind = icmp::kind6(&walk.ip);
    let his = if routed {
        origin::lives_at(walk, segment.router, host)
    } else {
        owns(walk, vni, frame.source) || nameless(walk, frame, kind)
    };
    if !his {
        return Err(Reason::WrongVtep);
    }
    server::check(walk)?;
    match kind {
        Some(NEIGHBOUR_SOLICITATION | NEIGHBOUR_ADVERTISEMENT) if routed => Err(Reason::NeighbourSpoof),
        Some(kind @ (NEIGHBOUR_SOLICITATION | NEIGHBOUR_ADVERTISEMENT)) => {
            nd::check(packet, walk, start + ETHERNET, frame.source, kind).map(|()| Payload::Neighbour)
        }
        _ => Ok(Payload::Packet),
    }
}
