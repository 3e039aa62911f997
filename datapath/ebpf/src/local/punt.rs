//! Giving packets to user space and delivering those it gives: `datapath_common::punt`. What is taken passed the sender's
//! rules and opened a connection, so that an answer is one; what user space has delivered passes the receiver's.

use aya_ebpf::helpers::generated::bpf_ringbuf_output;
use datapath_common::connection::elapsed;
use datapath_common::nat::BlockKey;
use datapath_common::punt::{PUNT_BYTES, PUNT_TAKE, PuntHeader, PuntKey, PuntRule};
use datapath_common::{LIMIT_PUNT, Port, Reason};

use crate::base::headers::{Ethernet, Header};
use crate::base::maps::{PORT_HOLD, PUNT, PUNTS};
use crate::base::owner::{owns, receives};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::{IP_EXTENDED, IP_FRAGMENT, Walk};
use crate::base::{address, entry};
use crate::conntrack::{limit, tracking};
use crate::parse::transport::is_icmp;

// SAFETY: repr(C) of integers; its size is asserted where it is defined, so that there is no padding.
unsafe impl Header for PuntHeader {}

/// Whether the daemon runs and can replay the packet.
#[inline(always)]
pub fn is_replayable(walk: &Walk) -> bool {
    !walk.ip.is(IP_FRAGMENT | IP_EXTENDED) && walk.ip.end <= PUNT_BYTES as u32 && hold_lasts(walk, &BlockKey::ZERO)
}

/// Whether an entry of `PORT_HOLD` is in force.
#[inline(always)]
pub fn hold_lasts(walk: &Walk, key: &BlockKey) -> bool {
    // SAFETY: one word of the kernel's entry.
    unsafe { PORT_HOLD.get(key) }.is_some_and(|end| elapsed(walk.now, *end) > 0)
}

/// Gives a workload's IP packet to user space if a rule asks for it; the verdict if it goes nowhere else.
#[inline(always)]
pub fn ask(packet: &Packet, walk: &mut Walk, port: &Port, frame: &Ethernet) -> Result<Option<Verdict>, Reason> {
    let Some(rule) = rule(walk, port.vni) else {
        return Ok(None);
    };
    let take = rule.action == PUNT_TAKE;
    // What is not its own is refused as ever; but who asks for an address has none.
    let nameless = take && address::words(&walk.key.source)[3] == 0 && walk.ip.v4();
    walk.source_vni = port.vni;
    if !nameless && !owns(walk, port.vni, frame.source) {
        return Ok(None);
    }
    walk.cache = false;
    if !limit::take(port.endpoint, LIMIT_PUNT, walk.nanoseconds) {
        return if take { Err(Reason::RateLimit) } else { Ok(None) };
    }
    if take && !nameless {
        walk.flow.endpoint = 0;
        receives(walk, port.vni, frame.destination);
        tracking::permit(walk, false, false)?;
    }
    let written = write(packet, walk, port.endpoint, rule.kind);
    if !take {
        return Ok(None);
    }
    written.map(|()| Some(Verdict::Taken))
}

/// What is asked for. Fragments are none of user space's business.
#[inline(always)]
pub fn rule(walk: &Walk, vni: u32) -> Option<&'static PuntRule> {
    if walk.ip.is(IP_FRAGMENT) {
        return None;
    }
    let port = if is_icmp(walk.key.protocol, walk.ip.v4()) {
        walk.ip.icmp >> 8
    } else {
        walk.key.ports & 0xffff
    };
    let protocol = walk.key.protocol;
    entry::punt(PuntKey { vni, protocol, port })
}

/// Writes the record. Where user space is slow, the packet is too much.
#[inline(always)]
pub fn write(packet: &Packet, walk: &Walk, endpoint: u32, kind: u32) -> Result<(), Reason> {
    let record = PUNT.get_ptr_mut(0).ok_or(Reason::NoProgram)?;
    // SAFETY: this CPU's only value, of which nobody else has a reference.
    let record = unsafe { &mut *record };
    let start = if walk.tunnelled() { walk.arrival.start } else { 0 };
    let length = packet.len() - start;
    let captured = length.min(PUNT_BYTES as u32);
    record.header = PuntHeader {
        domain: walk.owner.domain,
        endpoint,
        vni: walk.flow.vni,
        kind,
        length,
        captured,
    };
    packet.load(start, captured, &mut record.frame)?;
    // In this form the verifier sees the bounds.
    let bytes = (captured.wrapping_sub(1) & (PUNT_BYTES as u32 - 1)) + 1 + size_of::<PuntHeader>() as u32;
    let from = core::ptr::from_mut(record).cast();
    let map = (&raw const PUNTS).cast_mut().cast();
    // SAFETY: the record has that many bytes.
    match unsafe { bpf_ringbuf_output(map, from, bytes.into(), 0) } {
        0 => Ok(()),
        _ => Err(Reason::RateLimit),
    }
}
