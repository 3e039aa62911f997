//! A glance at an IP packet, for the fast path: what is out of the ordinary is none of its business, and not even why.

use core::ptr;

use datapath_common::FlowKey;
use datapath_common::connection::{ACK, FIN, FLAGS, sane};
use datapath_common::entropy::Entropy;

use super::icmp::{ECHO_REPLY, ECHO_REPLY6, ECHO_REQUEST, ECHO_REQUEST6};
use super::ip::{MORE_FRAGMENTS4, OFFSET4, extension};
use super::transport::{self, has_ports, is_icmp};
use crate::base::address;
use crate::base::headers::{Header, Icmp, Ipv4, Ipv6, Tcp, Udp, protocol};
use crate::base::packet::Packet;
use crate::base::words::copied;

/// An IPv4 header without options.
pub const PLAIN4: u8 = 0x45;
const SCTP: usize = 12;

/// What the fast path needs of an IP packet.
pub struct Quick {
    pub v4: bool,
    pub ecn: u8,
    /// TTL or hop limit.
    pub ttl: u8,
    /// The longest IP packet in it: of itself, or of a super-packet's segments.
    pub longest: usize,
    /// The flags of TCP; ACK for all other protocols.
    pub flags: u32,
}

impl Quick {
    /// Whether the flow cache may forward it. A SYN or RST must pass conntrack.
    #[inline(always)]
    pub fn is_midstream(&self) -> bool {
        self.flags & !FIN == ACK
    }

    /// What spreads the flow over the underlay's paths.
    #[inline(always)]
    pub fn entropy(&self, key: &FlowKey) -> Entropy {
        let ports = if has_ports(key.protocol) { key.ports } else { 0 };
        let upper = u64::from(ports) << 8 | u64::from(key.protocol as u8);
        Entropy::of(
            self.v4,
            address::words(&key.source),
            address::words(&key.destination),
            upper,
        )
    }
}

/// The IP packet at `start`, if a decision for it may be cached. Fills `key`, except for its ingress.
///
/// The family is a constant, so that callers get a copy for each, in which all offsets are constants too.
#[inline(always)]
pub fn parse<const V4: bool>(packet: &mut Packet, start: usize, key: &mut FlowKey) -> Option<Quick> {
    let mut quick = if V4 {
        ipv4(packet, start, key)
    } else {
        ipv6(packet, start, key)
    }?;
    let header = if V4 { size_of::<Ipv4>() } else { size_of::<Ipv6>() };
    // A GSO packet above 64 kB has no length in its header.
    if quick.longest == if V4 { 0 } else { header } && packet.segment() != 0 {
        quick.longest = (packet.len() as usize).wrapping_sub(start);
    }
    let (at, end) = (start + header, start + quick.longest);
    if end > packet.len() as usize {
        return None;
    }
    let number = key.protocol as u8;
    key.ports = if number == protocol::TCP {
        let tcp = packet.pull::<Tcp>(at).filter(|_| at + size_of::<Tcp>() <= end)?;
        quick.flags = u32::from(tcp.flags) & FLAGS;
        if quick.flags != ACK && !sane(quick.flags) {
            return None;
        }
        ports(tcp)
    } else if number == protocol::UDP {
        ports(packet.pull::<Udp>(at).filter(|_| at + size_of::<Udp>() <= end)?)
    } else {
        other_ports(packet, number, V4, (at, end))?
    };
    quick.longest = transport::longest(packet, start, at, end, number.into()).ok()?;
    Some(quick)
}

/// `Quick::longest` is the length according to the header.
#[inline(always)]
fn ipv4(packet: &mut Packet, start: usize, key: &mut FlowKey) -> Option<Quick> {
    let header = packet.pull::<Ipv4>(start)?;
    if header.version_length != PLAIN4 || header.fragment & (MORE_FRAGMENTS4 | OFFSET4) != 0 {
        return None;
    }
    key.protocol = header.protocol.into();
    key.source = address::mapped(header.source);
    key.destination = address::mapped(header.destination);
    Some(Quick {
        v4: true,
        ecn: header.traffic_class & 0b11,
        ttl: header.ttl,
        longest: u16::from_be(header.total_length).into(),
        flags: ACK,
    })
}

/// As [`ipv4`].
#[inline(always)]
fn ipv6(packet: &mut Packet, start: usize, key: &mut FlowKey) -> Option<Quick> {
    let header = packet.pull::<Ipv6>(start)?;
    let version_class = u32::from_be(header.version_class_flow);
    if version_class >> 28 != 6 || extension(header.next_header) {
        return None;
    }
    key.protocol = header.next_header.into();
    key.source = address::address(copied(&header.source));
    key.destination = address::address(copied(&header.destination));
    Some(Quick {
        v4: false,
        ecn: (version_class >> 20) as u8 & 0b11,
        ttl: header.hop_limit,
        longest: size_of::<Ipv6>() + usize::from(u16::from_be(header.payload_length)),
        flags: ACK,
    })
}

/// The first word of a transport header.
#[inline(always)]
fn ports<H: Header>(header: &H) -> u32 {
    const { assert!(size_of::<H>() >= size_of::<u32>()) };
    // SAFETY: it is within the header. BPF loads need no alignment on the supported architectures.
    u32::from_be(unsafe { ptr::from_ref(header).cast::<u32>().read() })
}

/// `FlowKey::ports` for the protocols other than TCP and UDP. Their header starts at `at`, and the packet ends at `end`.
#[inline(always)]
fn other_ports(packet: &mut Packet, number: u8, v4: bool, (at, end): (usize, usize)) -> Option<u32> {
    if number == protocol::SCTP {
        Some(ports(packet.pull::<u32>(at).filter(|_| at + SCTP <= end)?))
    } else if is_icmp(number.into(), v4) {
        echo(packet.pull::<Icmp>(at).filter(|_| at + size_of::<Icmp>() <= end)?, v4)
    } else {
        (at <= end).then_some(0)
    }
}

/// An echo's type, code and identifier.
#[inline(always)]
fn echo(icmp: &Icmp, v4: bool) -> Option<u32> {
    let is_echo = match icmp.kind {
        ECHO_REQUEST | ECHO_REPLY => v4,
        ECHO_REQUEST6 | ECHO_REPLY6 => !v4,
        _ => false,
    };
    if !is_echo {
        return None;
    }
    Some(u32::from(icmp.kind) << 24 | u32::from(icmp.code) << 16 | u32::from(u16::from_be(icmp.rest[0])))
}
