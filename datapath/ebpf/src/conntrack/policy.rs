//! Evaluates a domain's rules for the ends of a connection that are on this host. `rules` does the search.

use datapath_common::observe::{MATCH_DEFAULT, MATCH_FIRST};
use datapath_common::{DOMAIN_ALLOW, DOMAIN_HISTORY, DOMAIN_SECOND_IDENTITY, Domain};

use super::history;
use super::rules::{self, ALLOWED, DENIED, LIMITED, LOST, OPEN, REJECTED};
use crate::base::entry;
use crate::base::walk::Walk;

/// Which ends of a connection are on this host: each has a say.
#[derive(Clone, Copy)]
pub struct Ends {
    pub initiator: bool,
    pub responder: bool,
}

/// What the rules say.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Opinion {
    Allowed,
    Denied,
    Rejected,
    /// The domain has used up its share of CPU time for long evaluations.
    Limited,
    /// Sets changed under way, more than once: no, but it says nothing of the connection.
    Unknown,
}

/// `ask_rules`: the packet goes from the responder to the initiator.
const REPLY: u32 = 1;
/// `ask_rules`: the initiator is here, the responder is.
const INITIATOR: u32 = 2;
const RESPONDER: u32 = 4;

/// Asks the rules of the ends that are here. `reply`: the packet goes from the responder to the initiator.
#[inline(always)]
pub fn ask(walk: &mut Walk, port: u32, reply: bool, ends: Ends) -> Opinion {
    match ask_once(walk, port, reply, ends) {
        Opinion::Unknown => ask_once(walk, port, reply, ends),
        opinion => opinion,
    }
}

#[inline(always)]
fn ask_once(walk: &mut Walk, port: u32, reply: bool, ends: Ends) -> Opinion {
    let flag = |is: bool, flag: u32| if is { flag } else { 0 };
    let asked = flag(reply, REPLY) | flag(ends.initiator, INITIATOR) | flag(ends.responder, RESPONDER);
    // SAFETY: this walk, which nobody else uses meanwhile.
    match unsafe { ask_rules(walk, port, asked) } {
        ALLOWED => Opinion::Allowed,
        REJECTED => Opinion::Rejected,
        LIMITED => Opinion::Limited,
        LOST => Opinion::Unknown,
        _ => Opinion::Denied,
    }
}

/// A global function, so that the verifier checks it only once. Returns a verdict of `rules` other than `OPEN`.
///
/// # Safety
/// `walk` is null or not in use elsewhere.
#[inline(never)]
#[unsafe(no_mangle)]
unsafe extern "C" fn ask_rules(walk: *mut Walk, port: u32, asked: u32) -> u32 {
    // SAFETY: the caller guarantees it.
    let Some(walk) = (unsafe { walk.as_mut() }) else {
        return DENIED;
    };
    let reply = asked & REPLY != 0;
    walk.evaluation.matches.rules = [0; 2];
    let Some(domain) = entry::domain(walk.owner.domain) else {
        return DENIED;
    };
    walk.evaluation.matches.sets = [domain.egress, domain.ingress];
    walk.quota = domain.connections;
    walk.evaluation.v4 = walk.ip.v4();
    walk.evaluation.protocol = walk.tuple.ip_protocol();
    walk.evaluation.port = port;
    walk.evaluation.length = walk.ip.end.saturating_sub(walk.ip.start);
    walk.evaluation.client = match asked & (INITIATOR | REPLY) {
        INITIATOR => walk.owner.endpoint,
        0 | REPLY => 0,
        _ => walk.flow.endpoint,
    };
    if domain.flags & DOMAIN_HISTORY != 0 {
        history::prepare(walk, domain, reply, asked & RESPONDER != 0);
    }
    let mut verdict = ALLOWED;
    if asked & INITIATOR != 0 {
        (walk.evaluation.key.set, walk.evaluation.address) = (domain.egress, walk.tuple.destination);
        verdict = evaluate(walk, domain, domain.egress_rules, reply, 0);
    }
    if verdict == ALLOWED && asked & RESPONDER != 0 {
        (walk.evaluation.key.set, walk.evaluation.address) = (domain.ingress, walk.tuple.source);
        verdict = evaluate(walk, domain, domain.ingress_rules, !reply, 1);
    }
    // SAFETY: the packet context is this CPU's.
    unsafe { crate::base::barrier::order_loads(&raw mut walk.quota) };
    // A set is removed only after its domain has switched to another.
    match entry::domain(walk.owner.domain) {
        Some(domain) if [domain.egress, domain.ingress] == walk.evaluation.matches.sets => verdict,
        _ => LOST,
    }
}

/// Evaluates one direction, and records its deciding rule. `receives`: the local end is the packet's destination.
#[inline(always)]
fn evaluate(walk: &mut Walk, domain: &Domain, count: u32, receives: bool, direction: usize) -> u32 {
    let (source, destination) = match domain.flags & DOMAIN_SECOND_IDENTITY {
        0 => (walk.source_groups[0], walk.destination_groups[0]),
        _ => (walk.source_groups[1], walk.destination_groups[1]),
    };
    let evaluation = &mut walk.evaluation;
    (evaluation.subjects.identity, evaluation.peers.identity) = match receives {
        true => (destination, source),
        false => (source, destination),
    };
    evaluation.verdict = OPEN;
    if count != 0 {
        rules::search(walk);
    }
    let evaluation = &mut walk.evaluation;
    evaluation.matches.rules[direction] = match evaluation.verdict {
        OPEN => MATCH_DEFAULT,
        LOST | LIMITED => 0,
        _ => MATCH_FIRST + evaluation.index,
    };
    match evaluation.verdict {
        OPEN if domain.flags & DOMAIN_ALLOW != 0 => ALLOWED,
        OPEN => DENIED,
        verdict => verdict,
    }
}
