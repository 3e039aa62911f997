//! Telling our tunnel packets from all else that arrives from the underlay, as cheaply as can be.

use datapath_common::checksum::folded;
use datapath_common::{Address, Reason, Settings};

use super::ip::{MORE_FRAGMENTS4, OFFSET4};
use super::quick::PLAIN4;
use crate::base::address::{self, mapped};
use crate::base::headers::{ETHERNET, Ipv4, Ipv6, Udp, ether, protocol};
use crate::base::packet::Packet;

/// Words of the longest IPv4 header.
const WORDS4: usize = 15;

/// The outer header of a tunnel packet.
pub struct Outer {
    /// Who sent it, IPv4 mapped.
    pub source: Address,
    /// Whether it is IPv4.
    pub v4: bool,
    /// Whether it is a first fragment.
    pub fragment: bool,
    /// The two ECN bits.
    pub ecn: u8,
    /// Where the UDP header starts.
    pub udp: usize,
    /// Bytes that the IP header leaves for UDP and what is behind it.
    pub room: usize,
    /// Whether hop limit, IPv4's checksum and the family of an IPv6 source are as they have to be; never with IPv4 options.
    pub sound: bool,
    /// Whether it came to the port of Geneve, not VXLAN.
    pub geneve: bool,
    /// Whether WireGuard decrypted it.
    pub encrypted: bool,
    /// As `Arrival::provider`.
    pub provider: u32,
}

/// The outer header, if the packet is UDP to our tunnel address and one of our ports; all else is somebody else's business.
#[inline(always)]
pub fn ours(packet: &mut Packet, settings: &Settings) -> Option<Outer> {
    if packet.tagged() {
        return None;
    }
    let mut outer = match packet.protocol() {
        ether::IPV4 => ipv4(packet, settings)?,
        ether::IPV6 => ipv6(packet, settings)?,
        _ => return None,
    };
    packet.linear(outer.udp + size_of::<Udp>()).ok()?;
    let port = u32::from(u16::from_be(packet.at::<Udp>(outer.udp).ok()?.destination));
    outer.geneve = port == settings.geneve_port && port != settings.port && port != 0;
    (outer.geneve || port == settings.port).then_some(outer)
}

/// As [`ours`], but only for a sound header that is no fragment.
#[inline(always)]
pub fn plain<const V4: bool>(packet: &mut Packet, settings: &Settings) -> Option<Outer> {
    if packet.tagged() {
        return None;
    }
    let outer = if V4 {
        plain_ipv4(packet, settings)
    } else {
        ipv6(packet, settings)
    };
    let outer = outer.filter(|outer| outer.sound)?;
    let port = u32::from(u16::from_be(packet.pull::<Udp>(outer.udp)?.destination));
    if port == settings.port {
        return Some(outer);
    }
    (port == settings.geneve_port && port != 0).then_some(Outer { geneve: true, ..outer })
}

#[inline(always)]
fn plain_ipv4(packet: &mut Packet, settings: &Settings) -> Option<Outer> {
    let header = packet.pull::<Ipv4>(ETHERNET)?;
    let own = address::aligned(&settings.ipv4);
    if header.protocol != protocol::UDP
        || header.version_length != PLAIN4
        || header.fragment & (MORE_FRAGMENTS4 | OFFSET4) != 0
        || header.destination != own[3]
        || own[2] == 0
        || header.ttl == 0
        || folded(words(header)) != 0
    {
        return None;
    }
    Some(Outer {
        source: mapped(header.source),
        v4: true,
        fragment: false,
        ecn: header.traffic_class & 0b11,
        udp: ETHERNET + size_of::<Ipv4>(),
        room: usize::from(u16::from_be(header.total_length)).saturating_sub(size_of::<Ipv4>()),
        sound: true,
        geneve: false,
        encrypted: false,
        provider: 0,
    })
}

#[inline(always)]
fn ipv4(packet: &mut Packet, settings: &Settings) -> Option<Outer> {
    packet.linear(ETHERNET + size_of::<Ipv4>()).ok()?;
    let header = packet.at::<Ipv4>(ETHERNET).ok()?;
    let length = usize::from(header.version_length & 0xf) * 4;
    if header.protocol != protocol::UDP
        || header.fragment & OFFSET4 != 0
        || header.version_length >> 4 != 4
        || length < size_of::<Ipv4>()
        || address::words(&mapped(header.destination)) != address::words(&settings.ipv4)
    {
        return None;
    }
    let total = usize::from(u16::from_be(header.total_length));
    let plain = length == size_of::<Ipv4>() && header.ttl != 0;
    let sound = plain && folded(words(header)) == 0;
    Some(Outer {
        source: mapped(header.source),
        v4: true,
        fragment: header.fragment & MORE_FRAGMENTS4 != 0,
        ecn: header.traffic_class & 0b11,
        udp: ETHERNET + length,
        room: total.saturating_sub(length),
        sound,
        geneve: false,
        encrypted: false,
        provider: 0,
    })
}

#[inline(always)]
fn ipv6(packet: &mut Packet, settings: &Settings) -> Option<Outer> {
    packet.linear(ETHERNET + size_of::<Ipv6>()).ok()?;
    let header = packet.at::<Ipv6>(ETHERNET).ok()?;
    let version_class = u32::from_be(header.version_class_flow);
    if header.next_header != protocol::UDP
        || version_class >> 28 != 6
        || header.destination != address::words(&settings.ipv6)
        || header.destination == [0; 4]
    {
        return None;
    }
    let source = address::address(header.source);
    Some(Outer {
        source,
        v4: false,
        fragment: false,
        ecn: (version_class >> 20) as u8 & 0b11,
        udp: ETHERNET + size_of::<Ipv6>(),
        room: usize::from(u16::from_be(header.payload_length)),
        sound: header.hop_limit != 0 && !address::pretends(&source),
        geneve: false,
        encrypted: false,
        provider: 0,
    })
}

/// The sum of a header's words.
#[inline(always)]
fn words(header: &Ipv4) -> u64 {
    // SAFETY: same size, and any bytes are valid words.
    let words: [u32; 5] = unsafe { core::mem::transmute(*header) };
    words.into_iter().map(u64::from).sum()
}

/// Refuses a header that no host sends, and that no router should have let through: what [`Outer::sound`] says no to. The
/// IP header ends at `udp`.
#[inline(never)]
pub fn check(packet: &mut Packet, v4: bool, udp: usize) -> Result<(), Reason> {
    // It is; without this the compiler would hand over the ends of the packet, which the verifier does not let it do.
    packet.linear(udp)?;
    if !v4 {
        let header = packet.at::<Ipv6>(ETHERNET)?;
        // Hosts are known by mapped addresses: this one was taken for another host's.
        if address::pretends(&address::address(header.source)) {
            return Err(Reason::UnknownVtep);
        }
        return if header.hop_limit == 0 {
            Err(Reason::OuterTtl)
        } else {
            Ok(())
        };
    }
    let header = packet.at::<Ipv4>(ETHERNET)?;
    if header.ttl == 0 {
        return Err(Reason::OuterTtl);
    }
    // Not from `udp`: the verifier would follow each length for itself from here on.
    let words = usize::from(header.version_length & 0xf);
    let mut sum = 0;
    for index in 0..WORDS4 {
        if index >= words {
            break;
        }
        sum += u64::from(*packet.at::<u32>(ETHERNET + 4 * index)?);
    }
    if folded(sum) == 0 {
        Ok(())
    } else {
        Err(Reason::OuterChecksum)
    }
}
