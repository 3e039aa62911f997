//! The stage before routing: looks up a packet's translation and translates its destination.

use datapath_common::Reason;
use datapath_common::connection::State;
use datapath_common::nat::{
    Service, TRANSLATION_DEAD, TRANSLATION_FLOATING, TRANSLATION_RELAYED, TRANSLATION_REPLY, TRANSLATION_SERVICE,
    TRANSLATION_SNAT,
};

use super::entries::{self, Found};
use super::{balance, inbound, ports, reuse, stale};
use crate::base::entry;
use crate::base::headers::{Ethernet, protocol};
use crate::base::nat::reverse_into;
use crate::base::owner::{self, mac_words, same};
use crate::base::packet::Packet;
use crate::base::walk::{IP_EARLY, IP_LATER, Walk};
use crate::base::words::copy;
use crate::conntrack::connection;
use crate::parse::icmp::{self, Kind};
use crate::parse::transport::is_icmp;
use crate::stage::{answer, host_port, related};

/// Translates a packet from a workload, local or remote.
#[inline(never)]
pub fn internal(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    lookup(packet, walk)?;
    // A RST passes if it can, so that it ends the connection at the other end too.
    if stale::is_dead(walk) && !walk.tunnelled() && stale::is_midstream(walk) {
        return Err(stale::end(walk));
    }
    if !walk.nat.stateful && walk.tunnelled() && walk.is_syn() {
        // A client that migrated away may have left a dead entry here, which would reset the replies.
        reverse_into(&mut walk.nat.key, &walk.nat.subject);
        entries::remove(&walk.nat.key);
    }
    if !walk.nat.stateful && !walk.tunnelled() && may_open(walk) {
        let to = Ethernet::with(walk.flow.frame, 0).destination;
        let flags = if host_port::is_forwarded(walk) {
            TRANSLATION_RELAYED
        } else {
            0
        };
        match balance::service(walk) {
            Some(service) if !walk.relayed && same(mac_words(&service.router_mac), to) => open_service(walk, service)?,
            _ if flags != 0 && host_port::has_way_through_domain(walk) => ports::change_source(walk, flags)?,
            _ if flags != 0 || clashes(walk) => ports::keep_source(walk, flags)?,
            _ => {}
        }
    }
    apply(walk);
    Ok(())
}

#[inline(always)]
fn open_service(walk: &mut Walk, service: &Service) -> Result<(), Reason> {
    balance::admit(walk, service)?;
    if let Err(reason) = balance::choose(walk, service) {
        if stale::is_midstream(walk) {
            return Err(stale::end(walk));
        }
        copy(&mut walk.gateway, &walk.key.destination);
        answer::refuse(walk);
        return Err(reason);
    }
    if balance::set_target_port(walk, service) {
        return ports::avoid_ephemeral(walk, TRANSLATION_SERVICE);
    }
    hairpin(walk);
    ports::keep_source(walk, TRANSLATION_SERVICE)
}

/// Translates the source of a client that is its own backend. It would answer its own address without sending the reply.
#[inline(always)]
pub fn hairpin(walk: &mut Walk) {
    if owner::has(
        walk.source_vni,
        &walk.nat.leaves.destination,
        walk.ip.v4(),
        walk.source_mac,
    ) {
        copy(&mut walk.nat.leaves.source, &walk.nat.subject.destination);
    }
}

/// Fills in `Nat::subject`, and `Nat::leaves` from the connection's translation if it has one.
#[inline(never)]
pub fn lookup(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    walk.nat.looked_up = true;
    if icmp::kind(&walk.ip) == Kind::Error {
        related::parse(packet, walk)?;
        reverse_into(&mut walk.nat.subject, &walk.tuple);
    } else {
        connection::name(walk);
        copy(&mut walk.nat.subject, &walk.tuple);
    }
    start(walk);
    if walk.ip.is(IP_EARLY) {
        return Ok(());
    }
    let mut found = entries::find(walk);
    let known = found != Found::Missing;
    if !known && walk.key.protocol == protocol::UDP.into() {
        found = entries::derive_tftp(walk);
    }
    match found {
        Found::Missing => {}
        Found::Stale => entries::remove(&walk.nat.key),
        Found::Closed if walk.is_syn() => entries::remove(&walk.nat.key),
        Found::Open if walk.is_syn() && syn_replaces(walk) => entries::remove(&walk.nat.key),
        Found::Open if walk.nat.inbound && inbound::has_other_backend(walk) => entries::retire(walk),
        // The connection of a packet from outside is unknown here from now on.
        Found::Closed | Found::Open if walk.nat.inbound && walk.nat.entry.flags & TRANSLATION_DEAD != 0 => {}
        Found::Closed | Found::Open if applies(walk) => adopt(walk, known),
        Found::Closed | Found::Open => {}
    }
    Ok(())
}

/// Initializes the translation state from `Nat::subject`.
#[inline(always)]
pub fn start(walk: &mut Walk) {
    let nat = &mut walk.nat;
    copy(&mut nat.arrived, &walk.key);
    copy(&mut nat.leaves, &nat.subject);
    copy(&mut nat.key, &nat.subject);
    (nat.real_ports, nat.table_key.domain, nat.looked_up) = (nat.subject.ports, nat.subject.domain, true);
}

/// Uses the translation that was found. `tracked`: its connection was found with it.
#[inline(always)]
pub fn adopt(walk: &mut Walk, tracked: bool) {
    let nat = &mut walk.nat;
    reverse_into(&mut nat.leaves, &nat.entry.opposite);
    (nat.real_ports, nat.stateful, nat.translated, nat.tracked) = (nat.entry.real_ports, true, true, tracked);
}

/// Whether a SYN replaces the open translation that was found. A half-closed connection must not pass its backend on.
#[inline(always)]
fn syn_replaces(walk: &Walk) -> bool {
    let flags = walk.nat.entry.flags;
    flags & TRANSLATION_DEAD != 0
        || flags & (TRANSLATION_SERVICE | TRANSLATION_REPLY) == TRANSLATION_SERVICE
            && entry::said().is_some_and(|it| {
                it.state == State::ClosingByInitiator as u32 || it.state == State::ClosingByResponder as u32
            })
}

/// Whether the entry is for this packet's direction.
#[inline(always)]
fn applies(walk: &Walk) -> bool {
    let reply = walk.nat.entry.flags & TRANSLATION_REPLY != 0;
    match icmp::kind(&walk.ip) {
        Kind::Message => false,
        Kind::EchoRequest => !reply,
        Kind::EchoReply => reply,
        // Opposite echoes with one identifier share their tuples. An error about a request travels like its reply.
        Kind::Error if is_icmp(walk.nat.subject.ip_protocol(), walk.ip.v4()) && reply != walk.nat.quotes_request => {
            false
        }
        // A client that migrated away has left its entries here.
        Kind::Other | Kind::Error => reply || walk.nat.inbound || !walk.tunnelled(),
    }
}

/// Whether the packet may create a translation.
#[inline(always)]
pub fn may_open(walk: &Walk) -> bool {
    !walk.ip.is(IP_LATER) && matches!(icmp::kind(&walk.ip), Kind::Other | Kind::EchoRequest)
}

/// Whether replies to a packet without state would match another connection's entry, or its server may still know the tuple.
#[inline(never)]
pub fn clashes(walk: &mut Walk) -> bool {
    reverse_into(&mut walk.nat.key, &walk.nat.leaves);
    match entries::find(walk) {
        Found::Missing => false,
        // The endpoint's own UDP flow to this peer moves to its floating IP.
        Found::Open
            if walk.nat.floating
                && walk.key.protocol == protocol::UDP.into()
                && walk.nat.entry.flags & (TRANSLATION_SNAT | TRANSLATION_FLOATING) != 0 =>
        {
            entries::retire(walk);
            false
        }
        // Echo replies do not use the entry of an opposite echo's requests.
        Found::Open => icmp::kind(&walk.ip) != Kind::EchoRequest || walk.nat.entry.flags & TRANSLATION_REPLY != 0,
        found if reuse::lingers_at_backend(walk, found) => true,
        Found::Stale | Found::Closed => {
            entries::remove(&walk.nat.key);
            false
        }
    }
}

/// Makes `Walk::key` the real tuple.
#[inline(always)]
pub fn apply(walk: &mut Walk) {
    if walk.nat.translated {
        copy(&mut walk.key.destination, &walk.nat.leaves.destination);
        walk.key.ports = flow_ports(walk, walk.nat.real_ports);
    }
}

/// Converts a connection's ports to the form of `FlowKey::ports`.
#[inline(always)]
pub fn flow_ports(walk: &Walk, ports: u32) -> u32 {
    match is_icmp(walk.key.protocol, walk.ip.v4()) {
        false => ports,
        true if icmp::kind(&walk.ip) == Kind::Error => walk.key.ports,
        true => walk.key.ports & !0xffff | ports & 0xffff,
    }
}
