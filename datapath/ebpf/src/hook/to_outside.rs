//! Egress of an external interface, or of a device that holds routes for BGP. It lets the host reach the external addresses that it announces itself, and shows the host's
//! own connections to mode `host`.
//!
//! A program that sends a copy into a tunnel runs this one nested, also for the ARP and ND that the tunnel needs. Those packets
//! must not touch the packet context.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::bgp::EXPORT_MAC;
use datapath_common::entropy::Entropy;
use datapath_common::nat::HOST_DOMAIN;
use datapath_common::{Reason, SLOT_HOST_NAT};

use crate::base::fields::Owner;
use crate::base::headers::{Arp, ETHERNET, Ethernet, Icmp, Ipv4, Ipv6, Udp, ether, protocol};
use crate::base::maps::{HOST_SHARES, SETTINGS};
use crate::base::owner::{group, mac_words, same};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_UNSPEC, Verdict};
use crate::base::walk::Walk;
use crate::base::{address, tail_call};
use crate::local::arp;
use crate::nat::{bgp, transit};
use crate::output::drop::action;
use crate::output::kernel;
use crate::parse::icmp::{ECHO_REQUEST, ECHO_REQUEST6, NEIGHBOUR_SOLICITATION};
use crate::parse::{ip, transport};

#[classifier]
pub fn to_outside(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    match inspect(&mut packet) {
        Some(result) => action(result, Owner::NOBODY, packet.len()),
        None => TC_ACT_UNSPEC,
    }
}

#[inline(always)]
fn inspect(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    packet.linear(ETHERNET).ok().filter(|()| !packet.in_vlan())?;
    let frame = *packet.at::<Ethernet>(0).ok()?;
    if same(frame.source, mac_words(&EXPORT_MAC)) {
        return (!group(frame.destination)).then(|| to_router(packet, frame.ether_type));
    }
    if same(frame.destination, frame.source) {
        packet.set_mark(0);
        return Some(kernel::receive(packet.ifindex()));
    }
    if packet.is_emitted() {
        return None;
    }
    if frame.ether_type == ether::ARP {
        packet.linear(ETHERNET + size_of::<Arp>()).ok()?;
        let target = address::mapped(arp::requested(packet.at::<Arp>(ETHERNET).ok()?)?);
        return transit::announcer(packet.ifindex(), &target, true).map(|_| kernel::receive(packet.ifindex()));
    }
    let (number, upper) = upper_layer(packet, frame.ether_type)?;
    packet.linear(upper + size_of::<Udp>()).ok()?;
    let (ports, icmp) = (*packet.at::<Udp>(upper).ok()?, *packet.at::<Icmp>(upper).ok()?);
    let (settings, to) = (SETTINGS.get(0)?, u32::from(u16::from_be(ports.destination)));
    let port = match (number, icmp.kind) {
        (protocol::UDP, _) if to == settings.port || to == settings.geneve_port => return None,
        (protocol::TCP | protocol::UDP, _) => ports.source,
        (protocol::ICMP, ECHO_REQUEST) | (protocol::ICMP6, ECHO_REQUEST6) => icmp.rest[0],
        (protocol::ICMP6, NEIGHBOUR_SOLICITATION) => return solicitation(packet),
        _ => return None,
    };
    // SAFETY: one word of the kernel's entry.
    if u32::from(u16::from_be(port)) >= unsafe { HOST_SHARES.get(HOST_DOMAIN) }?.first_port {
        track(packet, frame.ether_type);
    }
    None
}

/// Sends the host's own packet by a learned route. Packets for the announced prefixes return from the router.
#[inline(always)]
fn to_router(packet: &mut Packet, ether_type: u16) -> Result<Verdict, Reason> {
    let v4 = ether_type == ether::IPV4;
    let destination = if v4 {
        packet.linear(ETHERNET + size_of::<Ipv4>())?;
        address::mapped(packet.at::<Ipv4>(ETHERNET)?.destination)
    } else {
        packet.linear(ETHERNET + size_of::<Ipv6>())?;
        address::address(packet.at::<Ipv6>(ETHERNET)?.destination)
    };
    if bgp::announces(&destination, v4) && transit::external(&destination, v4).is_none() {
        return Err(Reason::NoTranslation);
    }
    bgp::send(&destination, v4, Entropy::new())
}

/// The protocol and offset of what follows the IP header, except in later fragments.
#[inline(always)]
fn upper_layer(packet: &mut Packet, ether_type: u16) -> Option<(u8, usize)> {
    if ether_type == ether::IPV6 {
        packet.linear(ETHERNET + size_of::<Ipv6>()).ok()?;
        return Some((
            packet.at::<Ipv6>(ETHERNET).ok()?.next_header,
            ETHERNET + size_of::<Ipv6>(),
        ));
    }
    packet.linear(ETHERNET + size_of::<Ipv4>()).ok()?;
    let header = packet.at::<Ipv4>(ETHERNET).ok()?;
    (ether_type == ether::IPV4 && header.fragment & ip::OFFSET4 == 0)
        .then_some((header.protocol, ETHERNET + usize::from(header.version_length & 0xf) * 4))
}

#[inline(always)]
fn solicitation(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    let mut target = [0; 16];
    packet
        .load(
            (ETHERNET + size_of::<Ipv6>() + size_of::<Icmp>()) as u32,
            16,
            &mut target,
        )
        .ok()?;
    let target = address::address(address::words(&target));
    transit::announcer(packet.ifindex(), &target, false).map(|_| kernel::receive(packet.ifindex()))
}

#[inline(always)]
fn track(packet: &mut Packet, ether_type: u16) -> Option<()> {
    let walk = Walk::start()?;
    ip::parse(packet, walk, ether_type, ETHERNET).ok()?;
    transport::read(packet, walk).ok()?;
    (walk.key.ingress, walk.source_vni, walk.flow.endpoint) = (0, 0, 0);
    walk.ifindex = packet.ifindex();
    transit::is_node(&walk.key.source, walk.ip.v4()).then_some(())?;
    tail_call::next(packet, SLOT_HOST_NAT).ok().map(drop)
}
