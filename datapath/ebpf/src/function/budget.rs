//! Samples the time that functions take, and suspends those that stay above their budget.

use aya_ebpf::helpers::generated::bpf_ktime_get_ns;
use datapath_common::step::{SUSPENSION, Step, StepCounts};

use crate::base::walk::seconds;

const SAMPLE_INTERVAL: u64 = 64;
/// One packet counts for at most so many budgets, because its time includes interrupts.
const SAMPLE_MAX: u64 = 8;
/// The accumulated excess, in budgets, that suspends a step.
const DEBT_MAX: u64 = 64;

#[inline(always)]
pub fn is_suspended(step: &Step) -> bool {
    step.suspended != 0 && seconds() < step.suspended
}

/// The time, if this packet is sampled; otherwise 0. All packets are sampled while the step is in debt.
#[inline(always)]
pub fn start(counts: &StepCounts) -> u64 {
    if counts.packets % SAMPLE_INTERVAL == 1 || counts.debt != 0 {
        now()
    } else {
        0
    }
}

#[inline(never)]
pub fn stop(step: &mut Step, counts: &mut StepCounts, started: u64) {
    let (time, budget) = (now() - started, u64::from(step.budget));
    counts.samples += 1;
    counts.nanoseconds += time;
    counts.debt = (counts.debt + time.min(SAMPLE_MAX * budget)).saturating_sub(budget);
    if counts.debt > DEBT_MAX * budget {
        (step.suspended, counts.debt) = (seconds() + SUSPENSION, 1);
    }
}

#[inline(always)]
fn now() -> u64 {
    // SAFETY: no arguments.
    unsafe { bpf_ktime_get_ns() }
}
