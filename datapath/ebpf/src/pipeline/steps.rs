//! Runs one leg of a chain on the frame as its endpoint sends or receives it.

use core::mem::offset_of;
use core::ptr;

use aya_ebpf::bindings::{__sk_buff, BPF_F_INGRESS};
use aya_ebpf::helpers::generated::bpf_clone_redirect;
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::abi::{BLOCKED_NAME, Context, DONE, DROP, Edit, MIRROR, NEXT, REPLY};
use datapath_common::observe::{BlockedName, OUTCOME_APPLIANCE, OUTCOME_DELIVER};
use datapath_common::punt::KIND_DNS;
use datapath_common::step::{
    LEG_LIST_SHIFT, LEG_PENDING, MARK_MIRROR, MARK_RESUME, STEP_APPLIANCE, STEP_OPEN, STEP_STATEFUL, STEPS_MAX, Step,
    StepCounts,
};
use datapath_common::{LIMIT_NAMES, Reason, SLOT_EMIT, SLOT_FLOOD};

use crate::base::leg::{DELIVER, EMIT, FLOOD, STEP};
use crate::base::maps::{BLOCKED_NAMES, SETTINGS, STEP_COUNTS, STEP_LISTS, STEP_PROGRAMS};
use crate::base::packet::Packet;
use crate::base::tail_call;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::Walk;
use crate::base::words::{copy_long, equal};
use crate::conntrack::{events, flow, limit};
use crate::function::{appliance, budget, call, context, edit, legs, reply, state, transit};
use crate::local::service;
use crate::output::drop::{self, action};
use crate::output::{deliver, kernel, sample};

/// Outcomes of a step besides the verdicts.
const FAILED: u32 = 5;
const STEER: u32 = 6;

/// Called through [`legs::enter`].
#[classifier]
pub fn steps(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::resume() else { return TC_ACT_SHOT };
    let result = try_steps(&mut packet, walk);
    events::sample_drop(&result, length);
    walk.leg.dropped_by = 0;
    action(result, walk.owner, length)
}

#[inline(always)]
fn try_steps(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    if walk.leg.then == EMIT && walk.pending.load.fast {
        walk.assume_plain_ip();
    }
    state::name(walk, walk.leg.outgoing());
    context::describe(packet, walk)?;
    let context = context::take(walk).ok_or(Reason::NoProgram)?;
    if walk.leg.slot != 0 {
        legs::resume(&mut walk.leg);
    }
    call::save(packet.skb(), &mut walk.pending);
    let outcome = run(packet, walk, context);
    call::restore(packet.skb(), &walk.pending);
    let settings = SETTINGS.get(0).ok_or(Reason::NoProgram)?;
    match (outcome, walk.leg.then) {
        (NEXT, EMIT) => tail_call::next(packet, SLOT_EMIT),
        (NEXT, DELIVER) => {
            sample::trace(OUTCOME_DELIVER);
            deliver::to(packet, &walk.flow, settings, walk.leg.protocol_agrees)
        }
        (NEXT, FLOOD) => tail_call::next(packet, SLOT_FLOOD),
        (NEXT, _) => service::take(packet, walk, KIND_DNS),
        (STEER, _) => {
            sample::trace(OUTCOME_APPLIANCE);
            transit::enter(packet, walk, STEP)
        }
        (REPLY, then) => {
            record_blocked_name(walk, context);
            events::sample_drop(&Err(Reason::Function), walk.leg.headers.length);
            if matches!(then, EMIT | DELIVER) && reply::resets_destination(&walk.leg.headers) {
                reply::build(packet, walk, context, false).map_err(|_| Reason::Function)?;
                match then {
                    EMIT => queue_copy(packet, walk, MARK_RESUME | walk.leg.slot, BPF_F_INGRESS),
                    _ => queue_copy(packet, walk, settings.mark, 0),
                }
            }
            reply::build(packet, walk, context, true).map_err(|_| Reason::Function)?;
            drop::count(walk.owner, Reason::Function, walk.leg.headers.length);
            if then != DELIVER {
                return deliver::back(packet, settings);
            }
            // As a packet of the endpoint, it passes anti-spoofing, policy and NAT.
            packet.set_mark(MARK_RESUME | walk.leg.slot);
            kernel::receive(walk.flow.target)
        }
        (DROP, _) => {
            record_blocked_name(walk, context);
            Err(Reason::Function)
        }
        _ => Err(Reason::FunctionFailed),
    }
}

/// Stores the name that the function has reported, under the key of the drop's sample.
#[inline(never)]
fn record_blocked_name(walk: &mut Walk, context: &Context) {
    let is_reported = context.edit_count == 0 && context.edits[0].offset == BLOCKED_NAME;
    if is_reported && limit::take(walk.owner.endpoint, LIMIT_NAMES, sample::now()) {
        sample::prepare(walk, walk.owner.domain, Reason::Function as u32);
        const { assert!(offset_of!(Edit, bytes) + size_of::<BlockedName>() <= size_of::<[Edit; 4]>()) };
        // SAFETY: the name lies within the edits, as asserted.
        let name = unsafe {
            &*(&raw const context.edits)
                .byte_add(offset_of!(Edit, bytes))
                .cast::<BlockedName>()
        };
        let _ = BLOCKED_NAMES.insert(&walk.sample_key, name, 0);
    }
}

/// Runs the pending steps until one has another outcome than `NEXT`.
#[inline(always)]
fn run(packet: &mut Packet, walk: &mut Walk, context: &mut Context) -> u32 {
    let Some(list) = STEP_LISTS.get(walk.leg.word >> LEG_LIST_SHIFT) else {
        return FAILED;
    };
    for index in 0..STEPS_MAX {
        let (word, position) = (walk.leg.word, legs::position(walk.leg.word, index));
        // Checked first, the loop ends in a jump. Linux 6.1 rejects a loop whose back edge falls through.
        if word & LEG_PENDING == 0 {
            break;
        }
        if word >> position & 1 == 0 {
            continue;
        }
        walk.leg.word = word ^ 1 << position;
        let slot = list[position as usize];
        walk.leg.slot = slot;
        let step = legs::step(slot).filter(|step| step.domain == walk.owner.domain);
        let (Some(step), Some(counts)) = (step, STEP_COUNTS.get_ptr_mut(slot)) else {
            return FAILED;
        };
        // SAFETY: this CPU's value.
        let counts = unsafe { &mut *counts };
        if step.flags & STEP_STATEFUL != 0 && is_skipped(walk, step, context) {
            continue;
        }
        counts.packets += 1;
        let outcome = match step.flags & STEP_APPLIANCE {
            0 => function(packet, walk, context, step, counts),
            _ if appliance::choose(walk, step) => return STEER,
            _ => FAILED,
        };
        if outcome != NEXT {
            counts.failures += u64::from(outcome == FAILED);
            if outcome != FAILED || step.flags & STEP_OPEN == 0 {
                counts.drops += 1;
                walk.leg.dropped_by = step.id;
                return outcome;
            }
        }
    }
    NEXT
}

/// Loads the flow state. A step is skipped if it is done, or if it is an appliance and the frame has no connection.
#[inline(never)]
fn is_skipped(walk: &mut Walk, step: &Step, context: &mut Context) -> bool {
    state::load(&mut walk.leg, step);
    copy_long(&mut context.state, &walk.leg.state.data);
    if walk.leg.state.done == step.revision {
        // The pipeline caches the flow again, without this step.
        flow::forget(&walk.key);
        return true;
    }
    step.flags & STEP_APPLIANCE != 0 && !matches!(walk.leg.then, DELIVER | EMIT)
}

#[inline(always)]
fn function(
    packet: &mut Packet,
    walk: &mut Walk,
    context: &mut Context,
    step: &mut Step,
    counts: &mut StepCounts,
) -> u32 {
    if budget::is_suspended(step) {
        return FAILED;
    }
    copy_long(&mut context.headers, &walk.leg.headers);
    (context.set_dscp, context.edit_count, context.reply_length) = (0, 0, 0);
    // SAFETY: a reference is valid. It is volatile, or the compiler merges these stores into a call of `memset`.
    unsafe { ptr::write_volatile(&raw mut context.edits[0].offset, 0) };
    walk.leg.started = budget::start(counts);
    let verdict = invoke(packet.skb(), walk.leg.slot, context);
    if walk.leg.started != 0 {
        budget::stop(step, counts, walk.leg.started);
    }
    if verdict | u32::from(context.set_dscp | context.edit_count) | step.flags & STEP_STATEFUL == 0 {
        return NEXT;
    }
    obey(packet, walk, context, step, verdict)
}

/// A tail call in a subprogram returns to the subprogram's caller. If the slot is empty, the result is the packet's length: that is
/// no verdict, and the verifier cannot predict it.
#[inline(never)]
fn invoke(skb: *mut __sk_buff, slot: u32, context: *mut Context) -> u32 {
    // SAFETY: it does nothing, but tells the compiler that the function reads and writes the context.
    unsafe { core::arch::asm!("{0} = {0}", in(reg) context, options(nostack)) };
    let ctx = TcContext::new(skb);
    call::call(&ctx, &STEP_PROGRAMS, slot);
    ctx.len()
}

/// Validates and carries out a function's verdict and requests.
#[inline(never)]
fn obey(packet: &mut Packet, walk: &mut Walk, context: &mut Context, step: &Step, verdict: u32) -> u32 {
    let leg = &mut walk.leg;
    if !context.is_valid(&leg.headers, verdict, step.flags) {
        return FAILED;
    }
    if step.flags & STEP_STATEFUL != 0 && (verdict == DONE || !equal(&leg.state.data, &context.state)) {
        copy_long(&mut leg.state.data, &context.state);
        // SAFETY: a reference is valid. It is volatile, or LLVM 23 passes the field as a sixth argument, on the stack.
        let revision = unsafe { ptr::read_volatile(&raw const step.revision) };
        leg.state.done = if verdict == DONE { revision } else { 0 };
        state::store(leg);
    }
    if matches!(verdict, DROP | REPLY) {
        return verdict;
    }
    if context.set_dscp | context.edit_count != 0 && edit::apply(packet, &mut leg.headers, context).is_err() {
        return FAILED;
    }
    if verdict == MIRROR && leg.headers.ip_version != 0 {
        call::restore(packet.skb(), &walk.pending);
        queue_copy(packet, walk, MARK_MIRROR | walk.leg.slot, BPF_F_INGRESS);
    }
    NEXT
}

/// Queues a copy on the endpoint's interface, whose hook acts on the mark.
#[inline(always)]
fn queue_copy(packet: &mut Packet, walk: &Walk, mark: u32, flags: u32) {
    packet.set_mark(mark);
    // SAFETY: the context is the program's own.
    if unsafe { bpf_clone_redirect(packet.skb(), legs::interface(walk), flags.into()) } != 0 {
        drop::count(walk.owner, Reason::Kernel, packet.len());
    }
}
