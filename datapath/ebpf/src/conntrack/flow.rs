//! Decisions that were made before: valid while nothing they were made from has changed. What is followed is a copy.

use datapath_common::connection::{SYN, State};
use datapath_common::{Count, FLOW_TUNNEL, Flow, FlowKey};

use super::{quota, seal};
use crate::base::address;
use crate::base::fields::NO_STATE;
use crate::base::headers::{ETHERNET, MacPair, mac_pair};
use crate::base::maps::{FLOWS, GENERATIONS};
use crate::base::walk::Walk;

/// Copies into the walk the decision for a packet like this from an interface (0: from a tunnel), if there is one that still holds,
/// and returns where it stands. Who follows it says so before (`refresh::record_hit`).
#[inline(always)]
pub fn find(walk: &mut Walk, ifindex: u32, frame: &MacPair, outer: &[u8; 16]) -> Option<*mut Flow> {
    let entry = FLOWS.get_ptr_mut(&walk.key)?;
    copy(&mut walk.flow, entry, (&walk.key, ifindex), frame, outer).map(|()| entry)
}

/// Copies a cache entry into the packet context, and checks that it is valid for the packet.
#[inline(always)]
pub fn copy(
    flow: &mut Flow,
    entry: *const Flow,
    (key, ifindex): (&FlowKey, u32),
    frame: &MacPair,
    outer: &[u8; 16],
) -> Option<()> {
    // SAFETY: the kernel's entry, which this CPU does nothing else with; the walk is this CPU's.
    if !unsafe { seal::copy(entry, flow, key, ifindex) } {
        return None;
    }
    (same(&flow.frame, frame) && address::same(&flow.outer, outer) && current(flow)).then_some(())
}

/// Takes a packet out of its flow's counters, because it passes the flow cache twice.
#[inline(never)]
pub fn uncount(walk: &Walk, fast: bool, length: u32) {
    if (fast || walk.cacheable())
        && let Some(entry) = FLOWS.get_ptr_mut(&walk.key)
    {
        // SAFETY: two words of the entry. If it has been recycled, another flow is miscounted.
        let count = unsafe { &mut (*entry).count };
        count.packets = count.packets.saturating_sub(1);
        count.bytes = count.bytes.saturating_sub(length.into());
    }
}

/// The counters of a cache entry.
#[inline(always)]
pub fn counted(entry: Option<*const Flow>) -> Count {
    // SAFETY: two words of the kernel's entry.
    entry.map_or(Count::ZERO, |it| unsafe { (*it).count })
}

/// Whether the two MAC addresses of two frames are the same.
#[inline(always)]
fn same(a: &[u8; 12], b: &MacPair) -> bool {
    let a = mac_pair(a);
    (a[0] ^ b[0]) | (a[1] ^ b[1]) | (a[2] ^ b[2]) == 0
}

/// Whether nothing it depends on has changed.
#[inline(always)]
fn current(flow: &Flow) -> bool {
    let is_current = |index: usize| {
        GENERATIONS
            .get(flow.slots[index])
            .is_some_and(|it| *it == flow.generations[index])
    };
    is_current(0) && is_current(1) && is_current(2)
}

/// Remembers the walk's decision, if packets of the flow may use it. Else what turned the connection to another state makes
/// the flow's next packet take the slow path: it may be the one that turns it further. Who remembers more than his share
/// has his packets decided one by one.
#[inline(always)]
pub fn remember(walk: &mut Walk) {
    if walk.cacheable() {
        let (entry, tracked) = (FLOWS.get_ptr(&walk.key), &walk.tracked);
        walk.flow.count = counted(entry);
        // The first packet of a direction may find the entry of an earlier connection.
        if tracked.state == NO_STATE || walk.ip.tcp & SYN != 0 || tracked.reply && tracked.state == State::OneWay as u32
        {
            walk.flow.count = Count::ZERO;
        }
        walk.flow.count.packets += 1;
        walk.flow.count.bytes += u64::from(walk.ip.end - walk.ip.start) + ETHERNET as u64;
        if entry.is_some() || quota::remembers(walk) {
            seal::close(&mut walk.flow, &walk.key, walk.ifindex);
            // Where it fails, the next packet takes the slow path, too.
            let _ = FLOWS.insert(&walk.key, &walk.flow, 0);
        }
    } else if walk.turns() {
        forget(&walk.key);
    }
}

/// Has the next packet of either direction take the slow path, since another connection takes the place of theirs. It is
/// known where the walk's packet goes.
#[inline(never)]
pub fn forget_both(walk: &mut Walk) {
    forget(&walk.key);
    let ingress = walk.key.ingress;
    walk.key.ingress = match walk.flow.endpoint {
        0 => walk.source_vni | FLOW_TUNNEL,
        here => here,
    };
    turn_round(&mut walk.key);
    forget(&walk.key);
    turn_round(&mut walk.key);
    walk.key.ingress = ingress;
}

#[inline(always)]
fn turn_round(key: &mut FlowKey) {
    key.ports = key.ports.rotate_left(16);
    core::mem::swap(&mut key.source, &mut key.destination);
}

/// Sends the next packet with this key through the pipeline.
#[inline(always)]
pub fn forget(key: &FlowKey) {
    if FLOWS.get_ptr(key).is_some() {
        let _ = FLOWS.remove(key);
    }
}
