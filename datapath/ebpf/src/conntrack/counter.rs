//! The counters of `ESTABLISHED`. Each CPU collects its changes, so a short connection writes no shared memory.

use core::arch::asm;
use core::ffi::c_void;
use core::ptr;

use aya_ebpf::bindings::BPF_NOEXIST;
use aya_ebpf::helpers::generated::{bpf_loop, bpf_map_lookup_percpu_elem};
use datapath_common::{COUNTER_BATCH, CPU_SLOTS, CpuDelta};

use crate::base::maps::{ESTABLISHED, ESTABLISHED_DELTAS};
use crate::base::walk::Walk;

/// The most CPUs that Linux supports.
const CPUS_MAX: u32 = 8192;

/// The count without the other CPUs' recent changes.
#[inline(never)]
pub fn approximate(key: u32) -> u64 {
    let own = ESTABLISHED_DELTAS.get(0).map_or(0, |slots| delta(slots, key));
    (shared(key) + own).max(0) as u64
}

/// The count with the changes of all CPUs. It is a global function, so the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
pub extern "C" fn exact_count(key: u32) -> u64 {
    let Some(walk) = Walk::resume() else { return 0 };
    walk.sum = CpuDelta { key, delta: 0 };
    let mut sum = &raw mut walk.sum;
    let callback = add_cpu as unsafe extern "C" fn(u32, *mut *mut CpuDelta) -> i64;
    // SAFETY: the callback has the helper's signature, and the context outlives the call.
    unsafe { bpf_loop(CPUS_MAX, callback as *mut c_void, (&raw mut sum).cast(), 0) };
    (shared(key) + i64::from(walk.sum.delta)).max(0) as u64
}

/// Returns 1 after the last CPU.
unsafe extern "C" fn add_cpu(cpu: u32, sum: *mut *mut CpuDelta) -> i64 {
    let (map, index) = ((&raw const ESTABLISHED_DELTAS).cast_mut().cast(), 0_u32);
    // SAFETY: the key and the value have the map's types.
    let slots = unsafe {
        bpf_map_lookup_percpu_elem(map, (&raw const index).cast(), cpu)
            .cast::<[CpuDelta; CPU_SLOTS]>()
            .as_ref()
    };
    let Some(slots) = slots else { return 1 };
    // SAFETY: `exact_count` passes a field of the packet context.
    let sum = unsafe { &mut **sum };
    sum.delta += delta(slots, sum.key) as i32;
    0
}

/// Changes a count. Key 0 stands for no counter.
#[inline(never)]
#[unsafe(no_mangle)]
pub extern "C" fn change_count(key: u32, change: i32) -> u32 {
    let Some(slots) = ESTABLISHED_DELTAS.get_ptr_mut(0).filter(|_| key != 0) else {
        return 0;
    };
    // SAFETY: this CPU's value, which others only read.
    let slot = unsafe { &mut (*slots)[position(key)] };
    if slot.delta != 0 && (slot.key != key || slot.delta.abs() >= COUNTER_BATCH) {
        flush(slot);
    }
    *slot = CpuDelta {
        key,
        delta: slot.delta + change,
    };
    1
}

#[inline(always)]
fn flush(slot: &mut CpuDelta) {
    let counter = ESTABLISHED.get_ptr_mut(&slot.key).or_else(|| {
        // Another CPU may have been faster.
        let _ = ESTABLISHED.insert(&slot.key, 0, BPF_NOEXIST.into());
        ESTABLISHED.get_ptr_mut(&slot.key)
    });
    let delta = i64::from(core::mem::take(&mut slot.delta));
    if let Some(counter) = counter {
        // SAFETY: an aligned word of the kernel's entry. If that has been recycled, conntrack GC corrects both counts.
        // `AtomicU64` would fetch the old value, which this instruction set cannot.
        unsafe { asm!("lock *(u64 *)({} + 0) += {}", in(reg) counter, in(reg) delta, options(nostack)) };
    }
}

#[inline(always)]
fn shared(key: u32) -> i64 {
    // SAFETY: one word of the kernel's entry.
    ESTABLISHED
        .get_ptr(key)
        .map_or(0, |count| unsafe { ptr::read_volatile(count) } as i64)
}

#[inline(always)]
fn delta(slots: &[CpuDelta; CPU_SLOTS], key: u32) -> i64 {
    let slot = &slots[position(key)];
    if slot.key == key { slot.delta.into() } else { 0 }
}

/// The key's two flags select a quarter of the slots, so that endpoints do not displace their domains.
#[inline(always)]
fn position(key: u32) -> usize {
    key.rotate_left(2) as usize % CPU_SLOTS
}
