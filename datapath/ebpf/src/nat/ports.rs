//! Finds a source port whose reply tuple is free: a preferred one, then some by hash, and as a last resort all in turn.

use core::ffi::c_void;
use core::ops::Range;

use aya_ebpf::helpers::bpf_loop;
use datapath_common::entropy::Entropy;
use datapath_common::nat::{BlockKey, FIRST_PORT, PORTS_EXHAUSTED, PORTS_SCARCE, TRANSLATION_SNAT};
use datapath_common::{LIMIT_HELD, LIMIT_PORTS, Reason};

use super::entries;
use super::reuse::{FRESH_ATTEMPTS, is_free};
use crate::base::headers::protocol;
use crate::base::maps::PORT_PRESSURE;
use crate::base::nat::reverse_into;
use crate::base::walk::Walk;
use crate::base::words::{clear, copy};
use crate::base::{address, entry};
use crate::conntrack::{connection, limit};
use crate::local::punt::{hold_lasts, is_replayable};
use crate::parse::transport::is_icmp;

const PORTS: u32 = 1 << 16;
const FIRST_EPHEMERAL: u32 = 1 << 15;
/// A quarter of the ports in TIME-WAIT suit a SYN, so these attempts miss them all once in 10^8 times.
const SAFE_ATTEMPTS: u32 = FRESH_ATTEMPTS + 64;
const HASHED_ATTEMPTS: u32 = 8;

/// Reserves the reply tuple of a connection whose source address stays. Its port changes only if the tuple is in use.
#[inline(always)]
pub fn keep_source(walk: &mut Walk, flags: u32) -> Result<(), Reason> {
    keep(walk, flags, FIRST_PORT..PORTS, walk.owner.domain)
}

/// Takes a port below the ephemeral ranges. A connection that a gateway translates again keeps no entry for this tuple, so
/// the client's next direct connection from the same port would not notice the clash.
#[inline(always)]
pub fn avoid_ephemeral(walk: &mut Walk, flags: u32) -> Result<(), Reason> {
    keep(walk, flags, FIRST_PORT..FIRST_EPHEMERAL, walk.owner.domain)
}

/// As [`avoid_ephemeral`], but a port that is below those ranges changes too.
#[inline(always)]
pub fn change_source(walk: &mut Walk, flags: u32) -> Result<(), Reason> {
    set_range(walk, flags, FIRST_PORT..FIRST_EPHEMERAL, walk.owner.domain);
    walk.nat.search.position = (walk.nat.subject.ports >> 16) % (FIRST_EPHEMERAL - FIRST_PORT);
    run(walk, true)
}

/// Like [`keep_source`], for a connection of the host's own stack, among the ports of mode `host`.
#[inline(always)]
pub fn keep_host_port(walk: &mut Walk, first: u32) -> Result<(), Reason> {
    keep(walk, TRANSLATION_SNAT, first..PORTS, 0)
}

#[inline(always)]
fn keep(walk: &mut Walk, flags: u32, Range { start: first, end }: Range<u32>, reply_domain: u32) -> Result<(), Reason> {
    set_range(walk, flags, first..end, reply_domain);
    let (port, search) = (walk.nat.subject.ports >> 16, &mut walk.nat.search);
    search.position = if port < end {
        port.wrapping_sub(first)
    } else {
        (port - end) % search.ports.max(1)
    };
    run(walk, true)
}

#[inline(always)]
fn set_range(walk: &mut Walk, flags: u32, range: Range<u32>, reply_domain: u32) {
    let search = &mut walk.nat.search;
    (search.block_size, search.first, search.ports) = (0, range.start, range.end - range.start);
    (search.common, search.gap) = (0, 0);
    (search.flags, search.reply_domain) = (flags, reply_domain);
}

/// Allocates an SNAT port: from `first_host_port` up, or from the endpoint's blocks if that is 0. Sets `Nat::held` if the packet
/// should wait for more blocks.
#[inline(never)]
pub fn allocate(walk: &mut Walk, first_host_port: u32) -> Result<(), Reason> {
    choose_range(walk, first_host_port);
    walk.nat.search.scarce =
        walk.key.protocol == protocol::TCP.into() && PORT_PRESSURE.get_ptr(&walk.nat.search.block).is_some();
    walk.nat.search.position = hashed(walk, 0);
    // RFC 4787 REQ-1: a socket keeps its port for all destinations.
    if socket_key(walk)
        && let Some(choice) = entry::choice(&walk.nat.key)
        && choice.port < walk.nat.search.ports
    {
        walk.nat.search.position = choice.port;
    }
    let mut result = run(walk, false);
    let scarce = result.is_err() || walk.nat.search.attempts >= FRESH_ATTEMPTS;
    if result.is_err() {
        walk.nat.held = first_host_port == 0 && may_wait(walk);
        if !walk.nat.held {
            result = run(walk, true);
        }
    }
    walk.nat.search.block.index = 0;
    if result.is_err() {
        let _ = PORT_PRESSURE.insert(&walk.nat.search.block, PORTS_EXHAUSTED, 0);
    } else if scarce && PORT_PRESSURE.get_ptr(&walk.nat.search.block).is_none() {
        let _ = PORT_PRESSURE.insert(&walk.nat.search.block, PORTS_SCARCE, 0);
    }
    if result.is_ok() && socket_key(walk) {
        walk.nat.choice.port = walk.nat.search.position;
        entries::remember_choice(walk, &walk.nat.key);
    }
    result
}

#[inline(never)]
fn choose_range(walk: &mut Walk, first_host_port: u32) {
    let search = &mut walk.nat.search;
    (search.flags, search.block_size, search.ports, search.gap) = (TRANSLATION_SNAT, 0, 0, 0);
    search.block = BlockKey {
        domain: walk.owner.domain,
        endpoint: walk.owner.endpoint,
        v4: walk.ip.v4().into(),
        index: 0,
    };
    if first_host_port != 0 {
        (search.first, search.ports, search.reply_domain) = (first_host_port, PORTS - first_host_port, 0);
    } else if let Some(block) = entry::block(&search.block) {
        (search.block_size, search.ports, search.reply_domain) =
            (block.size, block.size * block.blocks, walk.owner.domain);
    }
    search.common = search.ports;
    if first_host_port != 0
        && let Some(share) = entry::host_share(walk.owner.domain)
    {
        let size = share.slice_size();
        (search.first, search.common) = (share.first_port, PORTS - share.first_port - size * share.slices);
        (search.ports, search.gap) = (search.common + size, size * (share.slices - 1 - share.slice));
    }
}

/// Whether the daemon can replay the packet, and can expect more blocks for the endpoint.
#[inline(never)]
fn may_wait(walk: &mut Walk) -> bool {
    walk.nat.search.block.index = 0;
    is_replayable(walk)
        && !hold_lasts(walk, &walk.nat.search.block)
        && limit::take(walk.owner.endpoint, LIMIT_HELD, walk.nanoseconds)
}

/// Writes the sending socket's key of `CHOICES`; false for TCP.
#[inline(always)]
fn socket_key(walk: &mut Walk) -> bool {
    if walk.nat.subject.ip_protocol() == protocol::TCP.into() {
        return false;
    }
    copy(&mut walk.nat.key, &walk.nat.subject);
    walk.nat.key.ports &= !0xffff;
    clear(&mut walk.nat.key.destination);
    true
}

#[inline(always)]
fn hashed(walk: &Walk, attempt: u32) -> u32 {
    let (port, search) = (walk.nat.subject.ports >> 16, &walk.nat.search);
    // In mode `host`, every other attempt is in the domain's own slice.
    let first = if attempt % 2 == 1 && search.common < search.ports {
        search.common
    } else {
        0
    };
    let ports = (search.ports - first).max(1);
    // The first attempt adds the port instead of hashing it, so that consecutive inner ports do not collide.
    let offset = Entropy::of(
        false,
        address::aligned(&walk.nat.subject.source),
        [attempt; 4],
        (port * attempt).into(),
    );
    first + (offset.hop(ports) + port) % ports
}

#[inline(always)]
fn run(walk: &mut Walk, last_resort: bool) -> Result<(), Reason> {
    walk.nat.search.last_resort = last_resort;
    let attempts = match walk.nat.search.ports {
        0 => 0,
        ports if last_resort => ports + HASHED_ATTEMPTS,
        _ => SAFE_ATTEMPTS,
    };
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
    if attempt >= HASHED_ATTEMPTS && walk.nat.search.last_resort {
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
        0 if nat.search.position < nat.search.common => nat.search.first + nat.search.position,
        0 => nat.search.first.wrapping_add(nat.search.position) + nat.search.gap,
        size => {
            nat.search.block.index = nat.search.position / size;
            let block = entry::block(&nat.search.block)?;
            copy(&mut nat.leaves.source, &block.address);
            block.first + nat.search.position % size
        }
    };
    nat.leaves.ports = match is_icmp(nat.leaves.ip_protocol(), walk.ip.v4()) {
        true => connection::echo(port),
        false => port << 16 | nat.leaves.ports & 0xffff,
    };
    if nat.search.flags & TRANSLATION_SNAT == 0 {
        nat.real_ports = nat.leaves.ports;
    }
    reverse_into(&mut nat.key, &nat.leaves);
    nat.key.domain = nat.search.reply_domain;
    if nat.key.domain == 0 {
        nat.key.protocol = nat.key.ip_protocol();
    }
    Some(())
}
