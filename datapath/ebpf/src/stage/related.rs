//! ICMP errors: table E of the reference model (`overlay::model`). Let through if the packet they quote is of a live
//! connection of the domain, and they come from one of its ends or from a router on the way to one. Rules are not asked,
//! nothing is remembered; a station that sends more than its share is cut.

use datapath_common::{ConnectionKey, LIMIT_RELATED, Reason};

use super::host_port;
use crate::base::address;
use crate::base::headers::{Fragment, Icmp, Ipv4, Ipv6, Udp, protocol};
use crate::base::nat::reverse_into;
use crate::base::owner::has;
use crate::base::packet::Packet;
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::conntrack::connection::{echo, quoted};
use crate::conntrack::{limit, quota};
use crate::parse::icmp::{ECHO_REPLY, ECHO_REPLY6, ECHO_REQUEST, ECHO_REQUEST6};
use crate::parse::ip::{FARTHEST, OFFSET4, OFFSET6};
use crate::parse::transport::{has_ports, is_icmp};

/// What an error quotes of the upper layer at least.
const UPPER: u32 = 8;

/// Refuses an error that quotes no connection, that goes to somebody else than who sent what it quotes, or whose sender has
/// no business with it; and what is too much. Unless it is translated, [`parse`] must have read it.
#[inline(always)]
pub fn check(walk: &mut Walk) -> Result<(), Reason> {
    if walk.nat.translated {
        reverse_into(&mut walk.tuple, &walk.nat.subject);
        copy(&mut walk.tuple.source, &walk.nat.leaves.destination);
        (walk.tuple.domain, walk.tuple.ports) = (walk.owner.domain, walk.nat.real_ports.rotate_left(16));
        walk.tuple.protocol |= walk.flow.zone;
    }
    if !(walk.nat.inbound
        || host_port::is_on_path(walk)
        || concerned(walk)
        || walk.tunnelled() && walk.arrival.provider != 0)
    {
        return Err(Reason::Unrelated);
    }
    if !quoted(walk) {
        return Err(Reason::Unrelated);
    }
    if limit::take(quota::sender(walk), LIMIT_RELATED, walk.nanoseconds) {
        Ok(())
    } else {
        Err(Reason::RateLimit)
    }
}

/// Reads the quoted tuple into `Walk::tuple`, and its reverse into `Walk::request`.
#[inline(always)]
pub fn parse(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let quote = (walk.ip.upper & FARTHEST) + size_of::<Icmp>() as u32;
    let header = if walk.ip.v4() {
        size_of::<Ipv4>()
    } else {
        size_of::<Ipv6>()
    } as u32;
    if quote + header + UPPER > walk.ip.end {
        return Err(Reason::Unrelated);
    }
    packet.linear((quote + header + UPPER) as usize)?;
    let read = if walk.ip.v4() {
        read4(packet, walk, quote as usize)?
    } else {
        read6(packet, walk, quote as usize)?
    };
    let sender = address::same(&walk.tuple.source, &walk.key.destination);
    if !read || !sender {
        return Err(Reason::Unrelated);
    }
    walk.tuple.domain = walk.owner.domain;
    let mut upper = quote + header;
    if !walk.ip.v4() && walk.tuple.protocol == protocol::FRAGMENT.into() {
        upper = behind_fragment(packet, walk, upper)?;
    }
    walk.tuple.ports = ports(packet, walk, upper as usize)?;
    walk.tuple.protocol |= walk.flow.zone;
    walk.nat.quoted_upper = upper;
    reverse_into(&mut walk.request, &walk.tuple);
    walk.quotes = true;
    Ok(())
}

/// Whether the station that sends the error may send from an end of what it quotes.
#[inline(always)]
fn concerned(walk: &Walk) -> bool {
    let (vni, mac, v4) = (walk.source_vni, walk.source_mac, walk.ip.v4());
    has(vni, &walk.tuple.destination, v4, mac) || has(vni, &walk.tuple.source, v4, mac)
}

/// The quoted IPv4 header; whether it is whole, without options, and no later fragment's.
#[inline(always)]
fn read4(packet: &Packet, walk: &mut Walk, at: usize) -> Result<bool, Reason> {
    let header = packet.at::<Ipv4>(at)?;
    walk.tuple = ConnectionKey {
        domain: 0,
        ports: 0,
        protocol: header.protocol.into(),
        source: address::mapped(header.source),
        destination: address::mapped(header.destination),
    };
    Ok(header.version_length == 0x45 && header.fragment & OFFSET4 == 0)
}

/// The quoted IPv6 header; whether it is one. Another extension header than a fragment's is no protocol of a connection.
#[inline(always)]
fn read6(packet: &Packet, walk: &mut Walk, at: usize) -> Result<bool, Reason> {
    let header = packet.at::<Ipv6>(at)?;
    walk.tuple = ConnectionKey {
        domain: 0,
        ports: 0,
        protocol: header.next_header.into(),
        source: address::address(header.source),
        destination: address::address(header.destination),
    };
    Ok(u32::from_be(header.version_class_flow) >> 28 == 6)
}

/// Steps over the quoted fragment header of a first fragment: a large datagram is told of a narrow path by it. A second one
/// is no protocol of a connection.
#[inline(always)]
fn behind_fragment(packet: &mut Packet, walk: &mut Walk, at: u32) -> Result<u32, Reason> {
    let upper = at + size_of::<Fragment>() as u32;
    if upper + UPPER > walk.ip.end {
        return Err(Reason::Unrelated);
    }
    packet.linear((upper + UPPER) as usize)?;
    let fragment = packet.at::<Fragment>(at as usize)?;
    if u16::from_be(fragment.offset) & OFFSET6 != 0 {
        return Err(Reason::Unrelated);
    }
    walk.tuple.protocol = fragment.next_header.into();
    Ok(upper)
}

/// The ports of the quoted packet, as a connection has them.
#[inline(always)]
fn ports(packet: &Packet, walk: &mut Walk, at: usize) -> Result<u32, Reason> {
    if is_icmp(walk.tuple.protocol, walk.ip.v4()) {
        let icmp = packet.at::<Icmp>(at)?;
        walk.nat.quotes_request = matches!(icmp.kind, ECHO_REQUEST | ECHO_REQUEST6);
        return match icmp.kind {
            ECHO_REQUEST | ECHO_REPLY if walk.ip.v4() => Ok(echo(u16::from_be(icmp.rest[0]).into())),
            ECHO_REQUEST6 | ECHO_REPLY6 if !walk.ip.v4() => Ok(echo(u16::from_be(icmp.rest[0]).into())),
            _ => Err(Reason::Unrelated),
        };
    }
    if !has_ports(walk.tuple.protocol) {
        return Ok(0);
    }
    let udp = packet.at::<Udp>(at)?;
    Ok(u32::from(u16::from_be(udp.source)) << 16 | u32::from(u16::from_be(udp.destination)))
}
