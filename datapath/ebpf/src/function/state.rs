//! The steps' per-flow state. It cannot be evicted while its connection cannot.

use aya_ebpf::helpers::bpf_ktime_get_ns;
use datapath_common::step::Step;
use datapath_common::{Address, FLOW_EDGE, LIMIT_STEP_STATE};

use crate::base::entry::copied;
use crate::base::leg::Leg;
use crate::base::maps::{CONNECTIONS, STEP_CROWDED, STEP_FLOWS, STEP_HALF_OPEN};
use crate::base::walk::Walk;
use crate::base::words::{clear, copy};
use crate::conntrack::connection::echo;
use crate::conntrack::limit;
use crate::parse::transport::is_icmp;

/// Sets the key's tuple to the one that the endpoint sees: before translation if it sends the packet, after it otherwise.
#[inline(never)]
pub fn name(walk: &mut Walk, outgoing: bool) {
    let (key, actions, tuple) = (&walk.key, &walk.flow.actions, &mut walk.leg.key.tuple);
    let (source, destination, ports): (&Address, &Address, u32) = match outgoing {
        true => (&key.source, &key.destination, key.ports),
        false if walk.flow.flags & FLOW_EDGE != 0 => (&actions.destination, &actions.source, actions.ports),
        false => (&key.destination, &key.source, key.ports),
    };
    copy(&mut tuple.source, source);
    copy(&mut tuple.destination, destination);
    (tuple.domain, tuple.protocol) = (walk.owner.domain, key.protocol);
    tuple.ports = match outgoing {
        _ if is_icmp(key.protocol, walk.ip.v4()) => echo(ports),
        true => ports,
        false => ports.rotate_left(16),
    };
}

/// Reads a step's state, or zeroes it. Returns whether there was any.
#[inline(never)]
pub fn load(leg: &mut Leg, step: &Step) -> bool {
    leg.key.step = step.id;
    leg.permanent = copied(&STEP_FLOWS, &leg.key, &raw mut leg.state).is_some();
    if leg.permanent
        || copied(&STEP_HALF_OPEN, &leg.key, &raw mut leg.state).is_some()
        || copied(&STEP_CROWDED, &leg.key, &raw mut leg.state).is_some()
    {
        return true;
    }
    clear(&mut leg.state);
    false
}

/// Writes the state back. A full table spills into the LRU table.
#[inline(never)]
pub fn store(leg: &mut Leg) {
    leg.permanent = leg.permanent && STEP_FLOWS.insert(&leg.key, &leg.state, 0).is_ok();
    if leg.permanent {
        return;
    }
    // SAFETY: the helper has no preconditions.
    let now = unsafe { bpf_ktime_get_ns() };
    let _ = if STEP_HALF_OPEN.get_ptr(&leg.key).is_some() || limit::take(leg.key.tuple.domain, LIMIT_STEP_STATE, now) {
        let _ = STEP_CROWDED.remove(&leg.key);
        STEP_HALF_OPEN.insert(&leg.key, &leg.state, 0)
    } else {
        STEP_CROWDED.insert(&leg.key, &leg.state, 0)
    };
}

/// Resets the state of a new connection, and keeps it in the same kind of table as the conntrack entry.
#[inline(never)]
pub fn follow_connection(walk: &mut Walk, step: &Step, opens: bool) {
    let leg = &mut walk.leg;
    let (found, was_permanent) = (load(leg, step), leg.permanent);
    leg.permanent = CONNECTIONS.get_ptr(&walk.tuple).is_some();
    if opens && found {
        clear(&mut leg.state);
    } else if leg.permanent == was_permanent {
        return;
    }
    copy(&mut leg.state.connection, &walk.tuple);
    store(leg);
    let _ = if leg.permanent {
        let _ = STEP_CROWDED.remove(&leg.key);
        STEP_HALF_OPEN.remove(&leg.key)
    } else {
        STEP_FLOWS.remove(&leg.key)
    };
}
