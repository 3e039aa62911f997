//! Reports opened and closed connections to the flow log, and samples dropped packets.

use aya_ebpf::bindings::{BPF_NOEXIST, BPF_RB_AVAIL_DATA, BPF_RB_NO_WAKEUP, BPF_RB_RING_SIZE};
use aya_ebpf::maps::RingBuf;
use datapath_common::connection::State;
use datapath_common::gateway::TRANSIT_IN;
use datapath_common::nat::HOST_DOMAIN;
use datapath_common::observe::{FlowEvent, OBSERVE_FLOWS};
use datapath_common::{FLOW_TUNNEL, LIMIT_EVENTS, LIMIT_SAMPLES, Reason};

use super::{flow, limit};
use crate::base::maps::{DROP_SAMPLES, EVENTS_LOST, FLOW_EVENTS, FLOWS, SETTINGS};
use crate::base::verdict::Verdict;
use crate::base::walk::Walk;
use crate::base::words::{clear, copy};
use crate::output::sample::{self, now};

/// Samples the packet if it is dropped. `Walk::key` must be its tuple.
#[inline(always)]
pub fn sample_drop(result: &Result<Verdict, Reason>, length: u32) {
    if let Err(reason) = result {
        record_drop(*reason as u32, length);
        sample::trace(*reason as u32);
    }
}

#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn record_drop(reason: u32, length: u32) -> u32 {
    let Some(walk) = Walk::resume().filter(|it| it.owner.domain != 0) else {
        return 0;
    };
    sample::prepare(walk, walk.owner.domain, reason);
    let payer = if walk.owner.endpoint != 0 {
        walk.owner.endpoint
    } else {
        walk.owner.domain
    };
    if DROP_SAMPLES.get_ptr(&walk.sample_key).is_none() && limit::take(payer, LIMIT_SAMPLES, now()) {
        let _ = DROP_SAMPLES.insert(&walk.sample_key, &walk.sample, BPF_NOEXIST.into());
    }
    let Some(entry) = DROP_SAMPLES.get_ptr_mut(&walk.sample_key) else {
        return 0;
    };
    sample::count(entry, walk, length);
    1
}

/// Called before the connection gets its next state, while its cached flows still have their counters.
#[inline(always)]
pub fn transition(next: State) {
    if SETTINGS.get(0).is_some_and(|it| it.kernel & OBSERVE_FLOWS != 0) {
        log_transition(next as u32);
    }
}

#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn log_transition(next: u32) -> u32 {
    let Some(walk) = Walk::resume() else { return 0 };
    let is_closed = |state| state == State::Closed as u32 || state == State::Reset as u32;
    let before = walk.tracked.state;
    let closes = is_closed(next) && !is_closed(before);
    let opens = next != before && (walk.tracked.tftp || next == State::first(walk.tuple.ip_protocol()) as u32);
    if !closes && !opens || walk.tuple.domain == HOST_DOMAIN {
        return 0;
    }
    let ring = FLOW_EVENTS
        .current()
        .filter(|it| is_within_share(it, walk.tuple.domain));
    let Some(mut record) = ring.and_then(|it| it.reserve::<FlowEvent>(0)) else {
        if let Some(lost) = EVENTS_LOST.get_ptr_mut(0) {
            // SAFETY: this CPU's value.
            unsafe { *lost += 1 };
        }
        return 0;
    };
    // SAFETY: the ring's memory is initialised, and any bytes are a valid event.
    let event = unsafe { record.assume_init_mut() };
    clear(event);
    event.time = now();
    (event.key.outcome, event.reply) = (next, walk.tracked.reply.into());
    copy(&mut event.key.tuple, &walk.tuple);
    copy(&mut event.rules, &walk.evaluation.matches);
    if walk.nat.translated {
        event.translated = 1;
        copy(&mut event.arrived, &walk.nat.subject);
        copy(&mut event.leaves, &walk.nat.leaves);
    }
    if closes {
        read_counters(walk, event);
    }
    record.submit(BPF_RB_NO_WAKEUP.into());
    1
}

/// The second half of the ring is kept for domains that log few events.
#[inline(always)]
fn is_within_share(ring: &RingBuf, domain: u32) -> bool {
    ring.query(BPF_RB_AVAIL_DATA.into()) <= ring.query(BPF_RB_RING_SIZE.into()) / 2
        || limit::take(domain, LIMIT_EVENTS, now())
}

#[inline(always)]
fn read_counters(walk: &mut Walk, event: &mut FlowEvent) {
    let Walk { nat, key, opposite, .. } = walk;
    let (own, ports, source, destination) = match nat.translated {
        true => (
            &nat.arrived,
            nat.leaves.ports,
            &nat.leaves.source,
            &nat.leaves.destination,
        ),
        false => (&*key, key.ports, &key.source, &key.destination),
    };
    opposite.ingress = match walk.flow.endpoint {
        _ if nat.outbound => TRANSIT_IN | FLOW_TUNNEL,
        0 => walk.source_vni | FLOW_TUNNEL,
        here => here,
    };
    (opposite.protocol, opposite.ports) = (key.protocol, ports.rotate_left(16));
    copy(&mut opposite.source, destination);
    copy(&mut opposite.destination, source);
    event.counts[0] = flow::counted(FLOWS.get_ptr(own));
    event.counts[1] = flow::counted(FLOWS.get_ptr(&*opposite));
}
