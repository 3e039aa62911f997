//! Egress of an external interface, or of a device that holds routes for BGP. It lets the host reach the external addresses that it announces itself, and shows the host's
//! own connections to mode `host`.
//!
//! A program that sends a copy into a tunnel runs this one nested, also for the ARP and ND that the tunnel needs. Those packets
//! must not touch the packet context.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::bgp::EXPORT_MAC;
use datapath_common::entropy::Entropy;
use datapath_common::{Reason, SLOT_HOST_NAT};

use super::vlan;
use crate::base::fields::Owner;
use crate::base::headers::{Arp, ETHERNET, Ethernet, Icmp, Ipv4, Ipv6, Udp, ether, protocol};
use crate::base::owner::{group, mac_words, same};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_UNSPEC, Verdict};
use crate::base::walk::Walk;
use crate::base::{address, tail_call};
use crate::local::arp;
use crate::nat::{bgp, host, transit};
use crate::output::drop::action;
use crate::output::kernel;
use crate::parse::icmp::NEIGHBOUR_SOLICITATION;
use crate::parse::{ip, transport};

#[classifier]
pub fn to_outside(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let result = if packet.is_bare() {
        inspect_bare(&mut packet)
    } else {
        vlan::reflect(&mut packet).or_else(|| inspect(&mut packet))
    };
    match result {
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
    let (number, upper) = host::upper_layer(packet, frame.ether_type, ETHERNET)?;
    packet.linear(upper + size_of::<Udp>()).ok()?;
    let kind = packet.at::<Icmp>(upper).ok()?.kind;
    if (number, kind) == (protocol::ICMP6, NEIGHBOUR_SOLICITATION) {
        return solicitation(packet);
    }
    host::uses_shared_port(packet, number, upper)?;
    track(packet, frame.ether_type);
    None
}

#[inline(always)]
fn inspect_bare(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    if host::intercept_bare(packet).is_none() {
        packet.set_bare(false);
        return None;
    }
    track(packet, packet.protocol());
    Some(host::send_bare(packet))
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
