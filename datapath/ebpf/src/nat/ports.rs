//! Finds a source port whose reply tuple is free: a preferred one, then a few by hash, then all in turn.

use core::ffi::c_void;

use aya_ebpf::bindings::BPF_NOEXIST;
use aya_ebpf::helpers::bpf_loop;
use datapath_common::connection::elapsed;
use datapath_common::entropy::Entropy;
use datapath_common::nat::{BlockKey, FIRST_PORT, PORTS_EXHAUSTED, PORTS_SCARCE, TRANSLATION_GRACE, TRANSLATION_SNAT};
use datapath_common::{LIMIT_PORTS, Reason};

use super::entries::{self, Found};
use crate::base::headers::protocol;
use crate::base::maps::{CHOICES, PORT_PRESSURE};
use crate::base::nat::reverse_into;
use crate::base::walk::Walk;
use crate::base::words::{copy, equal};
use crate::base::{address, entry};
use crate::conntrack::{connection, limit};
use crate::parse::transport::is_icmp;

const PORTS: u32 = 1 << 16;
const HASHED_ATTEMPTS: u32 = 8;
/// From this attempt on, ports of finished connections are reused.
const REUSE_ATTEMPT: u32 = 4;
/// Seconds for which a port is avoided, because the server may hold its last connection in TIME-WAIT.
const TIME_WAIT: u32 = 70;
const DNS_PORT: u32 = 53;
/// Seconds after which a DNS exchange counts as finished (RFC 4787 REQ-5a).
const DNS_IDLE: u32 = 10;

/// Reserves the reply tuple of a connection whose source address stays. Its port changes only if the tuple is in use.
#[inline(always)]
pub fn keep_source(walk: &mut Walk, flags: u32) -> Result<(), Reason> {
    let search = &mut walk.nat.search;
    (search.block_size, search.first, search.ports) = (0, FIRST_PORT, PORTS - FIRST_PORT);
    (search.flags, search.reply_domain) = (flags, walk.owner.domain);
    search.position = (walk.nat.subject.ports >> 16).wrapping_sub(FIRST_PORT);
    run(walk)
}

/// Allocates an SNAT port: from `first_host_port` up, or from the endpoint's blocks if that is 0.
#[inline(never)]
pub fn allocate(walk: &mut Walk, first_host_port: u32) -> Result<(), Reason> {
    let search = &mut walk.nat.search;
    search.flags = TRANSLATION_SNAT;
    search.block = BlockKey {
        domain: walk.owner.domain,
        endpoint: walk.owner.endpoint,
        v4: walk.ip.v4().into(),
        index: 0,
    };
    if first_host_port == 0 {
        let block = entry::block(&search.block).ok_or(Reason::PortsExhausted)?;
        (search.block_size, search.ports, search.reply_domain) =
            (block.size, block.size * block.blocks, walk.owner.domain);
    } else {
        (search.block_size, search.ports, search.reply_domain) = (0, PORTS - first_host_port, 0);
        search.first = first_host_port;
    }
    walk.nat.search.position = hashed(walk, 0);
    // RFC 4787 REQ-1: a socket keeps its port for all destinations.
    if socket_key(walk)
        && let Some(choice) = entry::choice(&walk.nat.key)
        && choice.port < walk.nat.search.ports
    {
        walk.nat.search.position = choice.port;
    }
    let result = run(walk);
    walk.nat.search.block.index = 0;
    if result.is_err() {
        let _ = PORT_PRESSURE.insert(&walk.nat.search.block, PORTS_EXHAUSTED, 0);
    } else if walk.nat.search.attempts >= HASHED_ATTEMPTS {
        let _ = PORT_PRESSURE.insert(&walk.nat.search.block, PORTS_SCARCE, BPF_NOEXIST.into());
    }
    if result.is_ok() && socket_key(walk) {
        walk.nat.choice.port = walk.nat.search.position;
        let _ = CHOICES.insert(&walk.nat.key, &walk.nat.choice, 0);
    }
    result
}

/// Writes the sending socket's key of `CHOICES`; false for TCP.
#[inline(always)]
fn socket_key(walk: &mut Walk) -> bool {
    copy(&mut walk.nat.key, &walk.nat.subject);
    walk.nat.key.ports &= !0xffff;
    walk.nat.key.destination = [0; 16];
    walk.nat.key.protocol != protocol::TCP.into()
}

#[inline(always)]
fn hashed(walk: &Walk, attempt: u32) -> u32 {
    let (port, ports) = (walk.nat.subject.ports >> 16, walk.nat.search.ports.max(1));
    // The first attempt adds the port instead of hashing it, so that consecutive inner ports do not collide.
    let offset = Entropy::of(
        false,
        address::aligned(&walk.nat.subject.source),
        [attempt; 4],
        (port * attempt).into(),
    );
    (offset.hop(ports) + port) % ports
}

#[inline(always)]
fn run(walk: &mut Walk) -> Result<(), Reason> {
    let attempts = walk.nat.search.ports + HASHED_ATTEMPTS;
    // Passing the context tells the compiler that the search changes it.
    let mut context: *mut Walk = walk;
    let callback = step as unsafe extern "C" fn(u32, *mut *mut Walk) -> i64;
    // SAFETY: the callback has the helper's signature, and the context outlives the call.
    unsafe { bpf_loop(attempts, callback as *mut c_void, (&raw mut context).cast(), 0) };
    walk.nat.translated = true;
    walk.nat.stateful.then_some(()).ok_or(Reason::PortsExhausted)
}

/// Returns 1 to end the search.
extern "C" fn step(attempt: u32, _: *mut *mut Walk) -> i64 {
    i64::from(try_port(attempt) != 0)
}

/// Tries one port. It is a global function, so the verifier checks it only once. It looks the context up itself, because Linux 6.1
/// accepts no map key within a global function's argument.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn try_port(attempt: u32) -> u32 {
    let Some(walk) = Walk::resume() else {
        return 1;
    };
    walk.nat.search.attempts = attempt;
    if attempt >= HASHED_ATTEMPTS {
        if !limit::take(walk.owner.endpoint, LIMIT_PORTS, walk.nanoseconds) {
            return 1;
        }
        walk.nat.search.position = (walk.nat.search.position + 1) % walk.nat.search.ports.max(1);
    } else if attempt > 0 {
        walk.nat.search.position = hashed(walk, attempt);
    }
    if select(walk).is_some() && is_free(walk) && entries::reserve(walk) {
        walk.nat.search.ports
    } else {
        0
    }
}

/// Writes the candidate into `Nat::leaves`, and its reply tuple into `Nat::key`.
#[inline(always)]
fn select(walk: &mut Walk) -> Option<()> {
    let nat = &mut walk.nat;
    let port = match nat.search.block_size {
        0 => nat.search.first.wrapping_add(nat.search.position),
        size => {
            nat.search.block.index = nat.search.position / size;
            let block = entry::block(&nat.search.block)?;
            copy(&mut nat.leaves.source, &block.address);
            block.first + nat.search.position % size
        }
    };
    nat.leaves.ports = match is_icmp(nat.leaves.protocol, walk.ip.v4()) {
        true => connection::echo(port),
        false => port << 16 | nat.leaves.ports & 0xffff,
    };
    if nat.search.flags & TRANSLATION_SNAT == 0 {
        nat.real_ports = nat.leaves.ports;
    }
    reverse_into(&mut nat.key, &nat.leaves);
    nat.key.domain = nat.search.reply_domain;
    Some(())
}

/// Whether the reply tuple is unused. Removes an outdated entry for it.
#[inline(always)]
fn is_free(walk: &mut Walk) -> bool {
    let snat = walk.nat.search.flags & TRANSLATION_SNAT != 0;
    let midstream = walk.key.protocol == protocol::TCP.into() && !walk.is_syn();
    // An untranslated connection may have the tuple.
    if !snat && !midstream && entries::state(&walk.nat.leaves, walk.now) == Found::Open {
        return false;
    }
    let scarce = walk.nat.search.attempts >= REUSE_ATTEMPT;
    let free = match entries::find(walk) {
        Found::Missing => return true,
        Found::Stale if !snat || equal(&walk.nat.entry.opposite, &walk.nat.subject) => true,
        Found::Stale if !scarce && walk.key.protocol == protocol::TCP.into() => {
            elapsed(walk.nat.entry.created, walk.now) >= TIME_WAIT
        }
        Found::Stale => elapsed(walk.nat.entry.created, walk.now) >= TRANSLATION_GRACE,
        Found::Closed => !snat || scarce,
        Found::Open => scarce && is_finished_dns(walk),
    };
    if free {
        entries::remove(&walk.nat.key);
    }
    free
}

#[inline(always)]
fn is_finished_dns(walk: &Walk) -> bool {
    walk.tuple.protocol == protocol::UDP.into()
        && walk.tuple.ports & 0xffff == DNS_PORT
        && entry::said().is_some_and(|it| elapsed(it.seen, walk.now) >= DNS_IDLE)
}
