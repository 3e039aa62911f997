//! Outputs flows with `FLOW_EDGE` or `FLOW_STEPS`, cached or not: removes the tunnel, rewrites the packet and sends it on.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::gateway::{
    EXIT_BY_RULE, EXIT_HAIRPIN, EXIT_LEARNED, EXIT_NEXT_HOP, EXIT_ROUTE, HOST_ROUTE_ON_LINK,
};
use datapath_common::step::{LEG_NEEDS_DEVICE, LEG_PENDING};
use datapath_common::vlan::is_provider;
use datapath_common::{
    FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_STEPS, KERNEL_DECAP_L3, KERNEL_DECAP_L4, REFRESH_UNTRACKED, Reason, Settings, ecn,
};

use crate::base::fields::{FRAME_OFFSET_MAX, Inner, Load};
use crate::base::headers::{ETHERNET, Ethernet, ether, protocol};
use crate::base::maps::SETTINGS;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::Walk;
use crate::base::{address, leg};
use crate::conntrack::{events, flow};
use crate::function::legs;
use crate::nat::{bgp, transit};
use crate::output::drop::action;
use crate::output::encap::{self, Tunnel};
use crate::output::{decap, deliver, device, kernel, relay, rewrite, trace, translate, vlan};
use crate::parse::transport;

/// Called by the fast path, `commit` and `steer`.
#[classifier]
pub fn emit(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let (Some(walk), Some(settings)) = (Walk::resume(), SETTINGS.get(0)) else {
        return TC_ACT_SHOT;
    };
    let result = try_emit(&mut packet, walk, settings);
    events::sample_drop(&result, length);
    action(result, walk.owner, length)
}

#[inline(always)]
fn try_emit(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<Verdict, Reason> {
    let mut protocol_agrees = true;
    if walk.tunnelled() {
        let inner = Inner {
            start: walk.pending.inner.start & FRAME_OFFSET_MAX,
            ..walk.pending.inner
        };

        if packet.tagged() {
            // Only a priority tag from an external interface gets here.
            vlan::pop(packet)?;
        }
        let congestion = ecn::decapsulated(inner.ecn, inner.outer_ecn).ok_or(Reason::Ecn)?;
        if congestion != inner.ecn {
            decap::mark(packet, inner.start + ETHERNET, inner.v4, congestion)?;
        }
        if inner.start != 0
            && needs_device(packet, walk, settings)
            && !(is_leaving_tcp(walk) && settings.kernel & KERNEL_DECAP_L4 != 0)
        {
            flow::uncount(walk, inner.fast, packet.len() - inner.start as u32);
            return Ok(Verdict::Pass);
        }
        let load = &mut walk.pending.load;
        (load.v4, load.ecn, load.fast) = (inner.v4, congestion, inner.fast);
        if relay::applies(packet, walk, settings) {
            return relay::send(packet, walk, settings).map(|()| Verdict::Redirect);
        }
        protocol_agrees = decap::shrink(packet, &inner, settings.kernel)?;
    }
    if walk.pending.load.fast {
        walk.assume_plain_ip();
    }
    rewrite::apply(packet, &walk.flow, walk.ip.v4())?;
    if walk.flow.flags & FLOW_EDGE != 0 && walk.flow.refresh() & REFRESH_UNTRACKED == 0 {
        translate::apply(packet, walk)?;
    }
    send(packet, walk, settings, protocol_agrees)
}

/// Only a tunnel device clears a GSO packet's tunnel metadata, and before Linux 6.3 corrects a packet's protocol. A packet that
/// leaves the host again needs both.
#[inline(always)]
fn needs_device(packet: &Packet, walk: &Walk, settings: &Settings) -> bool {
    let (inner, gso) = (&walk.pending.inner, packet.segment() != 0);
    device::of(&walk.flow, settings) != 0
        && match walk.flow.flags & FLOW_ENCAPSULATE {
            0 if receiving_leg(walk) & LEG_NEEDS_DEVICE != 0 => true,
            0 => gso && walk.key.protocol == protocol::UDP.into(),
            _ => gso || inner.v4 != inner.outer_v4 && settings.kernel & KERNEL_DECAP_L3 == 0,
        }
}

/// Whether it is TCP for the outside. Newer kernels can decapsulate that without the device.
#[inline(always)]
fn is_leaving_tcp(walk: &Walk) -> bool {
    walk.flow.flags & FLOW_EDGE != 0
        && !matches!(walk.flow.actions.exit, 0 | EXIT_HAIRPIN)
        && walk.key.protocol == protocol::TCP.into()
}

#[inline(always)]
fn receiving_leg(walk: &Walk) -> u32 {
    let leg = walk.flow.actions.legs[0];
    if walk.flow.flags & FLOW_STEPS != 0 && leg & LEG_PENDING != 0 {
        leg
    } else {
        0
    }
}

#[inline(always)]
fn send(packet: &mut Packet, walk: &mut Walk, settings: &Settings, protocol_agrees: bool) -> Result<Verdict, Reason> {
    let (flow, fast) = (&walk.flow, walk.pending.load.fast);
    let leaves = Ethernet::with(flow.leaves, if walk.ip.v4() { ether::IPV4 } else { ether::IPV6 });
    if flow.flags & FLOW_ENCAPSULATE != 0 && flow.actions.exit == 0 {
        if is_provider(flow.target) {
            return vlan::send(packet, flow, walk.pending.load.longest, settings, fast);
        }
        let tunnel = Tunnel::to(flow.target, flow, 0)?;
        trace::tunnels(settings, flow, tunnel.peer.ifindex, fast);
        let load = Load {
            entropy: transport::entropy(walk),
            ..walk.pending.load
        };
        return encap::send(packet, &leaves, &load, &tunnel, settings);
    }
    *packet.at_mut::<Ethernet>(0)? = leaves;
    trace::delivers(settings, flow, fast);
    if flow.actions.exit != 0 {
        packet.set_emitted();
    }
    match flow.actions.exit {
        0 if receiving_leg(walk) != 0 => {
            (walk.owner.endpoint, walk.leg.protocol_agrees) = (flow.endpoint, protocol_agrees);
            legs::enter(packet, walk, (receiving_leg(walk), 0), leg::DELIVER)
        }
        0 => deliver::to(packet, flow, settings, protocol_agrees),
        EXIT_HAIRPIN => kernel::receive(flow.target),
        EXIT_ROUTE if protocol_agrees => kernel::redirect_routed(flow.target),
        EXIT_NEXT_HOP => {
            let route = transit::host_route(&flow.actions.destination, walk.ip.v4()).ok_or(Reason::Unroutable)?;
            kernel::redirect_neighbour(flow.target, &route.next_hop, address::pretends(&route.next_hop))
        }
        EXIT_BY_RULE => {
            let (to, v4) = (&flow.actions.destination, walk.ip.v4());
            let route =
                transit::route_by_rules(to, v4, walk.key.protocol, flow.actions.ports).ok_or(Reason::Unroutable)?;
            let next_hop = if route.flags & HOST_ROUTE_ON_LINK != 0 {
                to
            } else {
                &route.next_hop
            };
            kernel::redirect_neighbour(flow.target, next_hop, address::pretends(next_hop))
        }
        EXIT_LEARNED => bgp::send(&flow.actions.destination, walk.ip.v4(), transport::entropy(walk)),
        _ => kernel::redirect(flow.target),
    }
}
