//! Answers a TCP segment of a connection that cannot continue with a RST. The segment is as its sender made it.

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::helpers::generated::bpf_clone_redirect;
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::Reason;

use crate::base::leg;
use crate::base::maps::SETTINGS;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_REDIRECT, TC_ACT_SHOT, Verdict};
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::function::{context, reply};
use crate::output::{deliver, trace};

/// Called by any stage that has dropped the segment with `ANSWER_RESET`.
#[classifier]
pub fn reset(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let Some(walk) = Walk::resume() else { return TC_ACT_SHOT };
    let Ok(Verdict::Redirect) = try_reset(&mut packet, walk) else {
        return TC_ACT_SHOT;
    };
    trace::back(&packet, walk.owner, walk.reason);
    TC_ACT_REDIRECT
}

#[inline(always)]
fn try_reset(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let (settings, context) = SETTINGS.get(0).zip(context::take(walk)).ok_or(Reason::NoProgram)?;
    (walk.leg.then, context.reply_length) = (leg::EMIT, 0);
    copy(&mut walk.leg.key.tuple, &walk.nat.subject);
    context::describe(packet, walk)?;
    // A second RST passes the pipeline as the workload's. It ends the connection in conntrack, and at the peer if it gets there.
    if !walk.tunnelled() && reply::resets_destination(&walk.leg.headers) {
        reply::build(packet, walk, context, false)?;
        // SAFETY: the context is the program's own.
        unsafe { bpf_clone_redirect(packet.skb(), packet.ifindex(), BPF_F_INGRESS.into()) };
    }
    reply::build(packet, walk, context, true)?;
    if walk.tunnelled() {
        packet.set_emitted();
    }
    deliver::back(packet, settings)
}
