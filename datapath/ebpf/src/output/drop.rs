//! Counting what is dropped.

use aya_ebpf::bindings::BPF_NOEXIST;
use datapath_common::{Count, DropKey, Reason};

use super::trace;
use crate::base::fields::Owner;
use crate::base::maps::DROPS;
use crate::base::verdict::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC, Verdict};

/// Counts one packet of `length` bytes. Where the map is full, the packet counts for nobody.
#[inline(never)]
pub fn count(owner: Owner, reason: Reason, length: u32) {
    let key = DropKey {
        domain: owner.domain,
        endpoint: owner.endpoint,
        reason: reason as u32,
    };
    if !add(&key, length) {
        add(
            &DropKey {
                domain: 0,
                endpoint: 0,
                reason: reason as u32,
            },
            length,
        );
    }
}

#[inline(always)]
fn add(key: &DropKey, length: u32) -> bool {
    if increment(key, length) {
        return true;
    }
    let first = Count { packets: 0, bytes: 0 };
    // Fails where another CPU was faster, too: then the entry is there.
    let _ = DROPS.insert(key, first, BPF_NOEXIST.into());
    increment(key, length)
}

#[inline(always)]
fn increment(key: &DropKey, length: u32) -> bool {
    let Some(count) = DROPS.get_ptr_mut(key) else {
        return false;
    };
    // SAFETY: the kernel returned this CPU's value; a program is not preempted by one that counts on the same CPU.
    let count = unsafe { &mut *count };
    count.packets += 1;
    count.bytes += u64::from(length);
    true
}

/// The hook's return value for a program's result; a drop is counted for `owner`.
#[inline(always)]
pub fn action(result: Result<Verdict, Reason>, owner: Owner, length: u32) -> i32 {
    match result {
        Ok(Verdict::Pass) => {
            trace::end(owner, TC_ACT_UNSPEC, 0);
            TC_ACT_UNSPEC
        }
        Ok(Verdict::Redirect) => TC_ACT_REDIRECT,
        Ok(Verdict::Taken) => {
            trace::end(owner, TC_ACT_SHOT, 0);
            TC_ACT_SHOT
        }
        // There is nobody to answer it.
        Ok(Verdict::Router | Verdict::Flood) => TC_ACT_SHOT,
        Err(reason) => {
            count(owner, reason, length);
            trace::end(owner, TC_ACT_SHOT, reason as u32);
            TC_ACT_SHOT
        }
    }
}
