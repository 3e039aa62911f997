//! What a workload sends: the fast path. A packet whose flow was decided before goes the same way; everything else is for
//! `pipeline/egress.rs`, which says why. Never passed to the host's stack.

use core::ptr;

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::step::{MARK_KIND, MARK_MIRROR, MARK_PROBE};
use datapath_common::{FLOW_ROUTED, Reason, SLOT_SLOW_ENDPOINT, SLOT_TRUNK};

use super::stub;
use crate::base::fields::{Load, Owner};
use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::maps::{PORTS, SETTINGS};
use crate::base::packet::Packet;
use crate::base::walk::Walk;
use crate::base::{leg, tail_call};
use crate::conntrack::flow;
use crate::function::transit;
use crate::output::drop::action;
use crate::output::send;
use crate::parse::quick::{self, Quick};
use crate::pipeline::{chain, megaflow, refresh};

/// At the ingress of the host side of a workload's interface.
#[classifier]
pub fn from_endpoint(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    if matches!(packet.mark() & MARK_KIND, MARK_MIRROR | MARK_PROBE)
        && let Some(walk) = Walk::resume()
    {
        let _ = transit::enter(&mut packet, walk, leg::MARK);
        return stub::no_program(&ctx);
    }
    // What the entry says is only a hint: whose the interface was when the decision was made is in its seal.
    let port = PORTS.get_ptr(packet.ifindex()).filter(|_| !packet.tagged());
    if let Some(port) = port
        // SAFETY: one word of the kernel's entry; volatile, so that it is read once.
        && let Some(action) = fast(&mut packet, unsafe { ptr::read_volatile(&raw const (*port).endpoint) })
    {
        return action;
    }
    if port.is_none() {
        tail_call::call(&ctx, SLOT_TRUNK);
    }
    tail_call::call(&ctx, SLOT_SLOW_ENDPOINT);
    stub::no_program(&ctx)
}

/// What becomes of the packet if its decision is known.
#[inline(always)]
fn fast(packet: &mut Packet, endpoint: u32) -> Option<i32> {
    let walk = Walk::resume()?;
    walk.key.ingress = endpoint;
    match packet.pull::<Ethernet>(0)?.ether_type {
        ether::IPV4 => ip::<true>(packet, walk),
        ether::IPV6 => ip::<false>(packet, walk),
        _ => None,
    }
}

#[inline(always)]
fn ip<const V4: bool>(packet: &mut Packet, walk: &mut Walk) -> Option<i32> {
    let quick = quick::parse::<V4>(packet, ETHERNET, &mut walk.key)?;
    if quick.is_midstream()
        && let Some(action) = cached(packet, walk, &quick)
    {
        return Some(action);
    }
    walk.ifindex = packet.ifindex();
    megaflow::enter(packet, walk, &quick, packet.at(0).ok()?);
    None
}

#[inline(always)]
fn cached(packet: &mut Packet, walk: &mut Walk, quick: &Quick) -> Option<i32> {
    let entry = flow::find(walk, packet.ifindex(), packet.at(0).ok()?, &[0; 16])?;
    let flow = &walk.flow;
    if quick.longest > flow.mtu as usize || flow.flags & FLOW_ROUTED != 0 && quick.ttl <= 1 {
        return None;
    }
    refresh::record_hit(walk, entry, quick, packet.len())?;
    let flow = &walk.flow;
    let load = Load {
        v4: quick.v4,
        ecn: quick.ecn,
        entropy: quick.entropy(&walk.key),
        longest: quick.longest,
        fast: true,
    };
    let length = packet.len();
    let result = if flow.flags & chain::INDIRECT != 0 {
        chain::leave_fast(packet, walk, &load, sender(walk))?
    } else {
        match send::follow(packet, flow, &load, SETTINGS.get(0)?) {
            // The slow path says so to the workload.
            Err(Reason::Mtu) => return None,
            result => result,
        }
    };
    Some(action(result, sender(walk), length))
}

#[inline(always)]
fn sender(walk: &Walk) -> Owner {
    Owner {
        domain: walk.flow.domain,
        endpoint: walk.key.ingress,
    }
}
