//! Pipeline stage for packets that have their external addresses: from an external interface, or in a transit frame.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::gateway::TRANSIT_OUT;
use datapath_common::nat::HOST_DOMAIN;
use datapath_common::{
    FLOW_EDGE, FLOW_TUNNEL, REFRESH_PERIODIC, REFRESH_UNTRACKED, Reason, SLOT_EMIT, SLOT_FORWARD, SLOT_HOST_NAT,
};

use super::finish::finish;
use super::{forward, megaflow};
use crate::base::fields::FRAME_OFFSET_MAX;
use crate::base::headers::{ETHERNET, Ethernet};
use crate::base::packet::Packet;
use crate::base::tail_call;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{ANSWER_ECHO, ANSWER_NONE, IP_FRAGMENT, Walk};
use crate::base::words::copy;
use crate::conntrack::{flow, fragment};
use crate::nat::inbound::{self, is_direct};
use crate::nat::outbound;
use crate::output::{send, split};
use crate::parse::icmp::{self, Kind};
use crate::parse::{ip, transport};
use crate::stage::answer;

/// Called by `from_outside` and `vtep`.
#[classifier]
pub fn steer(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else { return TC_ACT_SHOT };
    let result = try_steer(&mut packet, walk);
    if !is_direct(walk) {
        walk.answer = ANSWER_NONE;
    }
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_steer(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    if !is_direct(walk) {
        parse_transit(packet, walk)?;
    }
    if walk.arrival.vni == TRANSIT_OUT {
        outbound::from_host(walk)?;
    } else {
        inbound::classify(packet, walk)?;
        if !walk.nat.inbound {
            if walk.nat.stateful && walk.nat.entry.domain == HOST_DOMAIN {
                return tail_call::next(packet, SLOT_HOST_NAT);
            }
            return Ok(Verdict::Pass);
        }
        if !megaflow::translated::find_inbound(walk) {
            walk.any_client_port = walk.nat.stateful;
            to_workload(walk)?;
        }
        if walk.answer == ANSWER_ECHO {
            return Ok(Verdict::Router);
        }
        match check_limits(packet, walk) {
            Err(Reason::Mtu) if walk.answer == ANSWER_NONE && split::is_allowed(packet, walk) => {
                split::complete_checksum(packet, walk)?;
                return split::in_two(packet, walk.flow.mtu).map(|()| Verdict::Redirect);
            }
            result => result?,
        }
        if is_direct(walk) && split::requeue(packet, walk)? {
            return Ok(Verdict::Redirect);
        }
        if walk.flow.endpoint != 0 {
            return tail_call::next(packet, SLOT_FORWARD);
        }
    }
    pass_on(packet, walk)?;
    tail_call::next(packet, SLOT_EMIT)
}

#[inline(never)]
fn to_workload(walk: &mut Walk) -> Result<(), Reason> {
    fragment::remember(walk);
    inbound::steer(walk)
}

#[inline(never)]
fn parse_transit(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let start = walk.arrival.start as usize & FRAME_OFFSET_MAX;
    packet.linear(start + ETHERNET)?;
    let frame = *packet.at::<Ethernet>(start)?;
    (walk.flow.frame, walk.key.ingress) = (frame.addresses(), walk.arrival.vni | FLOW_TUNNEL);
    if !ip::parse(packet, walk, frame.ether_type, start + ETHERNET)? {
        return Err(Reason::EtherType);
    }
    transport::read(packet, walk)
}

/// Checks the TTL and size of a packet from the external interface.
#[inline(never)]
fn check_limits(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    if !is_direct(walk) {
        return Ok(());
    }
    if walk.ip.ttl <= 1 {
        answer::time_exceeded(walk);
        return Err(Reason::TtlExceeded);
    }
    if send::load(packet, walk)?.longest > walk.flow.mtu as usize {
        if !split::is_allowed(packet, walk) || split::is_offloaded_tunnel(packet, walk)? {
            answer::too_big(walk, walk.flow.mtu);
        }
        return Err(Reason::Mtu);
    }
    // The first part of a split packet still has the whole payload.
    if walk.ip.is(IP_FRAGMENT) && packet.len() > walk.flow.mtu + ETHERNET as u32 {
        packet.resize(walk.ip.end as usize)?;
    }
    Ok(())
}

/// Records and caches a flow that passes this host untranslated.
#[inline(never)]
fn pass_on(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    walk.nat.translated = false;
    walk.flow.flags |= FLOW_EDGE;
    walk.flow.actions.ports = walk.key.ports;
    copy(&mut walk.flow.actions.source, &walk.key.source);
    copy(&mut walk.flow.actions.destination, &walk.key.destination);
    walk.any_client_port &= !walk.nat.stateful;
    let is_periodic = !walk.any_client_port || walk.nat.soft_state;
    walk.flow
        .set_refresh(REFRESH_UNTRACKED | if is_periodic { REFRESH_PERIODIC } else { 0 });
    if walk.any_client_port && walk.cacheable() {
        megaflow::transit::remember(walk);
    }
    walk.cache &= !walk.turns() && icmp::kind(&walk.ip) == Kind::Other;
    flow::remember(walk);
    forward::prepare_output(packet, walk)
}
