//! Ingress of an external interface: the fast path, and ARP and ND for external addresses. The host's own packets pass untouched.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::gateway::TRANSIT_IN;
use datapath_common::{FLOW_TUNNEL, HERE, Reason, SLOT_TRANSLATE};

use super::vlan;
use crate::base::fields::{Inner, Owner};
use crate::base::headers::{Arp, ETHERNET, Ethernet, ether};
use crate::base::maps::{PORTS, SETTINGS};
use crate::base::owner::mac_words;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_UNSPEC, Verdict};
use crate::base::walk::Walk;
use crate::base::{address, tail_call};
use crate::conntrack::flow;
use crate::local::{arp, nd};
use crate::nat::{host, transit};
use crate::output::drop::action;
use crate::output::kernel::{self, PACKET_HOST};
use crate::parse::{icmp, ip, outer, quick, transport};
use crate::pipeline::{chain, megaflow, refresh};

#[classifier]
pub fn from_outside(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let Some(settings) = SETTINGS.get(0) else {
        return TC_ACT_UNSPEC;
    };
    if packet.is_bare() && host::receive_bare(&mut packet).is_none() {
        return TC_ACT_UNSPEC;
    }
    if let Some(result) = vlan::receive(&mut packet) {
        return action(result, Owner::NOBODY, packet.len());
    }
    if packet.in_vlan() || outer::ours(&mut packet, settings).is_some() {
        return TC_ACT_UNSPEC;
    }
    match fast(&mut packet).or_else(|| slow(&mut packet)) {
        Some(result) => action(result, Owner::NOBODY, packet.len()),
        None => TC_ACT_UNSPEC,
    }
}

#[inline(always)]
fn fast(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    let walk = Walk::resume()?;
    walk.key.ingress = TRANSIT_IN | FLOW_TUNNEL;
    let quick = match packet.pull::<Ethernet>(0)?.ether_type {
        ether::IPV4 => quick::parse::<true>(packet, ETHERNET, &mut walk.key),
        ether::IPV6 => quick::parse::<false>(packet, ETHERNET, &mut walk.key),
        _ => None,
    };
    let quick = quick.filter(|quick| quick.ttl > 1)?;
    if !quick.is_midstream() || cached(packet, walk, &quick).is_none() {
        (walk.ifindex, walk.megaflow.outer) = (0, address::address([packet.ifindex(), 0, 0, 0]));
        megaflow::set_frame(walk, packet.at(0).ok()?);
        megaflow::transit::find(walk, quick.flags).filter(|()| quick.longest <= walk.flow.mtu as usize)?;
    }
    let inner = Inner {
        start: 0,
        v4: quick.v4,
        ecn: quick.ecn,
        outer_ecn: 0,
        outer_v4: quick.v4,
        fast: true,
    };
    let owner = Owner {
        domain: walk.flow.domain,
        endpoint: walk.flow.endpoint,
    };
    Some(chain::arrive_fast(packet, walk, &inner, &quick, owner))
}

#[inline(always)]
fn cached(packet: &Packet, walk: &mut Walk, quick: &quick::Quick) -> Option<()> {
    let entry = flow::find(
        walk,
        0,
        packet.at(0).ok()?,
        &address::address([packet.ifindex(), 0, 0, 0]),
    )?;
    (quick.longest <= walk.flow.mtu as usize).then_some(())?;
    refresh::record_hit(walk, entry, quick, packet.len())
}

#[inline(always)]
fn slow(packet: &mut Packet) -> Option<Result<Verdict, Reason>> {
    // The interface may have just become a workload's.
    let walk = Walk::start().filter(|_| PORTS.get_ptr(packet.ifindex()).is_none())?;
    let frame = *packet.at::<Ethernet>(0).ok()?;
    (walk.flow.frame, walk.key.ingress) = (frame.addresses(), TRANSIT_IN | FLOW_TUNNEL);
    if frame.ether_type == ether::ARP {
        return answer_arp(packet, walk).map(|()| kernel::redirect(packet.ifindex()));
    }
    ip::parse(packet, walk, frame.ether_type, ETHERNET)
        .ok()?
        .then_some(())?;
    transport::read(packet, walk).ok()?;
    match icmp::kind6(&walk.ip) {
        Some(icmp::NEIGHBOUR_SOLICITATION) => {
            return answer_nd(packet, walk).map(|()| kernel::redirect(packet.ifindex()));
        }
        // ND and redirects never cross a router.
        Some(icmp::ROUTER_SOLICITATION..=icmp::REDIRECT6) => return None,
        _ if packet.kind() != PACKET_HOST => return None,
        _ => {}
    }
    // In place of a tunnel's source, the interface binds the cached flow.
    walk.flow.outer = address::address([packet.ifindex(), 0, 0, 0]);
    (
        walk.arrival.vni,
        walk.arrival.host,
        walk.arrival.start,
        walk.arrival.ecn,
    ) = (TRANSIT_IN, HERE, 0, 0);
    tail_call::next(packet, SLOT_TRANSLATE).ok().map(Ok)
}

#[inline(never)]
fn answer_arp(packet: &mut Packet, walk: &mut Walk) -> Option<()> {
    packet.linear(ETHERNET + size_of::<Arp>()).ok()?;
    let request = *packet.at::<Arp>(ETHERNET).ok()?;
    walk.gateway = address::mapped(arp::requested(&request)?);
    let uplink = transit::announcer(packet.ifindex(), &walk.gateway, true)?;
    arp::write(packet, &request, mac_words(&uplink.mac)).ok()
}

#[inline(never)]
fn answer_nd(packet: &mut Packet, walk: &mut Walk) -> Option<()> {
    walk.gateway = address::address(nd::target(packet, walk, ETHERNET).ok()?);
    let own = mac_words(&transit::announcer(packet.ifindex(), &walk.gateway, false)?.mac);
    let to = Ethernet::with(walk.flow.frame, 0).source;
    nd::write(
        packet,
        to,
        address::aligned(&walk.key.source),
        address::aligned(&walk.gateway),
        own,
        true,
    )
    .ok()
}
