//! When a source port may serve another connection to the same destination.
//!
//! A server that closes first holds the connection in TIME-WAIT. It then accepts a SYN only if its sequence number and timestamp
//! are later than the old connection's, and those of two sockets are unrelated. So the client's FIN is recorded.

use core::hint::black_box;

use datapath_common::connection::{State, elapsed};
use datapath_common::entropy::Entropy;
use datapath_common::gateway::TRANSIT_IN;
use datapath_common::nat::{
    HOST_DOMAIN, TIME_WAIT_LENGTH, TRANSLATION_FLOATING, TRANSLATION_GRACE, TRANSLATION_SNAT, TimeWaitKey,
};
use datapath_common::{ConnectionKey, FLOW_TUNNEL};

use super::entries::{self, Found};
use crate::base::address::aligned;
use crate::base::entry;
use crate::base::headers::{Tcp, protocol};
use crate::base::maps::TIME_WAIT;
use crate::base::packet::Packet;
use crate::base::walk::Walk;
use crate::base::words::{copy, equal};
use crate::conntrack::flow;
use crate::parse::ip::FARTHEST;

/// Attempts that accept only ports which no recent connection has used.
pub const FRESH_ATTEMPTS: u32 = 8;
/// Milliseconds after the client's FIN in which the last segments may be under way.
const LAST_SEGMENTS: u32 = 500;
const CLOCK_SKEW: u32 = 20;
/// Seconds after its start for which a load-balanced connection that has expired here may be in TIME-WAIT at its backend.
const BACKEND_TIME_WAIT: u32 = 120;
const DNS_PORT: u32 = 53;
/// Idle seconds after which a UDP exchange counts as finished (RFC 4787 REQ-5a).
const FINISHED_IDLE: u32 = 10;
/// The same for an answered one, while ports are scarce.
const ANSWERED_IDLE: u32 = 2;
const OPTION_NOP: u8 = 1;
const OPTION_TIMESTAMPS: u8 = 8;

/// Whether the reply tuple `Nat::key` is available. Removes an outdated entry for it.
#[inline(always)]
pub fn is_free(walk: &mut Walk) -> bool {
    let snat = walk.nat.search.flags & TRANSLATION_SNAT != 0;
    let tcp = walk.key.protocol == protocol::TCP.into();
    let search = &walk.nat.search;
    let (scarce, last_resort) = (search.scarce || search.attempts >= FRESH_ATTEMPTS, search.last_resort);
    if tcp && !last_resort && !server_accepts(walk, scarce) {
        return false;
    }
    let found = entries::find(walk);
    // The same socket's previous connection has left the entry.
    let own = found == Found::Stale && equal(&walk.nat.entry.opposite, &walk.nat.subject);
    let prefers_unused = !snat && tcp && walk.nat.search.attempts < FRESH_ATTEMPTS;
    if prefers_unused && lingers_at_backend(walk, found) {
        return false;
    }
    // An untranslated connection may have the tuple.
    if !snat && !own && (!tcp || walk.is_syn()) {
        match entries::state(&walk.nat.leaves, walk.now) {
            Found::Open => return false,
            Found::Closed if prefers_unused && found == Found::Missing => return false,
            _ => {}
        }
    }
    let free = match found {
        Found::Missing => return true,
        Found::Stale if !snat || own => true,
        Found::Stale => elapsed(walk.nat.entry.created, walk.now) >= TRANSLATION_GRACE,
        Found::Closed => scarce || last_resort,
        Found::Open => snat && is_finished_udp(walk, scarce || last_resort),
    };
    if free {
        entries::remove(&walk.nat.key);
        if snat {
            forget_cached_replies(walk);
        }
    }
    free
}

/// Whether the entry that was found is of a finished connection which reached the same backend through another address.
#[inline(never)]
pub fn lingers_at_backend(walk: &Walk, found: Found) -> bool {
    let entry = &walk.nat.entry;
    let is_recent =
        found == Found::Closed || found == Found::Stale && elapsed(entry.created, walk.now) < BACKEND_TIME_WAIT;
    is_recent
        && walk.is_syn()
        && entry.flags & (TRANSLATION_SNAT | TRANSLATION_FLOATING) == 0
        && !equal(&entry.opposite, &walk.nat.subject)
}

/// Whether the server has forgotten the port, or, if ports are scarce, will at least accept this SYN.
#[inline(always)]
fn server_accepts(walk: &mut Walk, scarce: bool) -> bool {
    time_wait_key(&mut walk.nat.time_wait, &walk.nat.leaves);
    let syn = &walk.nat.mark;
    entry::time_wait(&walk.nat.time_wait).is_none_or(|fin| {
        // Another CPU's clock may be a tick ahead.
        let age = syn
            .time
            .wrapping_sub(fin.time)
            .wrapping_add(CLOCK_SKEW)
            .saturating_sub(CLOCK_SKEW);
        age >= TIME_WAIT_LENGTH || scarce && age >= LAST_SEGMENTS && fin.permits(syn)
    })
}

/// DNS exchanges finish soon. As a last resort, so does any flow that was active only for a moment.
#[inline(always)]
fn is_finished_udp(walk: &Walk, scarce: bool) -> bool {
    let (Some(connection), entry) = (entry::said(), &walk.nat.entry) else {
        return false;
    };
    let (dns, last_resort) = (walk.tuple.ports & 0xffff == DNS_PORT, walk.nat.search.last_resort);
    let short = elapsed(entry.created, connection.seen) < ANSWERED_IDLE;
    let idle = match connection.state == State::TwoWay as u32 {
        // A late second answer must not reach another domain.
        true if dns && last_resort && short && entry.domain == walk.owner.domain => 0,
        true if scarce => ANSWERED_IDLE,
        _ => FINISHED_IDLE,
    };
    walk.tuple.ip_protocol() == protocol::UDP.into()
        && (dns || last_resort && short && entry.domain != HOST_DOMAIN)
        && elapsed(connection.seen, walk.now) >= idle
}

#[inline(always)]
fn forget_cached_replies(walk: &mut Walk) {
    let (key, tuple) = (&mut walk.opposite, &walk.nat.key);
    (key.ingress, key.ports, key.protocol) = (TRANSIT_IN | FLOW_TUNNEL, tuple.ports, tuple.ip_protocol());
    copy(&mut key.source, &tuple.source);
    copy(&mut key.destination, &tuple.destination);
    flow::forget(key);
}

/// Records a client's FIN, which [`read_mark`] has read.
#[inline(never)]
pub fn record_close(walk: &mut Walk) {
    time_wait_key(&mut walk.nat.time_wait, &walk.nat.leaves);
    let _ = TIME_WAIT.insert(&walk.nat.time_wait, &walk.nat.mark, 0);
}

#[inline(always)]
fn time_wait_key(key: &mut TimeWaitKey, tuple: &ConnectionKey) {
    key.addresses = Entropy::of(false, aligned(&tuple.source), aligned(&tuple.destination), 0).hash();
    key.ports = tuple.ports;
}

/// Reads a TCP segment's sequence number and timestamp into `Nat::mark`.
#[inline(never)]
pub fn read_mark(packet: &Packet, walk: &mut Walk) {
    let (upper, time) = (walk.ip.upper & FARTHEST, walk.milliseconds());
    let Ok(header) = packet.at::<Tcp>(upper as usize) else {
        return;
    };
    let length = (u32::from(header.offset >> 4) * 4).saturating_sub(size_of::<Tcp>() as u32);
    (walk.nat.mark.time, walk.nat.mark.sequence, walk.nat.mark.timestamp) = (time, u32::from_be(header.sequence), 0);
    // If the compiler knows the range, it drops the mask that shows it to the verifier of Linux 6.1.
    if length != 0
        && packet
            .load(
                upper + size_of::<Tcp>() as u32,
                black_box(length),
                &mut walk.nat.options,
            )
            .is_ok()
    {
        find_timestamp(length);
    }
}

/// A global function, so that the verifier checks its loop only once. No common stack sends the option later than sixth.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn find_timestamp(length: u32) -> u32 {
    let Some(walk) = Walk::resume() else { return 0 };
    let byte = |offset: u32| walk.nat.options[offset as usize % 64];
    let mut offset = 0;
    for _ in 0..6 {
        if offset + 10 > length {
            break;
        }
        if byte(offset) == OPTION_TIMESTAMPS {
            let value = [byte(offset + 2), byte(offset + 3), byte(offset + 4), byte(offset + 5)];
            walk.nat.mark.timestamp = u32::from_be_bytes(value).max(1);
            return offset;
        }
        offset += if byte(offset) == OPTION_NOP {
            1
        } else {
            byte(offset + 1).into()
        };
    }
    0
}
