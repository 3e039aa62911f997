//! Finds the steps that a packet has to pass.

use datapath_common::step::{
    LEG_LIST_SHIFT, LEG_PENDING, LEG_REVERSE, MARK_KIND, MARK_RESUME, STEP_STATEFUL, STEPS_MAX, Step,
};
use datapath_common::{FLOW_EDGE, FLOW_REPLY, FLOW_STEPS, Reason, SLOT_EMIT, SLOT_STEPS};

use super::state;
use crate::base::fields::NO_STATE;
use crate::base::leg::{EMIT, Leg};
use crate::base::maps::{STEP_LISTS, STEPS};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::Walk;
use crate::base::{entry, tail_call};
use crate::conntrack::flow;

/// The leg of an endpoint for a packet, or 0.
#[inline(always)]
pub fn of(endpoint: u32, outgoing: bool, reply: bool) -> u32 {
    let Some(&[ingress, egress]) = (endpoint != 0).then(|| entry::binding(endpoint)).flatten() else {
        return 0;
    };
    (if outgoing != reply { egress } else { ingress }) | if reply { LEG_REVERSE } else { 0 }
}

/// Records both legs in the flow, without the steps that are done with it. The connection must have been committed.
#[inline(never)]
pub fn bind(packet: &Packet, walk: &mut Walk) {
    let reply = walk.flow.flags & FLOW_REPLY != 0;
    let sender = if walk.tunnelled() { 0 } else { walk.owner.endpoint };
    let legs = [of(walk.flow.endpoint, false, reply), of(sender, true, reply)];
    if (legs[0] | legs[1]) & LEG_PENDING == 0 {
        return;
    }
    walk.any_client_port = false;
    let opens = walk.tracked.state == NO_STATE || walk.is_syn() && packet.mark() & MARK_KIND != MARK_RESUME;
    let legs = [
        unfinished(legs[0], 0, opens.into()),
        unfinished(legs[1], 1, opens.into()),
    ];
    if (legs[0] | legs[1]) & LEG_PENDING != 0 {
        walk.flow.flags |= FLOW_STEPS;
        walk.flow.actions.legs = legs;
        if walk.flow.flags & FLOW_EDGE == 0 {
            walk.flow.actions.exit = 0;
        }
    }
}

/// A global function, so that it is verified once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn unfinished(leg: u32, outgoing: u32, opens: u32) -> u32 {
    let Some(walk) = Walk::resume() else { return leg };
    state::name(walk, outgoing != 0);
    walk.leg.word = leg;
    for position in 0..STEPS_MAX as u32 {
        if let Some(step) = at(&mut walk.leg, position)
            && step.flags & STEP_STATEFUL != 0
        {
            state::follow_connection(walk, step, opens != 0);
            if walk.leg.state.done == step.revision {
                walk.leg.word &= !(1 << position);
            }
        }
    }
    walk.leg.word
}

/// Makes the step at a position the current one, if it is pending.
#[inline(always)]
fn at(leg: &mut Leg, position: u32) -> Option<&'static mut Step> {
    if leg.word >> position & 1 == 0 {
        return None;
    }
    leg.slot = STEP_LISTS.get(leg.word >> LEG_LIST_SHIFT)?[position as usize % STEPS_MAX];
    step(leg.slot)
}

#[inline(always)]
pub fn step(slot: u32) -> Option<&'static mut Step> {
    // SAFETY: an array element is never freed. Other CPUs write only single words of it, which are valid by themselves.
    STEPS.get_ptr_mut(slot).map(|step| unsafe { &mut *step })
}

/// The position of the step that a packet passes as number `index`. Replies pass the steps in reverse.
#[inline(always)]
pub fn position(word: u32, index: usize) -> u32 {
    // Without a branch, the verifier checks the callers' loops once for both directions.
    (index as u32 ^ (word / LEG_REVERSE % 2).wrapping_neg()) % STEPS_MAX as u32
}

/// Skips the steps up to `Leg::slot`. If that step has left the chain, the packet passes the whole new chain.
#[inline(never)]
pub fn resume(leg: &mut Leg) {
    let (Some(passed), whole) = (step(leg.slot), leg.word) else {
        return;
    };
    for index in 0..STEPS_MAX {
        let position = position(whole, index);
        let step = at(leg, position);
        leg.word &= !(1 << position);
        if step.is_some_and(|step| step.id == passed.id) {
            return;
        }
    }
    leg.word = whole;
}

/// Passes the sender's leg, if there is one, and continues in `emit`.
#[inline(always)]
pub fn send(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let (leg, mark) = (walk.flow.actions.legs[1], packet.mark());
    if walk.flow.flags & FLOW_STEPS == 0 || leg & LEG_PENDING == 0 {
        return tail_call::next(packet, SLOT_EMIT);
    }
    let mut passed = 0;
    if mark & MARK_KIND == MARK_RESUME {
        passed = mark & !MARK_KIND;
        packet.set_mark(0);
        flow::uncount(walk, walk.pending.load.fast, packet.len());
    }
    enter(packet, walk, (leg, passed), EMIT)
}

/// Passes the sender's egress steps, for a frame without a connection. Returns if there are none.
#[inline(always)]
pub fn untracked(packet: &mut Packet, walk: &mut Walk, then: u32) -> Result<(), Reason> {
    match of(walk.owner.endpoint, true, false) {
        0 => Ok(()),
        leg => enter(packet, walk, (leg, 0), then).map(drop),
    }
}

/// Continues in `steps`, after the step in slot `passed`.
#[inline(always)]
pub fn enter(packet: &mut Packet, walk: &mut Walk, (leg, passed): (u32, u32), then: u32) -> Result<Verdict, Reason> {
    (walk.leg.word, walk.leg.slot, walk.leg.then) = (leg, passed, then);
    tail_call::next(packet, SLOT_STEPS)
}

/// The interface of the leg's endpoint.
#[inline(always)]
pub fn interface(walk: &Walk) -> u32 {
    if walk.leg.outgoing() {
        walk.ifindex
    } else {
        walk.flow.target
    }
}
