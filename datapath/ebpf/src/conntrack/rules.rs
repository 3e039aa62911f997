//! Finds the first matching rule of a set without reading the rules of other endpoints, peers or ports.
//!
//! A *pass* visits the list of every pair of a subject that matches the local end and a peer that matches the far end,
//! and keeps the matching rule with the lowest index. One pass usually decides. It is repeated to count the audit rules
//! before that rule, and continued after that rule if further versions of its policy must agree.
//!
//! The nested loops are one state machine, because eBPF limits the call depth.

use core::ffi::c_void;

use aya_ebpf::helpers::generated::{bpf_loop, bpf_map_lookup_elem};
use aya_ebpf::maps::lpm_trie::Key;
use datapath_common::dns::{DnsKey, KEY_BITS};
use datapath_common::{
    ACTION_ALLOW, ACTION_AUDIT, ACTION_REJECT, ANY, BY_DNS_NAME, GROUPS_END, GroupList, GroupsKey, ICMP_OF_FAMILY,
    IN_ADDRESS_SET, IndexedRule, LIMIT_POLICY, MemberKey, POLICY_STEPS, PREFIX4, PREFIX6, PrefixPeer, RATE_POLICY,
    RULE_LAST, RULE_PORT_LISTS, RouteKey, Rule, SERVICE_ANY, SIDE_PEER, SIDE_SUBJECT, UNKNOWN_PORT, prefix_family,
    service,
};

use super::limit;
use crate::base::address;
use crate::base::audit::count;
use crate::base::fields::{Evaluation, GroupCursor};
use crate::base::maps::{DNS_GRANTS, GROUPS, RULE_PREFIXES, RULES};
use crate::base::walk::Walk;
use crate::base::words::copy_long;
use crate::parse::transport::is_icmp;

/// `Evaluation::verdict`: no rule decides.
pub const OPEN: u32 = 0;
pub const ALLOWED: u32 = 1;
pub const DENIED: u32 = 2;
/// Entries were removed during the search.
pub const LOST: u32 = 3;
pub const REJECTED: u32 = 4;
/// The search took more than the domain's share of CPU time.
pub const LIMITED: u32 = 5;

/// No rule has this index, and no policy this number.
const NONE: u32 = u32::MAX;
const STEPS_MAX: u32 = POLICY_STEPS * RATE_POLICY.burst as u32;
const CHUNK: u32 = (size_of::<GroupList>() / size_of::<u16>()) as u32;

/// Sets `Evaluation::verdict` and `Evaluation::index`.
#[inline(always)]
pub fn search(walk: &mut Walk) {
    let evaluation = &mut walk.evaluation;
    (evaluation.policy, evaluation.verdict, evaluation.by_name) = (NONE, LIMITED, false);
    start_pass(evaluation, 0);
    // Passing the context tells the compiler that the search changes it.
    let mut context: *mut Walk = walk;
    let callback = callback as unsafe extern "C" fn(u32, *mut *mut Walk) -> i64;
    // SAFETY: the callback has the helper's signature, and the context outlives the call.
    unsafe { bpf_loop(STEPS_MAX, callback as *mut c_void, (&raw mut context).cast(), 0) };
}

/// Returns 1 to end the search.
extern "C" fn callback(number: u32, _: *mut *mut Walk) -> i64 {
    let done = search_step(number);
    // SAFETY: a local variable. The read hides the result's range, which the verifier must derive from a comparison.
    i64::from(unsafe { core::ptr::read_volatile(&raw const done) } != 0)
}

/// A global function, so that the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn search_step(number: u32) -> u32 {
    let Some(walk) = Walk::resume() else { return 1 };
    if number % POLICY_STEPS == POLICY_STEPS - 1 && !limit::take(walk.owner.domain, LIMIT_POLICY, walk.nanoseconds) {
        return 1;
    }
    let evaluation = &mut walk.evaluation;
    if !evaluation.in_list
        && let Some(verdict) = next_list(evaluation)
    {
        evaluation.verdict = verdict;
        return 1;
    }
    if evaluation.in_list {
        read_rule(evaluation, walk.now);
        // Audit rules count each connection, and DNS answers come and go without invalidating a cache.
        walk.any_client_port &= !(evaluation.audited | evaluation.by_name);
    }
    0
}

#[inline(always)]
fn start_pass(evaluation: &mut Evaluation, from: u32) {
    (evaluation.from, evaluation.index) = (from, NONE);
    (evaluation.audited, evaluation.counting, evaluation.in_list) = (false, false, false);
    (
        evaluation.subjects.position,
        evaluation.peers.position,
        evaluation.prefix_length,
    ) = (0, 0, 0);
}

/// Moves on to the next prefix, peer or subject. Returns the verdict if the search is over.
#[inline(always)]
fn next_list(evaluation: &mut Evaluation) -> Option<u32> {
    let set = evaluation.key.set;
    if evaluation.prefix_length != 0 {
        next_prefix(evaluation);
        return None;
    }
    if evaluation.peers.position == 0 {
        match next_group(&mut evaluation.subjects, set, SIDE_SUBJECT) {
            None => return Some(LOST),
            Some(GROUPS_END) => return end_pass(evaluation),
            Some(subject) => evaluation.key.subject = subject.into(),
        }
    }
    match next_group(&mut evaluation.peers, set, SIDE_PEER) {
        None => return Some(LOST),
        Some(GROUPS_END) => evaluation.peers.position = 0,
        Some(family @ (PREFIX4 | PREFIX6)) if (family == PREFIX4) != evaluation.v4 => {}
        Some(PREFIX4 | PREFIX6) => evaluation.prefix_length = 8 * size_of::<RouteKey>() as u32,
        Some(peer) => open_list(evaluation, peer.into()),
    }
    None
}

#[inline(always)]
fn next_group(cursor: &mut GroupCursor, set: u32, side: u16) -> Option<u16> {
    let position = cursor.position;
    if position.is_multiple_of(CHUNK) {
        let key = GroupsKey {
            set,
            side,
            chunk: (position / CHUNK) as u16,
            identity: cursor.identity,
        };
        // SAFETY: any bytes are a valid list. `end_pass` notices if the element was removed and reused.
        copy_long(&mut cursor.chunk, unsafe { GROUPS.current()?.get(key) }?);
    }
    cursor.position = position + 1;
    Some(cursor.chunk[(position % CHUNK) as usize])
}

#[inline(always)]
fn longest_prefix(evaluation: &Evaluation, subject: u32, length: u32) -> Option<&'static PrefixPeer> {
    let key = RouteKey {
        router: evaluation.key.set.to_be_bytes(),
        family: prefix_family(subject, evaluation.v4),
        address: address::address(address::aligned(&evaluation.address)),
    };
    RULE_PREFIXES.get(Key::new(length, key))
}

#[inline(always)]
fn next_prefix(evaluation: &mut Evaluation) {
    let found = longest_prefix(evaluation, evaluation.key.subject, evaluation.prefix_length);
    evaluation.prefix_length = found.map_or(0, |it| it.length - 1);
    if let Some(found) = found {
        open_list(evaluation, found.peer);
    }
}

#[inline(always)]
fn open_list(evaluation: &mut Evaluation, peer: u32) {
    (evaluation.key.peer, evaluation.key.service, evaluation.key.position) = (peer, SERVICE_ANY, 0);
    evaluation.in_list = true;
}

#[inline(always)]
fn read_rule(evaluation: &mut Evaluation, now: u32) {
    // SAFETY: any bytes are a valid rule. `end_pass` notices if the element was removed and reused.
    let Some(entry) = (unsafe { RULES.get_ptr(&evaluation.key).map(|it| &*it) }) else {
        evaluation.in_list = false;
        return;
    };
    if (evaluation.from..evaluation.index).contains(&entry.index)
        && matches(evaluation, &entry.rule)
        && matches_list(evaluation, &entry.rule, now)
    {
        record_match(evaluation, entry);
    }
    if entry.flags & RULE_LAST == 0 && entry.index < evaluation.index {
        evaluation.key.position += 1;
    } else if entry.flags & RULE_PORT_LISTS != 0 {
        (evaluation.key.service, evaluation.key.position) = (service(evaluation.protocol, evaluation.port), 0);
    } else {
        evaluation.in_list = false;
    }
}

#[inline(always)]
fn record_match(evaluation: &mut Evaluation, IndexedRule { rule, index, .. }: &IndexedRule) {
    if rule.action != ACTION_AUDIT {
        let found = &mut evaluation.found;
        (found.policy, found.action) = (rule.policy, rule.action.into());
        (found.version, found.versions) = (rule.version.into(), rule.versions.into());
        evaluation.index = *index;
    } else if evaluation.counting {
        count(
            MemberKey {
                set: evaluation.key.set,
                index: *index,
            },
            evaluation.length,
        );
    } else {
        evaluation.audited = true;
    }
}

/// Returns the verdict, or starts another pass.
#[inline(always)]
fn end_pass(evaluation: &mut Evaluation) -> Option<u32> {
    // SAFETY: the packet context is this CPU's.
    unsafe { crate::base::barrier::order_loads(&raw mut evaluation.key.set) };
    // User space removes an identity's first chunk before its other chunks, and before rules that only it has used.
    let (set, subjects, peers) = (evaluation.key.set, &evaluation.subjects, &evaluation.peers);
    let exists = |side, identity| {
        GROUPS
            .get_ptr(GroupsKey {
                set,
                side,
                chunk: 0,
                identity,
            })
            .is_some()
    };
    if !exists(SIDE_SUBJECT, subjects.identity) || subjects.position > 1 && !exists(SIDE_PEER, peers.identity) {
        return Some(LOST);
    }
    if evaluation.audited && !evaluation.counting {
        (evaluation.counting, evaluation.subjects.position) = (true, 0);
        return None;
    }
    let found = &evaluation.found;
    match found.action as u16 {
        _ if evaluation.index == NONE => return Some(OPEN),
        ACTION_ALLOW => {}
        ACTION_REJECT => return Some(REJECTED),
        _ => return Some(DENIED),
    }
    evaluation.allowed = if found.policy == evaluation.policy {
        evaluation.allowed + 1
    } else {
        1
    };
    if evaluation.allowed >= found.versions {
        return Some(ALLOWED);
    }
    (evaluation.policy, evaluation.version) = (found.policy, found.version);
    start_pass(evaluation, evaluation.index + 1);
    None
}

#[inline(always)]
fn matches(evaluation: &Evaluation, rule: &Rule) -> bool {
    let has_allowed = rule.policy == evaluation.policy && u32::from(rule.version) == evaluation.version;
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
    !has_allowed && protocol && port
}

/// Whether the far end is in the rule's address set or among its DNS names, if it has either.
#[inline(always)]
fn matches_list(evaluation: &mut Evaluation, rule: &Rule, now: u32) -> bool {
    let [first, second, ..] = address::aligned(&rule.address);
    match rule.prefix_length {
        IN_ADDRESS_SET => longest_prefix(evaluation, first, 8 * size_of::<RouteKey>() as u32).is_some(),
        BY_DNS_NAME => {
            evaluation.by_name = true;
            let key = Key::new(
                KEY_BITS,
                DnsKey {
                    endpoint: evaluation.client,
                    address: address::address(address::aligned(&evaluation.address)),
                    id: [first, second],
                },
            );
            let map = (&raw const DNS_GRANTS).cast_mut().cast();
            // SAFETY: the key and the value have the map's types. `LpmTrie` has no method that returns a mutable value.
            let used = unsafe { bpf_map_lookup_elem(map, (&raw const key).cast()).cast::<u32>().as_mut() };
            used.map(|used| *used = now).is_some()
        }
        _ => true,
    }
}
