//! Parses the outer headers of tunnel packets.

use std::net::IpAddr;

use etherparse::checksum::Sum16BitWords;
use etherparse::{Ethernet2HeaderSlice, IpNumber, Ipv4HeaderSlice, Ipv6HeaderSlice, UdpHeaderSlice};

use crate::model::ETHERNET;
use crate::object::kinds::domain::Encapsulation;
use crate::view::fact::Vtep;

/// UDP port of Geneve (RFC 8926 section 3.3).
pub const GENEVE: u16 = 6081;

/// A UDP packet to a tunnel port on one of this host's tunnel addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnelled<'a> {
    /// Outer source.
    pub source: IpAddr,
    /// Whether it is the first of several fragments.
    pub fragment: bool,
    /// TTL or hop limit.
    pub hops: u8,
    /// Whether the IPv4 header checksum is valid. Always true for IPv6.
    pub checked: bool,
    /// The payload length according to the IP header.
    pub room: usize,
    /// The outer ECN field.
    pub ecn: u8,
    /// The tunnel protocol, determined by the destination port.
    pub encapsulation: Encapsulation,
    /// The UDP length field, which includes the header.
    pub length: u16,
    /// The bytes after the UDP header.
    pub payload: &'a [u8],
}

/// Parses the outer headers. Returns `None` unless this is a tunnel packet for `vtep`.
#[must_use]
pub fn parse<'a>(vtep: &Vtep, packet: &'a [u8]) -> Option<Tunnelled<'a>> {
    let ethernet = Ethernet2HeaderSlice::from_slice(packet).ok()?;
    let packet = &packet[ETHERNET..];
    let (outer, rest) = match ethernet.ether_type().0 {
        0x0800 => ipv4(vtep, packet)?,
        0x86dd => ipv6(vtep, packet)?,
        _ => return None,
    };
    let udp = UdpHeaderSlice::from_slice(rest).ok()?;
    let encapsulation = match udp.destination_port() {
        port if port == vtep.port => Encapsulation::Vxlan,
        GENEVE => Encapsulation::Geneve,
        _ => return None,
    };
    let payload = rest.get(udp.slice().len()..)?;
    Some(Tunnelled {
        encapsulation,
        length: udp.length(),
        payload,
        ..outer
    })
}

/// The fields of the outer IP header, and the bytes after it.
type Outer<'a> = (Tunnelled<'a>, &'a [u8]);

fn ipv4<'a>(vtep: &Vtep, packet: &'a [u8]) -> Option<Outer<'a>> {
    let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
    let first = header.fragments_offset().value() == 0;
    if Some(header.destination_addr()) != vtep.ipv4 || header.protocol() != IpNumber::UDP || !first {
        return None;
    }
    let rest = packet.get(header.slice().len()..)?;
    let outer = Tunnelled {
        source: IpAddr::V4(header.source_addr()),
        fragment: header.more_fragments(),
        hops: header.ttl(),
        checked: Sum16BitWords::new().add_slice(header.slice()).ones_complement() == 0,
        room: usize::from(header.total_len()).saturating_sub(header.slice().len()),
        ecn: header.ecn().value(),
        encapsulation: Encapsulation::Vxlan,
        length: 0,
        payload: &[],
    };
    Some((outer, rest))
}

fn ipv6<'a>(vtep: &Vtep, packet: &'a [u8]) -> Option<Outer<'a>> {
    let header = Ipv6HeaderSlice::from_slice(packet).ok()?;
    if Some(header.destination_addr()) != vtep.ipv6 || header.next_header() != IpNumber::UDP {
        return None;
    }
    let rest = packet.get(header.slice().len()..)?;
    let outer = Tunnelled {
        source: IpAddr::V6(header.source_addr()),
        fragment: false,
        hops: header.hop_limit(),
        checked: true,
        room: usize::from(header.payload_length()),
        ecn: header.traffic_class() & 0b11,
        encapsulation: Encapsulation::Vxlan,
        length: 0,
        payload: &[],
    };
    Some((outer, rest))
}
