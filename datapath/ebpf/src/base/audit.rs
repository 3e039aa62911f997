//! Counters of audit rules, and of events that drop nothing.

use aya_ebpf::bindings::BPF_NOEXIST;
use datapath_common::{AUDIT_CONNECTIONS_FULL, AUDIT_VXLAN_RESERVED, Count, MemberKey};

use super::maps::AUDITS;

/// Counts that a connection finds no room among the permanent ones.
#[inline(always)]
pub fn count_full(length: u32) {
    count(AUDIT_CONNECTIONS_FULL, length);
}

/// Counts that the reserved bits of a VXLAN header are ignored.
#[inline(always)]
pub fn count_reserved(length: u32) {
    count(AUDIT_VXLAN_RESERVED, length);
}

#[inline(never)]
pub fn count(key: MemberKey, length: u32) {
    if add(&key, length) {
        return;
    }
    let first = Count {
        packets: 1,
        bytes: length.into(),
    };
    // Fails where another CPU was faster, too: then the entry is there.
    if AUDITS.insert(key, first, BPF_NOEXIST.into()).is_err() {
        add(&key, length);
    }
}

/// Counts where there is a counter.
#[inline(always)]
fn add(key: &MemberKey, length: u32) -> bool {
    let Some(count) = AUDITS.get_ptr_mut(key) else {
        return false;
    };
    // SAFETY: the kernel returned this CPU's value; nobody else counts on this CPU meanwhile.
    let count = unsafe { &mut *count };
    count.packets += 1;
    count.bytes += u64::from(length);
    true
}
