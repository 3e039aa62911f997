//! Turns a packet into the reply that a function requested. The function chooses only the payload.

use core::mem::swap;

use aya_ebpf::bindings::BPF_F_PSEUDO_HDR;
use datapath_common::Reason;
use datapath_common::abi::{Context, Headers};
use datapath_common::connection::{ACK, FIN, RST, SYN};

use super::edit::add_to_checksum;
use crate::base::address::{self, aligned};
use crate::base::headers::{ETHERNET, Ethernet, Ipv4, Ipv6, Tcp, Udp, protocol};
use crate::base::leg::FLOOD;
use crate::base::packet::Packet;
use crate::base::walk::{IP_EXTENDED, IP_FRAGMENT, Walk};
use crate::output::kernel;

/// A checksum that adds nothing, whether or not the kernel offloads it. In UDP, 0 would mean that there is none.
const EMPTY_SUM: u16 = 0xffff;

/// Whether the reply ends a TCP connection that the destination knows too.
#[inline(always)]
pub fn resets_destination(headers: &Headers) -> bool {
    headers.protocol == protocol::TCP && u32::from(headers.tcp_flags) & ACK != 0
}

/// Builds the reply `back` to the sender, or else a RST to the destination. The former may follow the latter.
#[inline(never)]
pub fn build(packet: &mut Packet, walk: &Walk, context: &mut Context, back: bool) -> Result<(), Reason> {
    let (headers, payload) = (&walk.leg.headers, if back { context.reply_length } else { 0 });
    let header = match headers.protocol {
        _ if walk.leg.then == FLOOD || walk.ip.is(IP_FRAGMENT | IP_EXTENDED) => return Err(Reason::Function),
        protocol::TCP if u32::from(headers.tcp_flags) & RST == 0 => size_of::<Tcp>() as u32,
        protocol::UDP => size_of::<Udp>() as u32,
        _ => return Err(Reason::Function),
    };
    let (offset, length) = (u32::from(headers.transport), header + payload);
    if packet.resize((offset + length) as usize).is_err() {
        resize_encapsulated(packet, offset, length, &mut context.edits[0].bytes)?;
    }
    transport(packet, headers, payload, back)?;
    let mut total = 0;
    if payload != 0 {
        packet.store(offset + header, payload, &context.reply)?;
        total = u64::from(packet.sum(offset + header, payload, &mut context.reply)?);
    }
    total += u64::from(packet.sum(offset, header, &mut context.edits[0].bytes)?);
    add_to_checksum(packet, headers, total, 0)?;
    add_to_checksum(packet, headers, pseudo_header(headers, length), BPF_F_PSEUDO_HDR)?;
    network(packet, headers, length as u16, &mut context.edits[0].bytes, back)
}

/// Leaves `length` bytes behind the IP header of a packet whose tail the kernel does not touch, because the packet is in a tunnel or
/// came out of one. A GSO packet cannot become a single one, so only its retransmission gets a reply.
#[inline(never)]
fn resize_encapsulated(packet: &mut Packet, offset: u32, length: u32, buffer: &mut [u8; 32]) -> Result<(), Reason> {
    let old = packet.len() - offset;
    // The kernel cancels checksum offload only if more than `offset` bytes go at once. Otherwise the checksum must keep its distance
    // from the tail, so zeros pad the frame.
    let new = if old > offset { length } else { old };
    if packet.segment() != 0 || new < length {
        return Err(Reason::Kernel);
    }
    let kept = old.min(length).min(size_of::<Tcp>() as u32);
    packet.load(offset, kept, buffer)?;
    for _ in 0..kernel::JUMBO.div_ceil(kernel::MOST_CUT) {
        kernel::adjust_payload(packet, -((packet.len() - offset).min(kernel::MOST_CUT as u32) as i32))?;
    }
    kernel::adjust_payload(packet, new as i32)?;
    packet.store(offset, kept, buffer)
}

#[inline(never)]
fn pseudo_header(headers: &Headers, length: u32) -> u64 {
    address::sum(&headers.source)
        + address::sum(&headers.destination)
        + u64::from((length + u32::from(headers.protocol)).to_be())
}

#[inline(always)]
fn transport(packet: &mut Packet, headers: &Headers, payload: u32, back: bool) -> Result<(), Reason> {
    let offset = usize::from(headers.transport as u8);
    if headers.protocol == protocol::UDP {
        let udp = packet.at_mut::<Udp>(offset)?;
        swap(&mut udp.source, &mut udp.destination);
        (udp.length, udp.checksum) = ((payload as u16 + size_of::<Udp>() as u16).to_be(), EMPTY_SUM);
        return Ok(());
    }
    let (tcp, flags) = (packet.at_mut::<Tcp>(offset)?, u32::from(headers.tcp_flags));
    let received = headers.length - u32::from(headers.payload) + u32::from(flags & (SYN | FIN) != 0);
    if back {
        swap(&mut tcp.source, &mut tcp.destination);
        tcp.sequence = if flags & ACK != 0 { tcp.acknowledgement } else { 0 };
        tcp.acknowledgement = headers.tcp_sequence.wrapping_add(received).to_be();
    }
    (tcp.offset, tcp.flags) = (5 << 4, (ACK | if payload == 0 { RST } else { FIN }) as u8);
    (tcp.checksum, tcp.urgent) = (EMPTY_SUM, 0);
    Ok(())
}

/// The TTL counts down, so that two functions cannot answer each other for ever.
#[inline(never)]
fn network(
    packet: &mut Packet,
    headers: &Headers,
    length: u16,
    buffer: &mut [u8; 32],
    back: bool,
) -> Result<(), Reason> {
    let frame = packet.at_mut::<Ethernet>(0)?;
    if back {
        (frame.source, frame.destination) = (frame.destination, frame.source);
    }
    if headers.ip_version == 6 {
        let ip = packet.at_mut::<Ipv6>(ETHERNET)?;
        if back {
            (ip.source, ip.destination) = (aligned(&headers.destination), aligned(&headers.source));
        }
        (ip.payload_length, ip.hop_limit) = (length.to_be(), ip.hop_limit.checked_sub(1).ok_or(Reason::Function)?);
        return Ok(());
    }
    let ip = packet.at_mut::<Ipv4>(ETHERNET)?;
    if back {
        swap(&mut ip.source, &mut ip.destination);
    }
    ip.total_length = (length + size_of::<Ipv4>() as u16).to_be();
    (ip.ttl, ip.checksum) = (ip.ttl.checked_sub(1).ok_or(Reason::Function)?, 0);
    let checksum = !packet.sum(ETHERNET as u32, size_of::<Ipv4>() as u32, buffer)?;
    packet.at_mut::<Ipv4>(ETHERNET)?.checksum = checksum;
    Ok(())
}
