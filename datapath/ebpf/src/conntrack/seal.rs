//! What makes an entry of `FLOWS` say itself whose it is.
//!
//! The kernel gives an element of an LRU hash to another key at once, whoever still holds a pointer to it, and writes the
//! other value over the one that is being read. No lookup before the reading tells, and one behind it only that the element
//! is the key's again. So a value carries a sum over its key, the interface, and all that it says, each word times a factor
//! of its own; who reads makes a copy first and believes it where the sum of the copy is right for his own packet. Then it
//! is whole and was decided for a packet like this one, whatever happened to the element meanwhile.
//!
//! The factors are random and leave the kernel only for its root user: no workload can choose addresses and ports for
//! which another's decision would sum up. Two packets that differ in the endpoint, or in the VNI, have equal sums with a
//! probability of about 2^-33.

use core::mem::offset_of;
use core::ptr;

use aya_ebpf::helpers::generated::bpf_get_prandom_u32;
use datapath_common::{
    FLOW_ACTIONS, FLOW_EDGE, FLOW_MEGAFLOW, FLOW_NAME, FLOW_SAID, FLOW_STEPS, Factors, Flow, FlowKey, LIMIT_REMOTE,
    remote_station,
};

use crate::base::headers::MacWords;
use crate::base::maps::SECRETS;
use crate::base::owner::mac_bytes;
use crate::base::walk::Walk;

const _: () = assert!(FLOW_NAME * size_of::<u64>() == size_of::<FlowKey>() + size_of::<u32>());
const _: () = assert!(FLOW_SAID * size_of::<u64>() == offset_of!(Flow, told));
const _: () = assert!(offset_of!(Walk, flow) % align_of::<u64>() == 0);
/// The word of `Flow::zone` and the refresh flags.
const ZONE: usize = offset_of!(Flow, zone) / size_of::<u64>();
const _: () = assert!(ZONE * size_of::<u64>() == offset_of!(Flow, zone));
const ZONE_FACTOR: usize = FLOW_NAME + FLOW_SAID + FLOW_ACTIONS;
/// The first word of `Flow::actions`.
const ACTIONS: usize = offset_of!(Flow, actions) / size_of::<u64>();
const _: () = assert!((ACTIONS + FLOW_ACTIONS) * size_of::<u64>() == size_of::<Flow>());

/// Copies what a flow says into `copy`; whether that was decided for packets of this key by this interface.
///
/// # Safety
/// `entry` is the kernel's, `copy` a map's value at a multiple of eight bytes; neither is read or written otherwise
/// meanwhile, but `entry` by other CPUs.
#[inline(never)]
pub unsafe fn copy(entry: *const Flow, copy: *mut Flow, key: &FlowKey, ifindex: u32) -> bool {
    let Some(factors) = SECRETS.get(0) else { return false };
    let mut sum = name(key, ifindex, factors);
    let (from, to): (*const u64, *mut u64) = (entry.cast(), copy.cast());
    for index in 0..FLOW_SAID {
        // SAFETY: within both; volatile, so that each word is read once, and is the one that is summed up.
        let word = unsafe { ptr::read_volatile(from.add(index)) };
        // SAFETY: as above.
        unsafe { ptr::write_volatile(to.add(index), word) };
        sum = add(sum, word, factors[FLOW_NAME + index]);
    }
    // SAFETY: as above.
    let zone = unsafe { ptr::read_volatile(from.add(ZONE)) };
    // SAFETY: as above.
    unsafe { ptr::write_volatile(to.add(ZONE), zone) };
    sum = add(sum, zone, factors[ZONE_FACTOR]);
    // SAFETY: as above; in units of four bytes, as the fields are aligned.
    let (told, [low, high]) = unsafe {
        let seal = (&raw const (*entry).seal).cast::<u32>();
        (
            ptr::read_volatile(&raw const (*entry).told),
            [ptr::read_volatile(seal), ptr::read_volatile(seal.add(1))],
        )
    };
    // SAFETY: as above.
    unsafe { ptr::write_volatile(&raw mut (*copy).told, told) };
    // SAFETY: `copy` is valid and was written above.
    if unsafe { (*copy).flags } & (FLOW_EDGE | FLOW_STEPS | FLOW_MEGAFLOW) != 0 {
        for index in 0..FLOW_ACTIONS {
            // SAFETY: the word is within both flows.
            let word = unsafe { ptr::read_volatile(from.add(ACTIONS + index)) };
            // SAFETY: as above.
            unsafe { ptr::write_volatile(to.add(ACTIONS + index), word) };
            sum = add(sum, word, factors[FLOW_NAME + FLOW_SAID + index]);
        }
    }
    u64::from(low) | u64::from(high) << 32 == sum
}

/// Whom `LIMITS` knows a station of another host as.
#[inline(always)]
pub fn remote(vni: u32, mac: MacWords) -> u32 {
    match factors() {
        Some(factors) => remote_station(factors, vni, mac_bytes(mac)),
        None => LIMIT_REMOTE,
    }
}

/// The secrets, made when they are first needed.
#[inline(always)]
fn factors() -> Option<&'static Factors> {
    let factors = SECRETS.get_ptr_mut(0)?;
    // SAFETY: the map's value. Two CPUs may make factors at once, or one may read what another is making: then a seal is
    // never right, and the packets to come are decided anew, and a bucket is used once.
    let factors = unsafe { &mut *factors };
    if factors[0] == 0 {
        make(factors);
    }
    Some(factors)
}

/// Seals a decision in the packet context.
#[inline(always)]
pub fn close(flow: &mut Flow, key: &FlowKey, ifindex: u32) {
    let Some(factors) = factors() else { return };
    let mut sum = name(key, ifindex, factors);
    let said: *const u64 = ptr::from_ref(flow).cast();
    for index in 0..FLOW_SAID {
        // SAFETY: within the flow, aligned as asserted above.
        let word = unsafe { ptr::read(said.add(index)) };
        sum = add(sum, word, factors[FLOW_NAME + index]);
    }
    // SAFETY: as above.
    sum = add(sum, unsafe { ptr::read(said.add(ZONE)) }, factors[ZONE_FACTOR]);
    if flow.flags & (FLOW_EDGE | FLOW_STEPS | FLOW_MEGAFLOW) != 0 {
        for index in 0..FLOW_ACTIONS {
            // SAFETY: the word is within the flow.
            let word = unsafe { ptr::read(said.add(ACTIONS + index)) };
            sum = add(sum, word, factors[FLOW_NAME + FLOW_SAID + index]);
        }
    }
    flow.seal = [sum as u32, (sum >> 32) as u32];
}

/// Random ones; the first, by which it is known that there are any, last.
#[inline(always)]
fn make(factors: &mut Factors) {
    for factor in factors.iter_mut().rev() {
        // SAFETY: no arguments.
        let (low, high) = unsafe { (bpf_get_prandom_u32(), bpf_get_prandom_u32()) };
        let random = u64::from(low as u32) | u64::from(high as u32) << 32 | 1;
        // SAFETY: a reference is valid; volatile, so that they are written in this order.
        unsafe { ptr::write_volatile(factor, random) };
    }
}

/// The part of a sum that is about the packet.
#[inline(always)]
fn name(key: &FlowKey, ifindex: u32, factors: &Factors) -> u64 {
    // SAFETY: the offsets below are within the key. It is in a map value, where BPF loads need no alignment.
    let word = |offset: usize| unsafe { ptr::from_ref(key).byte_add(offset).cast::<u64>().read() };
    let words: [u64; FLOW_NAME] = [
        word(offset_of!(FlowKey, ingress)),
        u64::from(key.protocol) | u64::from(ifindex) << 32,
        word(offset_of!(FlowKey, source)),
        word(offset_of!(FlowKey, source) + 8),
        word(offset_of!(FlowKey, destination)),
        word(offset_of!(FlowKey, destination) + 8),
    ];
    let terms = words
        .into_iter()
        .zip(factors)
        .map(|(word, factor)| word.wrapping_mul(*factor));
    terms.fold(0, u64::wrapping_add)
}

/// Adds one term. With a plain addition, the compiler spills all words to the stack before it multiplies them.
#[inline(always)]
fn add(mut sum: u64, word: u64, factor: u64) -> u64 {
    // SAFETY: it only adds two registers.
    unsafe { core::arch::asm!("{} += {}", inout(reg) sum, in(reg) word.wrapping_mul(factor), options(nostack)) };
    sum
}
