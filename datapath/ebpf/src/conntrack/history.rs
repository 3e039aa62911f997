//! Records connections for the traffic history. Only packets that pass the policy stage come here, so a cached decision
//! costs nothing, and the daemon invalidates the caches once an hour.

use aya_ebpf::bindings::BPF_NOEXIST;
use datapath_common::connection::{RST, SYN, State};
use datapath_common::history::{COUNTER, FROM_OUTSIDE, MIDSTREAM, QUOTA, UNANSWERED, may_be_swapped};
use datapath_common::{DOMAIN_SECOND_IDENTITY, Domain};

use crate::base::headers::protocol;
use crate::base::maps::HISTORY;
use crate::base::walk::{IP_EARLY, IP_LATER, Walk};
use crate::base::words::copy;
use crate::parse::icmp::{self, Kind};

static ONE: u32 = 1;

/// Saves the inputs of the policy evaluation.
#[inline(always)]
pub fn prepare(walk: &mut Walk, domain: &Domain, reply: bool, server_is_local: bool) {
    let (source, destination) = match domain.flags & DOMAIN_SECOND_IDENTITY {
        0 => (walk.source_groups[0], walk.destination_groups[0]),
        _ => (walk.source_groups[1], walk.destination_groups[1]),
    };
    let (key, evaluation) = (&mut walk.history, &walk.evaluation);
    key.identities = if reply {
        [destination, source]
    } else {
        [source, destination]
    };
    copy(&mut key.client, &walk.tuple.source);
    copy(&mut key.server, &walk.tuple.destination);
    let server = if reply { walk.owner.endpoint } else { walk.flow.endpoint };
    key.domain = walk.owner.domain;
    key.endpoints = [evaluation.client, if server_is_local { server } else { 0 }];
    (key.protocol, key.port) = (evaluation.protocol as u8, evaluation.port as u16);
    walk.records = true;
}

/// For a packet that matches an earlier request. It may also be a new request to a server that announces itself by multicast.
#[inline(always)]
pub fn is_likely_reply(walk: &Walk) -> bool {
    walk.tracked.tftp || walk.key.ports & 0xffff > walk.key.ports >> 16
}

/// Called for each allowed packet. `is_tracked` is false for one that is flooded.
#[inline(always)]
pub fn record(walk: &Walk, is_tracked: bool) {
    if walk.records {
        core::hint::black_box(record_connection(is_tracked.into()));
    }
}

/// A global function, so that the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn record_connection(is_tracked: u32) -> u32 {
    let Some(walk) = Walk::resume() else { return 0 };
    walk.records = false;
    let is_multicast = walk.flow.frame[0] & 1 != 0;
    let doubt = match is_tracked {
        _ if walk.ip.is(IP_EARLY | IP_LATER) => None,
        0 => Some(if is_multicast { 0 } else { UNANSWERED }),
        _ => doubt(walk),
    };
    let Some(doubt) = doubt else { return 0 };
    let key = &mut walk.history;
    key.flags = doubt | if key.identities[0] == 0 { FROM_OUTSIDE } else { 0 };
    let is_recorded = HISTORY.get_ptr(&walk.history).is_some()
        || is_within_quota(walk) && HISTORY.insert(&walk.history, &ONE, 0).is_ok();
    // A megaflow would hide the next connection's handshake.
    walk.any_client_port &= is_recorded && doubt != MIDSTREAM;
    1
}

/// The flag that qualifies the record, or `None` if the packet is no evidence of a service.
#[inline(always)]
fn doubt(walk: &Walk) -> Option<u8> {
    let (client, server, reply) = ((walk.tuple.ports >> 16) as u16, walk.history.port, walk.tracked.reply);
    let midstream = |is_doubtful| Some(if is_doubtful { MIDSTREAM } else { 0 });
    match walk.history.protocol {
        protocol::TCP if !reply || walk.ip.tcp & RST != 0 => None,
        protocol::TCP => midstream(walk.ip.tcp & SYN == 0 && may_be_swapped(true, client, server)),
        protocol::UDP if !reply && walk.tracked.state != State::TwoWay as u32 => Some(UNANSWERED),
        protocol::UDP => midstream(may_be_swapped(false, client, server)),
        protocol::SCTP if !reply => None,
        _ if icmp::kind(&walk.ip) == Kind::EchoRequest => None,
        _ => Some(0),
    }
}

/// CPUs that count at once may admit a few more.
#[inline(always)]
fn is_within_quota(walk: &mut Walk) -> bool {
    let counter = &mut walk.history_counter;
    (counter.domain, counter.flags) = (walk.history.domain, COUNTER | walk.history.flags);
    // SAFETY: one word of the kernel's entry.
    match HISTORY.get_ptr_mut(&*counter).map(|count| unsafe { &mut *count }) {
        Some(count) => {
            *count = count.saturating_add(1);
            *count <= QUOTA
        }
        None => {
            // Another CPU may have been faster.
            let _ = HISTORY.insert(&*counter, &ONE, BPF_NOEXIST.into());
            true
        }
    }
}
