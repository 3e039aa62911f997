//! Packets that user space injects towards a workload.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::punt::PuntHeader;
use datapath_common::{FLOW_TUNNEL, HERE, Reason, Segment, slot};

use crate::base::entry;
use crate::base::headers::{ETHERNET, Ethernet};
use crate::base::owner::{mac_bytes, owns, receives, station};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{IP_FRAGMENT, On, Walk};
use crate::conntrack::tracking;
use crate::parse::icmp::{self, Kind};
use crate::parse::{ip, transport};
use crate::pipeline::finish::finish;
use crate::stage::switch::deliver_to;

/// Where the frame starts in what user space writes.
const START: usize = ETHERNET + size_of::<PuntHeader>();

/// At the ingress of the interface by which user space has packets delivered.
#[classifier]
pub fn from_punt(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::start() else {
        return TC_ACT_SHOT;
    };
    let result = deliver(&mut packet, walk);
    finish(&ctx, walk, result, length)
}

/// Finds out who gets it and asks his rules.
#[inline(always)]
fn deliver(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    packet.linear(START + ETHERNET)?;
    let header = *packet.at::<PuntHeader>(ETHERNET)?;
    let frame = *packet.at::<Ethernet>(START)?;
    let segment = segment(walk, &header)?;
    walk.owner.endpoint = header.endpoint;
    walk.flow.frame = frame.addresses();
    walk.flow.leaves = walk.flow.frame;
    if !ip::parse(packet, walk, frame.ether_type, START + ETHERNET)? {
        return Err(Reason::EtherType);
    }
    transport::read(packet, walk)?;
    if walk.ip.is(IP_FRAGMENT) || icmp::kind(&walk.ip) == Kind::Error {
        return Err(Reason::Malformed);
    }
    walk.depends(On::Source, slot::station(header.vni, mac_bytes(frame.source)));
    walk.source_vni = header.vni;
    let station = station(header.vni, frame.destination).ok_or(Reason::UnknownDestination)?;
    if station.peer != HERE || station.endpoint != header.endpoint {
        return Err(Reason::NotHere);
    }
    deliver_to(walk, station);
    // Who speaks for the router has no groups, and who speaks for another has his.
    owns(walk, header.vni, frame.source);
    receives(walk, header.vni, frame.destination);
    tracking::permit(walk, true, true)?;
    if walk.ip.end - walk.ip.start > segment.mtu {
        return Err(Reason::Mtu);
    }
    walk.flood.start = START as u32;
    walk.flood.members = 0;
    walk.flood.ip = 1;
    walk.flood.outer_v4 = 1;
    walk.flood.outer_ecn = 0;
    walk.flood.ether_type = frame.ether_type.into();
    Ok(Verdict::Flood)
}

#[inline(always)]
fn segment(walk: &mut Walk, header: &PuntHeader) -> Result<&'static Segment, Reason> {
    let segment = entry::segment(header.vni).ok_or(Reason::UnknownVni)?;
    if segment.domain != header.domain {
        return Err(Reason::UnknownVni);
    }
    walk.owner.domain = segment.domain;
    walk.key.ingress = header.vni | FLOW_TUNNEL;
    walk.flow.domain = segment.domain;
    walk.flow.vni = header.vni;
    (walk.flow.mtu, walk.flow.zone) = (segment.mtu, segment.zone);
    Ok(segment)
}
