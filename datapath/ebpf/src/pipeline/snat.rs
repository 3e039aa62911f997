//! Pipeline stage after the policy: translates the source, and records how the packet is rewritten.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::connection::{FIN, SYN};
use datapath_common::nat::{TRANSLATION_FLOATING, TRANSLATION_REPLY, TRANSLATION_SNAT};
use datapath_common::punt::KIND_HELD;
use datapath_common::{FLOW_EDGE, FLOW_ENCAPSULATE, Reason};

use super::finish::finish;
use super::{forward, refresh};
use crate::base::fields::NO_STATE;
use crate::base::headers::protocol;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{ANSWER_NONE, Walk};
use crate::base::words::{copy, equal};
use crate::conntrack::flow;
use crate::local::punt;
use crate::nat::inbound::is_direct;
use crate::nat::{bgp, dnat, floating, mss, outbound, reuse, transit};

/// Called by `forward`.
#[classifier]
pub fn snat(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else { return TC_ACT_SHOT };
    let result = try_snat(&mut packet, walk);
    if walk.tunnelled() && !is_direct(walk) {
        walk.answer = ANSWER_NONE;
    }
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_snat(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let closes = walk.ip.tcp & FIN != 0 && walk.nat.stateful && walk.nat.entry.flags & TRANSLATION_SNAT != 0;
    if walk.nat.outbound && (closes || walk.is_syn()) {
        reuse::read_mark(packet, walk);
        if closes {
            reuse::record_close(walk);
        }
    }
    let is_floating = walk.nat.floating || walk.nat.stateful && walk.nat.entry.flags & TRANSLATION_FLOATING != 0;
    if walk.nat.inbound && (!walk.tracked.reply || is_floating) {
        bgp::remember_node(walk);
    }
    match source(walk) {
        Ok(()) => {
            if walk.nat.outbound && walk.ip.tcp & SYN != 0 {
                mss::clamp(packet, walk);
            }
            forward::chain_or_commit(packet, walk)
        }
        Err(_) if walk.nat.held && packet.segment() == 0 && hold(packet, walk) => Ok(Verdict::Taken),
        Err(reason) => Err(reason),
    }
}

#[inline(never)]
fn hold(packet: &Packet, walk: &Walk) -> bool {
    punt::write(packet, walk, walk.owner.endpoint, KIND_HELD).is_ok()
}

/// Translates the source and records the actions.
#[inline(never)]
fn source(walk: &mut Walk) -> Result<(), Reason> {
    walk.flow.actions.exit = 0;
    if walk.nat.outbound {
        outbound::from_workload(walk)?;
    } else if walk.flow.flags & FLOW_ENCAPSULATE != 0 {
        // The client has migrated, and its new host translates.
        if walk.nat.entry.flags & TRANSLATION_REPLY != 0 {
            return Ok(());
        }
        transit::fit_tunnel(walk)?;
    }
    if walk.nat.floating && !walk.nat.stateful {
        floating::record(walk);
    }
    // An expired untranslated flow may have left a cached reply. For TCP, the handshake replaces it.
    if walk.tracked.state == NO_STATE && !walk.nat.outbound && walk.key.protocol == protocol::UDP.into() {
        flow::forget_both(walk);
    }
    walk.flow.flags |= FLOW_EDGE;
    walk.flow.set_refresh(refresh::flags(walk));
    walk.flow.actions.ports = dnat::flow_ports(walk, walk.nat.leaves.ports);
    copy(&mut walk.flow.actions.destination, &walk.nat.leaves.destination);
    copy(&mut walk.flow.actions.source, &walk.nat.leaves.source);
    // An ICMP error from a router on the path keeps its source, unless it leaves the domain.
    if !walk.nat.outbound && !equal(&walk.key.source, &walk.nat.subject.source) {
        copy(&mut walk.flow.actions.source, &walk.key.source);
    }
    Ok(())
}
