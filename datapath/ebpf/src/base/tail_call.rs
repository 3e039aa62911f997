//! Tail calls through `PROGRAMS` and `STAGES`.

use aya_ebpf::programs::TcContext;
use datapath_common::Reason;

use super::maps::{PROGRAMS, STAGES};
use super::packet::Packet;
use super::verdict::Verdict;

/// Calls the first program of a hook. Returns only if the slot is empty.
#[inline(always)]
pub fn enter(ctx: &TcContext, slot: u32) {
    // SAFETY: programs and map are of the same type; the callee ends this run.
    unsafe { PROGRAMS.tail_call(ctx, slot) };
}

/// Calls another program of the same load. Returns only if the slot is empty.
#[inline(always)]
pub fn call(ctx: &TcContext, slot: u32) {
    // SAFETY: as in `enter`.
    unsafe { STAGES.tail_call(ctx, slot) };
}

/// Continues in another pipeline stage. `slot` must be a constant, so that the kernel emits a direct jump.
#[inline(always)]
pub fn next(packet: &mut Packet, slot: u32) -> Result<Verdict, Reason> {
    call(&TcContext::new(packet.skb()), slot);
    Err(Reason::NoProgram)
}
