//! The conntrack stages of the pipeline: lookup, policy and commit. They pass their results in `Walk::tracked`, so other
//! stages and tail calls may come between them.

use datapath_common::connection::{ACK, RST, SYN, State, TFTP_PORT};
use datapath_common::nat::TRANSLATION_REPLY;
use datapath_common::{CROWD, Connection, FLOW_REPLY, Reason, UNKNOWN_PORT};

use super::connection::{Share, find, forget, keep, name, refresh, reverse, turn};
use super::policy::{self, Ends, Opinion};
use super::{events, expectation, flow, history, quota};
use crate::base::entry;
use crate::base::fields::NO_STATE;
use crate::base::headers::protocol;
use crate::base::maps::CONNECTIONS;
use crate::base::walk::{ANSWER_REJECT, IP_EARLY, IP_LATER, Walk};
use crate::parse::icmp::{self, Kind};
use crate::parse::transport::is_icmp;

/// What a rule sees of an ICMP connection that is open already: an echo request, as type << 8 | code.
const ECHO4: u32 = (icmp::ECHO_REQUEST as u32) << 8;
const ECHO6: u32 = (icmp::ECHO_REQUEST6 as u32) << 8;

/// All three stages at once, for packets to and from user space. `tunnel`: the source is on another host; `here`: the
/// destination is on this one.
#[inline(always)]
pub fn permit(walk: &mut Walk, tunnel: bool, here: bool) -> Result<(), Reason> {
    lookup(walk);
    authorize(walk, tunnel, here)?;
    commit(walk, tunnel, here);
    Ok(())
}

/// Finds the packet's connection and leaves `walk.tuple` as the initiator sends it. An echo's type gives its direction:
/// otherwise the target of a ping could ping back against the policy.
#[inline(never)]
pub fn lookup(walk: &mut Walk) {
    name(walk);
    walk.tracked.state = NO_STATE;
    walk.tracked.endpoint = 0;
    walk.tracked.reply = false;
    walk.tracked.reopens = false;
    walk.tracked.tftp = false;
    if core::mem::take(&mut walk.nat.tracked) && record(walk) {
        walk.tracked.reply = walk.nat.entry.flags & TRANSLATION_REPLY != 0;
        if walk.tracked.reply {
            reverse(&mut walk.tuple);
        }
        return;
    }
    let kind = icmp::kind(&walk.ip);
    if kind == Kind::Message || kind != Kind::EchoReply && found(walk) || kind == Kind::EchoRequest {
        return;
    }
    reverse(&mut walk.tuple);
    if found(walk) {
        let syn = walk.tuple.ip_protocol() == protocol::TCP.into() && walk.ip.tcp & (SYN | ACK) == SYN;
        if !(syn && (walk.tracked.state == State::Closed as u32 || walk.tracked.state == State::Reset as u32)) {
            walk.tracked.reply = true;
            return;
        }
        walk.tracked.state = NO_STATE;
        walk.tracked.endpoint = 0;
        walk.tracked.reopens = true;
    }
    reverse(&mut walk.tuple);
}

/// Finds the connection of a TCP or UDP packet only if its responder sent it.
#[inline(always)]
pub fn lookup_reply(walk: &mut Walk) -> bool {
    name(walk);
    reverse(&mut walk.tuple);
    (walk.tracked.reply, walk.tracked.reopens, walk.tracked.tftp) = (true, false, false);
    found(walk)
}

/// Records the live entry for `walk.tuple`, if there is one.
#[inline(always)]
fn found(walk: &mut Walk) -> bool {
    find(&walk.tuple, walk.now).is_some() && record(walk)
}

/// Records the entry that was copied last.
#[inline(always)]
fn record(walk: &mut Walk) -> bool {
    // Only ICMP errors may use the entry that a rejected datagram has left.
    let is_rejected =
        |it: &Connection| it.state == State::Closed as u32 && walk.tuple.ip_protocol() != protocol::TCP.into();
    let Some(entry) = entry::said().filter(|it| !is_rejected(it)) else {
        return false;
    };
    walk.tracked.state = entry.state;
    walk.tracked.endpoint = entry.endpoint;
    walk.tracked.seen = entry.seen;
    true
}

/// Evaluates the policy for the connection that [`lookup`] found, or for the one that the packet opens.
#[inline(always)]
pub fn authorize(walk: &mut Walk, tunnel: bool, here: bool) -> Result<(), Reason> {
    if walk.tracked.reopens {
        // The new connection must not inherit the closed one's verdict.
        reverse(&mut walk.tuple);
        forget(&walk.tuple);
        reverse(&mut walk.tuple);
        flow::forget_both(walk);
    }
    let open = walk.tracked.state != NO_STATE;
    if !open && is_reply(walk) && !expectation::matches(walk) {
        return Err(Reason::Unrelated);
    }
    let mut opinion = evaluate(walk, tunnel, here);
    // Looking for a request only after a denial keeps ordinary connections cheap.
    let is_denied = matches!(opinion, Opinion::Denied | Opinion::Rejected);
    if (is_denied || walk.records) && !open && !walk.tracked.reply && expectation::matches(walk) {
        opinion = evaluate(walk, tunnel, here);
        // The history must not take a reply for a request to the client's port, but it must change no verdict either.
        let may_be_expected = is_denied || (opinion == Opinion::Allowed && history::is_likely_reply(walk));
        if !may_be_expected {
            reverse(&mut walk.tuple);
            (walk.tracked.reply, walk.tracked.tftp) = (false, false);
            opinion = evaluate(walk, tunnel, here);
        }
    }
    match opinion {
        Opinion::Allowed if !open && quota::is_exhausted(walk) => Err(Reason::ConnectionQuota),
        Opinion::Allowed => Ok(()),
        // The daemon answers a remote sender with a RST from the local endpoint.
        Opinion::Rejected if open && !tunnel && walk.ip.tcp & RST != 0 => Ok(()),
        Opinion::Denied | Opinion::Rejected => {
            if open {
                // If a denied connection expired, a packet in the other direction could open a new one, and the denied
                // packets would pass as its replies.
                refresh(walk);
            }
            if opinion == Opinion::Rejected && walk.ip.tcp & RST == 0 && !walk.ip.is(IP_LATER) {
                walk.answer = ANSWER_REJECT;
            }
            Err(Reason::Policy)
        }
        Opinion::Limited => Err(Reason::RateLimit),
        Opinion::Unknown => Err(Reason::Policy),
    }
}

/// Whether the packet cannot be a connection's first: an echo reply, a RST, or a TFTP server's packet through NAT.
#[inline(always)]
fn is_reply(walk: &Walk) -> bool {
    icmp::kind(&walk.ip) == Kind::EchoReply
        || walk.ip.tcp & RST != 0
        || walk.nat.stateful
            && walk.nat.entry.flags & TRANSLATION_REPLY != 0
            && walk.key.protocol == protocol::UDP.into()
}

#[inline(always)]
fn evaluate(walk: &mut Walk, tunnel: bool, here: bool) -> Opinion {
    let reply = walk.tracked.reply;
    let port = rule_port(walk, reply || walk.tracked.state != NO_STATE);
    policy::ask(walk, port, reply, ends(reply, tunnel, here))
}

/// Passes a fragment that overtook its first one if its ends may have any connection of its protocol.
#[inline(always)]
pub fn authorize_early(walk: &mut Walk, tunnel: bool, here: bool) -> Result<(), Reason> {
    name(walk);
    for reply in [false, true] {
        if policy::ask(walk, UNKNOWN_PORT, reply, ends(reply, tunnel, here)) == Opinion::Allowed {
            return Ok(());
        }
        reverse(&mut walk.tuple);
    }
    Err(Reason::FragmentState)
}

/// Whether a migrated workload continues a TCP connection whose entry was lost. That creates no entry: the workload may be
/// the server, and the client's packets would then pass its ingress rules as replies. A packet that has just created a
/// translation is exempt, because the translation is only valid while its connection exists.
#[inline(always)]
fn resumes(walk: &Walk) -> bool {
    walk.moved
        && !walk.nat.stateful
        && walk.tracked.state == NO_STATE
        && walk.tuple.ip_protocol() == protocol::TCP.into()
        && (walk.ip.is(IP_LATER) || walk.ip.tcp & (SYN | ACK) != SYN)
}

/// Creates the connection or advances its state, and decides whether the flow may be cached.
#[inline(never)]
pub fn commit(walk: &mut Walk, tunnel: bool, here: bool) {
    let kind = icmp::kind(&walk.ip);
    if kind == Kind::Message || walk.ip.is(IP_EARLY) || resumes(walk) {
        walk.cache = false;
        return;
    }
    let (state, reply) = (State::from_number(walk.tracked.state), walk.tracked.reply);
    if reply {
        walk.flow.flags |= FLOW_REPLY;
    }
    // A segment from outside may belong to a newer connection, so the workload's answer decides (`stale::is_denied`).
    if state == Some(State::Reset) && walk.nat.inbound && !walk.is_syn() {
        walk.cache = false;
        return;
    }
    let next = match state {
        // A non-first fragment has no TCP flags.
        Some(state) => state.step(if walk.ip.is(IP_LATER) { 0 } else { walk.ip.tcp }, reply),
        None if walk.tracked.tftp => State::Tftp,
        None => State::first(walk.tuple.ip_protocol()),
    };
    events::transition(next);
    walk.cache &= next.settled(reply);
    // Otherwise one ping could take a cache entry for each ICMP code.
    walk.cache &= kind == Kind::Other || walk.ip.icmp & 0xff == 0;
    let anew = match state {
        Some(state) => state != next,
        // The reply to a SYN overwrites any stale cache entry itself.
        None => !walk.turns(),
    };
    if anew && matches!(next, State::Opening | State::Reset) {
        flow::forget_both(walk);
    }
    let share = Share {
        // An established connection is in an LRU map if `CONNECTIONS` had no room.
        stays: state.is_some_and(State::permanent)
            && walk.tracked.endpoint != CROWD
            && (walk.tracked.endpoint != 0 || CONNECTIONS.get_ptr(&walk.tuple).is_some()),
        crowded: walk.tracked.endpoint == CROWD,
        counts_for: walk.tracked.endpoint,
        opener: quota::opener(walk, tunnel, reply, here),
    };
    if state.is_none() || share.stays != next.permanent() {
        return keep(walk, state.is_none(), next, &share);
    }
    walk.cache &= share.stays || !share.crowded;
    if state != Some(next) {
        turn(walk, next, &share);
    } else if walk.tracked.seen != walk.now {
        refresh(walk);
    }
}

/// Which ends of the connection are here.
#[inline(always)]
fn ends(reply: bool, tunnel: bool, here: bool) -> Ends {
    let (source, destination) = (!tunnel, here);
    if reply {
        Ends {
            initiator: destination,
            responder: source,
        }
    } else {
        Ends {
            initiator: source,
            responder: destination,
        }
    }
}

/// The destination port of the initiator's packets; for ICMP, type << 8 | code.
#[inline(always)]
fn rule_port(walk: &Walk, open: bool) -> u32 {
    match (is_icmp(walk.tuple.ip_protocol(), walk.ip.v4()), open) {
        (false, _) if walk.tracked.tftp || walk.tracked.state == State::Tftp as u32 => TFTP_PORT,
        (false, _) => walk.tuple.ports & 0xffff,
        (true, false) => walk.ip.icmp,
        (true, true) if walk.ip.v4() => ECHO4,
        (true, true) => ECHO6,
    }
}
