//! Answers the packets that a rule with `action: reject` has dropped: TCP with a reset (RFC 9293 section 3.10.7.1),
//! anything else with ICMP "administratively prohibited".

use std::net::IpAddr;

use datapath::{Delivery, PortId, Punted, Rejected, ServiceSender};
use etherparse::{
    Ethernet2Header, Icmpv4Type, Icmpv6Type, IpNumber, Ipv4Header, LaxIpSlice, PacketBuilder, TcpHeader, icmpv4, icmpv6,
};

const TTL: u8 = 64;

/// A local sender gets the answer directly. A remote one gets it from the endpoint that it has addressed.
pub(super) fn answer(sender: &ServiceSender, port: PortId, punted: &Punted) {
    let Some(Rejected { frame, delivery }) = Rejected::read(punted) else {
        return;
    };
    let missing = punted.length as usize - frame.len();
    match delivery {
        None => reply(frame, missing).inspect(|it| sender.send(port, it)),
        Some(delivery) => as_delivered(frame, delivery)
            .and_then(|it| reply(&it, missing))
            .inspect(|it| sender.replay(port, it)),
    };
}

/// Applies the translation that the datapath would have made.
fn as_delivered(frame: &[u8], delivery: Delivery) -> Option<Vec<u8>> {
    let mut frame = frame.to_vec();
    let (ethernet, packet) = frame.split_at_mut_checked(Ethernet2Header::LEN)?;
    ethernet[..12].copy_from_slice(&delivery.macs);
    let (ip, _) = LaxIpSlice::from_slice(packet).ok()?;
    let transport = ip.payload().payload.as_ptr().addr() - packet.as_ptr().addr();
    if matches!(ip.payload_ip_number(), IpNumber::TCP | IpNumber::UDP) {
        packet
            .get_mut(transport..transport + 4)?
            .copy_from_slice(&delivery.ports);
    }
    match delivery.destination {
        IpAddr::V6(address) => packet.get_mut(24..40)?.copy_from_slice(&address.octets()),
        IpAddr::V4(address) => {
            let (mut header, _) = Ipv4Header::from_slice(packet).ok()?;
            header.destination = address.octets();
            header.write(&mut &mut packet[..]).ok()?;
        }
    }
    Some(frame)
}

/// The answer to a frame, of which `missing` bytes were cut off.
fn reply(frame: &[u8], missing: usize) -> Option<Vec<u8>> {
    let (ethernet, packet) = Ethernet2Header::from_slice(frame).ok()?;
    let (ip, _) = LaxIpSlice::from_slice(packet).ok()?;
    let builder = PacketBuilder::ethernet2(ethernet.destination, ethernet.source);
    let builder = match (ip.destination_addr(), ip.source_addr()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => builder.ipv4(from.octets(), to.octets(), TTL),
        (IpAddr::V6(from), IpAddr::V6(to)) => builder.ipv6(from.octets(), to.octets(), TTL),
        _ => return None,
    };
    let mut reply = Vec::new();
    let written = if ip.payload_ip_number() == IpNumber::TCP {
        let (segment, payload) = TcpHeader::from_slice(ip.payload().payload).ok()?;
        builder
            .tcp_header(reset(&segment, payload.len() + missing))
            .write(&mut reply, &[])
    } else if ip.ipv4().is_some() {
        let error = Icmpv4Type::DestinationUnreachable(icmpv4::DestUnreachableHeader::FilterProhibited);
        builder.icmpv4(error).write(&mut reply, packet)
    } else {
        let error = Icmpv6Type::DestinationUnreachable(icmpv6::DestUnreachableCode::Prohibited);
        builder.icmpv6(error).write(&mut reply, packet)
    };
    written.ok().map(|()| reply)
}

fn reset(segment: &TcpHeader, payload: usize) -> TcpHeader {
    let sequence = if segment.ack { segment.acknowledgment_number } else { 0 };
    let received = payload as u32 + u32::from(segment.syn) + u32::from(segment.fin);
    TcpHeader {
        rst: true,
        ack: !segment.ack,
        acknowledgment_number: if segment.ack {
            0
        } else {
            segment.sequence_number.wrapping_add(received)
        },
        ..TcpHeader::new(segment.destination_port, segment.source_port, sequence, 0)
    }
}
