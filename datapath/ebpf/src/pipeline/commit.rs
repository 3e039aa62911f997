//! The last pipeline stage: commits the connection, caches the flow and outputs the packet.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_ROUTED, FLOW_STEPS, Reason, SLOT_FRAGMENT};

use super::finish::finish;
use super::{chain, megaflow};
use crate::base::fields::{FRAME_OFFSET_MAX, Inner};
use crate::base::headers::ETHERNET;
use crate::base::maps::SETTINGS;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{IP_FRAGMENT, Walk};
use crate::base::{tail_call, words};
use crate::conntrack::{flow, fragment, history, tracking};
use crate::function::legs;
use crate::nat::entries;
use crate::output::encap::Tunnel;
use crate::output::{decap, encap, send, split};
use crate::parse::icmp::{self, Kind};
use crate::stage::answer;

/// Called by `forward` and `megaflow`, and by `chain`, which cached flows pass too.
#[classifier]
#[inline(always)]
pub fn commit(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else {
        return TC_ACT_SHOT;
    };
    let result = try_commit(&mut packet, walk);
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_commit(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let cached = if walk.tunnelled() {
        walk.pending.inner.fast
    } else {
        walk.pending.load.fast
    };
    if !cached && icmp::kind(&walk.ip) != Kind::Error {
        // From here on, `cache` also depends on the connection's state.
        walk.any_client_port &= walk.cacheable();
        history::record(walk, true);
        tracking::commit(walk, walk.tunnelled(), walk.flow.flags & FLOW_ENCAPSULATE == 0);
        if walk.nat.stateful {
            entries::follow_connection(walk);
        }
    }
    if !cached {
        if walk.nat.translated {
            words::copy(&mut walk.key, &walk.nat.arrived);
        }
        if icmp::kind(&walk.ip) != Kind::Error {
            fragment::remember(walk);
        }
    }
    // A packet that a function drops still updates its connection, as it does on the fast path.
    chain::verdict(walk)?;
    if !cached {
        if !walk.tunnelled()
            && walk.flow.flags & FLOW_ROUTED != 0
            && packet.len() > walk.flow.mtu + ETHERNET as u32
            && split::is_allowed(packet, walk)
        {
            if walk.pending.load.longest > walk.flow.mtu as usize {
                if !split::is_offloaded_tunnel(packet, walk)? {
                    return tail_call::next(packet, SLOT_FRAGMENT);
                }
            } else if walk.ip.is(IP_FRAGMENT) {
                // The first part of a split packet still has the whole payload.

                packet.resize(walk.ip.end as usize)?;
            }
        }
        if icmp::kind(&walk.ip) != Kind::Error && !walk.from_megaflow {
            legs::bind(packet, walk);
        }
        if walk.flow.flags & (FLOW_STEPS | FLOW_ENCAPSULATE | FLOW_EDGE) == FLOW_STEPS | FLOW_ENCAPSULATE
            && let Err(Reason::Mtu) = Tunnel::of(&walk.flow, packet, &walk.pending.load)
        {
            // `emit` cannot send ICMP errors.
            answer::too_big(walk, encap::room(&walk.flow));
            return Err(Reason::Mtu);
        }
        if !walk.tunnelled() && walk.pending.load.longest > walk.flow.mtu as usize {
            answer::too_big(walk, walk.flow.mtu);
            return Err(Reason::Mtu);
        }
        if walk.flood.is_external {
            walk.flood.longest = walk.pending.load.longest as u32;
            return Ok(Verdict::Flood);
        }
        flow::remember(walk);
        if walk.any_client_port {
            megaflow::remember(walk);
        }
    }
    if walk.flow.flags & (FLOW_EDGE | FLOW_STEPS) != 0 {
        return legs::send(packet, walk);
    }
    let settings = SETTINGS.get(0).ok_or(Reason::NoProgram)?;
    if walk.tunnelled() {
        let inner = Inner {
            start: walk.pending.inner.start & FRAME_OFFSET_MAX,
            ..walk.pending.inner
        };
        return decap::follow(packet, &walk.flow, &inner, settings);
    }
    let result = send::follow(packet, &walk.flow, &walk.pending.load, settings);
    if !cached && matches!(result, Err(Reason::Mtu)) {
        answer::too_big(walk, encap::room(&walk.flow));
    }
    result
}
