//! Records packets for live traces, and provides the entries of drop samples.

use aya_ebpf::bindings::BPF_NOEXIST;
use aya_ebpf::helpers::generated::bpf_ktime_get_ns;
use datapath_common::gateway::EXIT_HAIRPIN;
use datapath_common::observe::{
    OBSERVE_TRACE, OUTCOME_DELIVER, OUTCOME_EXIT, OUTCOME_HAIRPIN, OUTCOME_TUNNEL, Sample, filter_ports,
};
use datapath_common::step::LEG_PENDING;
use datapath_common::vlan::is_provider;
use datapath_common::{FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_STEPS, Flow, Reason};

use crate::base::maps::{SETTINGS, TRACE_FILTERS, TRACED};
use crate::base::walk::Walk;
use crate::base::words::{clear, copy};

/// In place of an outcome: `Walk::flow` determines it.
pub const FORWARDED: u32 = 0;

/// Records the packet's outcome if a live trace is running.
#[inline(always)]
pub fn trace(outcome: u32) {
    if SETTINGS.get(0).is_some_and(|it| it.kernel & OBSERVE_TRACE != 0) {
        trace_packet(outcome);
    }
}

/// A global function, so the verifier checks it only once. Those must return a number.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn trace_packet(outcome: u32) -> u32 {
    try_trace(outcome).is_some().into()
}

#[inline(always)]
fn try_trace(outcome: u32) -> Option<()> {
    let walk = Walk::resume()?;
    match outcome {
        FORWARDED => prepare(walk, walk.flow.domain, output_of(&walk.flow)?),
        _ => prepare(walk, walk.owner.domain, outcome),
    }
    walk.sample_key.tuple.protocol = walk.key.protocol;
    walk.sample_key.tuple.ports = filter_ports(walk.key.protocol, walk.key.ports);
    // SAFETY: it is one word, and a lost update only shifts the limit.
    let budget = unsafe { &mut *TRACE_FILTERS.get_ptr_mut(&walk.sample_key.tuple)? };
    walk.sample_key.tuple.ports = walk.key.ports;
    if TRACED.get_ptr(&walk.sample_key).is_none() {
        *budget = budget.checked_sub(1)?;
        let (leaves, actions) = (&mut walk.sample.leaves, &walk.flow.actions);
        if outcome == FORWARDED && walk.flow.flags & FLOW_EDGE != 0 {
            (leaves.protocol, leaves.ports) = (walk.key.protocol, actions.ports);
            copy(&mut leaves.source, &actions.source);
            copy(&mut leaves.destination, &actions.destination);
        }
        walk.sample.peer = walk.flow.target;
        let _ = TRACED.insert(&walk.sample_key, &walk.sample, BPF_NOEXIST.into());
    }
    count(TRACED.get_ptr_mut(&walk.sample_key)?, walk, 0);
    Some(())
}

/// Nothing if the receiver's chains decide it.
#[inline(always)]
fn output_of(flow: &Flow) -> Option<u32> {
    match if flow.flags & FLOW_EDGE != 0 {
        flow.actions.exit
    } else {
        0
    } {
        0 if is_provider(flow.target) => Some(OUTCOME_EXIT),
        0 if flow.flags & FLOW_ENCAPSULATE != 0 => Some(OUTCOME_TUNNEL),
        0 if flow.flags & FLOW_STEPS != 0 && flow.actions.legs[0] & LEG_PENDING != 0 => None,
        0 => Some(OUTCOME_DELIVER),
        EXIT_HAIRPIN => Some(OUTCOME_HAIRPIN),
        _ => Some(OUTCOME_EXIT),
    }
}

/// Writes the packet's key and an empty value.
#[inline(always)]
pub fn prepare(walk: &mut Walk, domain: u32, outcome: u32) {
    let tuple = &mut walk.sample_key.tuple;
    (tuple.domain, tuple.protocol, tuple.ports) = (domain, walk.flow.zone | walk.key.protocol, walk.key.ports);
    copy(&mut tuple.source, &walk.key.source);
    copy(&mut tuple.destination, &walk.key.destination);
    walk.sample_key.outcome = outcome;
    clear(&mut walk.sample);
}

/// Adds the packet to a map's entry. The kernel may be recycling that, so no address is written here.
#[inline(always)]
pub fn count(entry: *mut Sample, walk: &Walk, length: u32) {
    // SAFETY: the entry consists of integers, each valid by itself.
    let entry = unsafe { &mut *entry };
    entry.time = now();
    entry.count.packets += 1;
    entry.count.bytes += u64::from(length);
    if walk.sample_key.outcome == Reason::Policy as u32 {
        copy(&mut entry.rules, &walk.evaluation.matches);
    }
    if walk.sample_key.outcome == Reason::Function as u32 || walk.sample_key.outcome == Reason::FunctionFailed as u32 {
        entry.step = walk.leg.dropped_by;
    }
}

/// Nanoseconds of the monotonic clock.
#[inline(always)]
pub fn now() -> u64 {
    // SAFETY: no arguments.
    unsafe { bpf_ktime_get_ns() }
}
