//! The domain's own functions (`../../sdk/README.md` is the contract with them): between what the policy said and the
//! packet's leaving, in a program of its own, because a subprogram that makes tail calls allows those above it 256 bytes
//! of stack together. A function is called by a tail call inside a subprogram of ours, so that it comes back with what it
//! returned; it says no or nothing. What it changed of the kernel's context is undone.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{
    CHAIN_LENGTH, FLOW_CHAIN_SHIFT, FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_STEPS, FUNCTION_OPEN, Reason, SLOT_CHAIN,
    SLOT_COMMIT, SLOT_EMIT, SLOT_FLOOD,
};
use fabric_function::abi;

use crate::base::fields::{Inner, Load, Owner};
use crate::base::maps::{CHAIN, FUNCTIONS};
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::{ANSWER_NONE, Walk};
use crate::base::{entry, tail_call};
use crate::function::call::{call, restore, save, set_words, word};
use crate::function::legs;
use crate::output::drop::action;
use crate::output::encap::Tunnel;
use crate::parse::quick::Quick;
use crate::parse::transport;

/// Whether the domain has functions that a packet on the slow path passes. The domain's generation was read before. Where
/// it cannot be told, the packet does not go.
#[inline(always)]
pub fn wants(walk: &mut Walk) -> Result<bool, Reason> {
    let domain = entry::domain(walk.owner.domain).ok_or(Reason::FunctionFailed)?;
    walk.pending.flow = domain.chain_flow;
    walk.pending.packet = domain.chain_packet;
    walk.flow.flags |= domain.chain_packet << FLOW_CHAIN_SHIFT;
    Ok(domain.chain_flow | domain.chain_packet != 0)
}

/// Whether the domain has functions that a frame for many passes, or one that is not IP; says what they are told of it.
#[inline(always)]
pub fn spreads(walk: &mut Walk) -> Result<bool, Reason> {
    if !wants(walk)? {
        return Ok(false);
    }
    let (sender, start) = (walk.flood.sender, walk.flood.start);
    walk.pending.direction = if sender == 0 { abi::INGRESS } else { abi::EGRESS };
    walk.pending.endpoint = sender;
    walk.pending.hash = transport::entropy(walk).hash();
    walk.pending.frame = start;
    walk.pending.floods = true;
    Ok(true)
}

/// Flags of cached flows that the hook cannot output itself.
pub const INDIRECT: u32 = FLOW_EDGE | FLOW_STEPS | u32::MAX << FLOW_CHAIN_SHIFT;

/// The rest of the fast path for a workload's packet; nothing where the slow path has to say why it cannot leave.
#[inline(always)]
pub fn leave_fast(packet: &mut Packet, walk: &mut Walk, load: &Load, owner: Owner) -> Option<Result<Verdict, Reason>> {
    if walk.flow.flags & (FLOW_ENCAPSULATE | FLOW_EDGE) == FLOW_ENCAPSULATE
        && let Err(Reason::Mtu) = Tunnel::of(&walk.flow, packet, load)
    {
        return None;
    }
    known(walk, owner);
    walk.ifindex = packet.ifindex();
    walk.pending.load = *load;
    if walk.pending.packet == 0 {
        return Some(legs::send(packet, walk));
    }
    describe(walk, load.entropy.hash());
    Some(tail_call::next(packet, SLOT_CHAIN))
}

/// The same for a packet from the underlay.
#[inline(always)]
pub fn arrive_fast(
    packet: &mut Packet,
    walk: &mut Walk,
    inner: &Inner,
    quick: &Quick,
    owner: Owner,
) -> Result<Verdict, Reason> {
    known(walk, owner);
    walk.ifindex = 0;
    walk.pending.inner = *inner;
    if walk.pending.packet == 0 {
        return tail_call::next(packet, SLOT_EMIT);
    }
    describe(walk, quick.entropy(&walk.key).hash());
    tail_call::next(packet, SLOT_CHAIN)
}

/// Completes the walk of a packet whose decision is known.
#[inline(always)]
fn known(walk: &mut Walk, owner: Owner) {
    walk.owner = owner;
    walk.answer = ANSWER_NONE;
    walk.pending.flow = 0;
    walk.pending.packet = walk.flow.flags >> FLOW_CHAIN_SHIFT;
}

/// Fills in the functions' context for a unicast packet in the pipeline.
#[inline(always)]
pub fn prepare(walk: &mut Walk) {
    describe(walk, transport::entropy(walk).hash());
}

#[inline(always)]
fn describe(walk: &mut Walk, hash: u32) {
    (walk.pending.direction, walk.pending.endpoint, walk.pending.frame) = if walk.tunnelled() {
        (abi::INGRESS, walk.flow.endpoint, walk.pending.inner.start as u32)
    } else if walk.flow.flags & FLOW_ENCAPSULATE != 0 {
        (abi::EGRESS, walk.owner.endpoint, 0)
    } else {
        (abi::LOCAL, walk.owner.endpoint, 0)
    };
    walk.pending.hash = hash;
    walk.pending.floods = false;
}

/// Runs the functions, then continues in `commit` or `flood`.
#[classifier]
pub fn chain(ctx: TcContext) -> i32 {
    let Some(walk) = Walk::resume() else {
        return TC_ACT_SHOT;
    };
    let mut packet = Packet::new(&ctx);
    pass(&mut packet, walk);
    let result = match walk.pending.floods {
        true => verdict(walk).and_then(|()| tail_call::next(&mut packet, SLOT_FLOOD)),
        false => tail_call::next(&mut packet, SLOT_COMMIT),
    };
    action(result, walk.owner, packet.len())
}

/// Asks all functions that a packet passes, in their order; the first no is the answer.
#[inline(always)]
fn pass(packet: &mut Packet, walk: &mut Walk) {
    let skb = packet.skb();
    save(skb, &mut walk.pending);
    let mut verdict = NEXT;
    if walk.pending.flow != 0 {
        verdict = each(skb, walk, walk.pending.flow, abi::HOOK_FLOW);
    }
    if verdict == NEXT && walk.pending.packet != 0 {
        verdict = each(skb, walk, walk.pending.packet, abi::HOOK_PACKET);
    }
    restore(skb, &walk.pending);
    walk.pending.verdict = verdict;
}

/// Whether the functions let the packet through.
#[inline(always)]
pub fn verdict(walk: &Walk) -> Result<(), Reason> {
    match walk.pending.verdict {
        NEXT => Ok(()),
        REFUSED => Err(Reason::Function),
        _ => Err(Reason::FunctionFailed),
    }
}

/// What a chain says.
pub const NEXT: u32 = 0;
const REFUSED: u32 = 1;
const FAILED: u32 = 2;

/// Asks the functions of a chain.
#[inline(never)]
fn each(skb: *mut __sk_buff, walk: &Walk, chain: u32, hook: u32) -> u32 {
    let pending = &walk.pending;
    let (first, count) = (chain >> 8, chain & 0xff);
    for position in 0..CHAIN_LENGTH {
        if position >= count {
            break;
        }
        // Who is asked may write there, too: each gets its own.
        let head = abi::head(hook, pending.direction, position);
        set_words(
            skb,
            [head, walk.owner.domain, pending.endpoint, pending.hash, pending.frame],
        );
        match ask(skb, first + position) {
            abi::NEXT => {}
            abi::DROP => return REFUSED,
            _ if is_open(first + position) => {}
            _ => return FAILED,
        }
    }
    NEXT
}

/// Asks one function: what it returned, or a word that is no answer if there is none. The kernel, which thinks that this
/// only returns where the tail call fails, is not to know what: it would take the answers above for impossible.
#[inline(never)]
fn ask(skb: *mut __sk_buff, slot: u32) -> u32 {
    call(&TcContext::new(skb), &CHAIN, slot);
    // The word has the version in it.
    word(skb, 0)
}

/// Counts a failure; whether the packet goes on all the same.
#[inline(never)]
fn is_open(slot: u32) -> bool {
    let Some(function) = FUNCTIONS.get_ptr_mut(slot) else {
        return false;
    };
    // SAFETY: an element of the map, whatever stands in it; two CPUs at once may count one.
    let function = unsafe { &mut *function };
    function.failures += 1;
    function.flags & FUNCTION_OPEN != 0
}
