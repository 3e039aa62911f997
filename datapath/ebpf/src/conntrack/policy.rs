//! The domain's rules: may this connection be opened? Asked with the tuple as its initiator sends it.

use core::ffi::c_void;

use aya_ebpf::helpers::generated::bpf_loop;
use datapath_common::observe::{MATCH_DEFAULT, MATCH_FIRST};
use datapath_common::{
    ACTION_ALLOW, ACTION_AUDIT, ANY, DOMAIN_ALLOW, Domain, Groups, ICMP_OF_FAMILY, MemberKey, PREFIX4, PREFIX6, Rule,
};

use crate::base::audit::count;
use crate::base::fields::Evaluation;
use crate::base::maps::RULES;
use crate::base::walk::Walk;
use crate::base::{address, entry};
use crate::parse::transport::is_icmp;

/// `Evaluation::verdict`: nothing yet.
const OPEN: u32 = 0;
const ALLOWED: u32 = 1;
const DENIED: u32 = 2;
/// A rule is missing: its set is being taken away, another one has its place.
const LOST: u32 = 3;
/// The port of a fragment that overtook its first one.
pub const UNKNOWN_PORT: u32 = u32::MAX;
/// No policy has this number.
const NO_POLICY: u32 = u32::MAX;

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
        LOST => Opinion::Unknown,
        _ => Opinion::Denied,
    }
}

/// A global function, which the verifier looks at once, whoever calls it and whatever he knows: followed from each call,
/// rules were half of what it took to load the slow paths. Answers `ALLOWED`, `DENIED` or `LOST`.
///
/// # Safety
/// `walk` is null or one that nobody else uses meanwhile.
#[inline(never)]
#[unsafe(no_mangle)]
unsafe extern "C" fn ask_rules(walk: *mut Walk, port: u32, asked: u32) -> u32 {
    // SAFETY: see above.
    let Some(walk) = (unsafe { walk.as_mut() }) else {
        return DENIED;
    };
    let reply = asked & REPLY != 0;
    walk.evaluation.matches.rules = [0; 2];
    let Some(domain) = entry::domain(walk.owner.domain) else {
        return DENIED;
    };
    walk.evaluation.matches.sets = [domain.egress, domain.ingress];
    walk.evaluation.v4 = walk.ip.v4();
    walk.evaluation.protocol = walk.tuple.protocol;
    walk.evaluation.port = port;
    walk.evaluation.length = walk.ip.end.saturating_sub(walk.ip.start);
    let mut opinion = Opinion::Allowed;
    if asked & INITIATOR != 0 {
        opinion = egress(walk, domain, reply);
        note_match(&mut walk.evaluation, 0);
    }
    if opinion == Opinion::Allowed && asked & RESPONDER != 0 {
        opinion = ingress(walk, domain, reply);
        note_match(&mut walk.evaluation, 1);
    }
    // A domain refers to another set before the rules of its former one go, and with them what was read as such.
    match entry::domain(walk.owner.domain) {
        Some(domain) if [domain.egress, domain.ingress] == walk.evaluation.matches.sets => match opinion {
            Opinion::Allowed => ALLOWED,
            Opinion::Denied => DENIED,
            Opinion::Unknown => LOST,
        },
        _ => LOST,
    }
}

#[inline(always)]
fn note_match(evaluation: &mut Evaluation, direction: usize) {
    evaluation.matches.rules[direction] = match evaluation.verdict {
        OPEN => MATCH_DEFAULT,
        LOST => 0,
        _ => MATCH_FIRST + evaluation.index,
    };
}

/// Whether the initiator may open it.
#[inline(always)]
fn egress(walk: &mut Walk, domain: &Domain, reply: bool) -> Opinion {
    walk.evaluation.set = domain.egress;
    walk.evaluation.address = walk.tuple.destination;
    ends(walk, reply);
    evaluate(walk, domain, domain.egress_rules)
}

/// Whether the responder may receive it.
#[inline(always)]
fn ingress(walk: &mut Walk, domain: &Domain, reply: bool) -> Opinion {
    walk.evaluation.set = domain.ingress;
    walk.evaluation.address = walk.tuple.source;
    ends(walk, !reply);
    evaluate(walk, domain, domain.ingress_rules)
}

/// The local end is the packet's destination, or its source.
#[inline(always)]
fn ends(walk: &mut Walk, destination: bool) {
    let (source, other) = (walk.source_groups, walk.destination_groups);
    walk.evaluation.local = if destination { other } else { source };
    walk.evaluation.far = if destination { source } else { other };
}

#[inline(always)]
fn evaluate(walk: &mut Walk, domain: &Domain, rules: u32) -> Opinion {
    walk.evaluation.policy = NO_POLICY;
    walk.evaluation.version = 0;
    walk.evaluation.allowed = 0;
    walk.evaluation.verdict = OPEN;
    if rules != 0 {
        // On the stack, where the helper wants it.
        let mut context: *mut Walk = walk;
        let callback = ask_rule as unsafe extern "C" fn(u32, *mut *mut Walk) -> i64;
        // SAFETY: the callback is a function of the type that the helper calls, with the context that it is given.
        unsafe { bpf_loop(rules, callback as *mut c_void, (&raw mut context).cast(), 0) };
    }
    match walk.evaluation.verdict {
        ALLOWED => Opinion::Allowed,
        OPEN if domain.flags & DOMAIN_ALLOW != 0 => Opinion::Allowed,
        LOST => Opinion::Unknown,
        _ => Opinion::Denied,
    }
}

/// Asks one rule; 1 ends the walk.
unsafe extern "C" fn ask_rule(index: u32, context: *mut *mut Walk) -> i64 {
    // SAFETY: `evaluate` gives this context.
    let evaluation = unsafe { &mut (**context).evaluation };
    let key = MemberKey {
        set: evaluation.set,
        index,
    };
    // SAFETY: sets are never changed; while one is taken away, its rules may be other sets' (`ask_once`).
    let Some(rule) = (unsafe { RULES.get(key) }) else {
        evaluation.verdict = LOST;
        return 1;
    };
    if rule.policy != evaluation.policy {
        evaluation.policy = rule.policy;
        evaluation.version = 0;
        evaluation.allowed = 0;
    }
    let version = u32::from(rule.version) + 1;
    if evaluation.version == version || !matches(evaluation, rule) {
        return 0;
    }
    if rule.action == ACTION_AUDIT {
        count(key, evaluation.length);
        return 0;
    }
    evaluation.index = index;
    if rule.action != ACTION_ALLOW {
        evaluation.verdict = DENIED;
        return 1;
    }
    evaluation.version = version;
    evaluation.allowed += 1;
    if evaluation.allowed < u32::from(rule.versions) {
        return 0;
    }
    evaluation.verdict = ALLOWED;
    1
}

#[inline(always)]
fn matches(evaluation: &Evaluation, rule: &Rule) -> bool {
    let subject = rule.subject == ANY || has(&evaluation.local, rule.subject);
    let protocol = match rule.protocol {
        ANY => true,
        ICMP_OF_FAMILY => is_icmp(evaluation.protocol, evaluation.v4),
        number => u32::from(number) == evaluation.protocol,
    };
    let port = match evaluation.port {
        // The first fragment gets the exact decision. This one is dropped only if no port could be allowed.
        UNKNOWN_PORT => {
            rule.action == ACTION_ALLOW
                || rule.action != ACTION_AUDIT && rule.port_low <= 1 && rule.port_high == u16::MAX
        }
        port => u32::from(rule.port_low) <= port && port <= u32::from(rule.port_high),
    };
    subject && protocol && port && peer(evaluation, rule)
}

#[inline(always)]
fn peer(evaluation: &Evaluation, rule: &Rule) -> bool {
    match rule.peer {
        ANY => true,
        PREFIX4 => evaluation.v4 && within(evaluation, rule),
        PREFIX6 => !evaluation.v4 && within(evaluation, rule),
        group => has(&evaluation.far, group),
    }
}

/// Whether the group is among the groups; a number that is no group is not.
#[inline(always)]
fn has(groups: &Groups, group: u16) -> bool {
    let word = groups[usize::from(group >> 6 & 3)];
    group < 256 && word >> (group & 63) & 1 != 0
}

/// Whether the far address is in the rule's prefix.
#[inline(always)]
fn within(evaluation: &Evaluation, rule: &Rule) -> bool {
    let (a, b) = (address::words(&evaluation.address), address::words(&rule.address));
    let mut different = 0;
    let mut left = rule.prefix_length;
    for (a, b) in a.into_iter().zip(b) {
        let bits = left.min(32);
        let mask = (0xffff_ffff_u64 << (32 - bits)) as u32;
        different |= u32::from_be(a ^ b) & mask;
        left -= bits;
    }
    different == 0
}
