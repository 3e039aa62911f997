//! Fills in the context that functions read.

use datapath_common::Reason;
use datapath_common::abi::{Context, FRAGMENT, FROM_RESPONDER, Headers, LATER_FRAGMENT, OUTGOING};
use datapath_common::step::LEG_REVERSE;

use crate::base::headers::{ETHERNET, Ethernet, Ipv4, Ipv6, Tcp, Udp, ether, protocol};
use crate::base::maps::STEP_CONTEXT;
use crate::base::packet::Packet;
use crate::base::walk::{IP_FRAGMENT, IP_LATER, Walk};
use crate::base::words::{clear, copy};
use crate::parse::ip::FARTHEST;

/// This CPU's context, without anything that another domain's functions left in it.
#[inline(always)]
pub fn take(walk: &mut Walk) -> Option<&'static mut Context> {
    // SAFETY: this CPU's value. A function writes it only during its call.
    let context = unsafe { &mut *STEP_CONTEXT.get_ptr_mut(0)? };
    if walk.leg.context_domain != walk.owner.domain {
        walk.leg.context_domain = walk.owner.domain;
        clear(context);
    }
    Some(context)
}

/// Writes `Leg::headers`.
#[inline(never)]
pub fn describe(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let (outgoing, leg, ip) = (walk.leg.outgoing(), &mut walk.leg, &walk.ip);
    let (headers, tuple) = (&mut leg.headers, &leg.key.tuple);
    let flag = |set: bool, flag: u32| if set { flag } else { 0 };
    clear(headers);
    headers.flags = flag(outgoing, OUTGOING)
        | flag(leg.word & LEG_REVERSE != 0, FROM_RESPONDER)
        | flag(ip.is(IP_FRAGMENT), FRAGMENT)
        | flag(ip.is(IP_LATER), LATER_FRAGMENT);
    (headers.endpoint, headers.length, headers.gso_size) = (walk.owner.endpoint, packet.len(), packet.segment() as u16);
    network(packet, headers)?;
    if headers.ip_version == 0 {
        (headers.transport, headers.payload) = (ETHERNET as u16, ETHERNET as u16);
        return Ok(());
    }
    let (source, destination, ports) = match outgoing {
        true => (&tuple.source, &tuple.destination, tuple.ports),
        false => (&tuple.destination, &tuple.source, tuple.ports.rotate_left(16)),
    };
    copy(&mut headers.source, source);
    copy(&mut headers.destination, destination);
    (headers.ports, headers.protocol) = ([(ports >> 16) as u16, ports as u16], tuple.protocol as u8);
    transport(
        packet,
        headers,
        ((ip.upper - ip.start + ETHERNET as u32) & FARTHEST) as usize,
    )
}

#[inline(always)]
fn network(packet: &mut Packet, headers: &mut Headers) -> Result<(), Reason> {
    let ether_type = packet.at::<Ethernet>(0)?.ether_type;
    headers.ether_type = u16::from_be(ether_type);
    let (length, before) = match ether_type {
        ether::IPV4 => {
            let header = packet.at::<Ipv4>(ETHERNET)?;
            (headers.ip_version, headers.dscp) = (4, header.traffic_class >> 2);
            (header.total_length, ETHERNET)
        }
        ether::IPV6 => {
            let header = packet.at::<Ipv6>(ETHERNET)?;
            (headers.ip_version, headers.dscp) = (6, (u32::from_be(header.version_class_flow) >> 22 & 0x3f) as u8);
            (header.payload_length, ETHERNET + size_of::<Ipv6>())
        }
        _ => return Ok(()),
    };
    // Segmentation ignores the length field of a GSO packet.
    if headers.gso_size == 0 {
        headers.length = u32::from(u16::from_be(length)) + before as u32;
    }
    Ok(())
}

#[inline(always)]
fn transport(packet: &mut Packet, headers: &mut Headers, offset: usize) -> Result<(), Reason> {
    let length = match headers.protocol {
        _ if headers.flags & LATER_FRAGMENT != 0 => 0,
        protocol::TCP => {
            packet.linear(offset + size_of::<Tcp>())?;
            let header = packet.at::<Tcp>(offset)?;
            (headers.tcp_flags, headers.tcp_sequence) = (header.flags, u32::from_be(header.sequence));
            (usize::from(header.offset >> 4) * 4).max(size_of::<Tcp>())
        }
        protocol::UDP => size_of::<Udp>(),
        _ => 0,
    };
    (headers.transport, headers.payload) = (offset as u16, (offset + length).min(headers.length as usize) as u16);
    Ok(())
}
