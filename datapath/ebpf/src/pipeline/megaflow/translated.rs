//! The megaflow cache for connections through a load balancer or a gateway.
//!
//! The translation is looked up, or the backend chosen, first. The key has the real destination, and the entry is the
//! decision of `forward`. A hit continues in `snat`, so ports and gateway nodes are still chosen for each connection.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::connection::State;
use datapath_common::nat::{
    TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_REPLY, TRANSLATION_SERVICE, TRANSLATION_SNAT,
};
use datapath_common::{LIMIT_SLOW, SEGMENT_NAT, SLOT_SNAT};

use super::{
    CLIENT_PORT_MIN, has_ports, has_related_translation, no_program, prepare_output, read, restore, skipped,
    to_pipeline,
};
use crate::base::fields::NO_STATE;
use crate::base::headers::{Ethernet, Ipv4, Ipv6, protocol};
use crate::base::maps::PORTS;
use crate::base::owner::{mac_words, same};
use crate::base::packet::Packet;
use crate::base::walk::Walk;
use crate::base::words::{copy, equal};
use crate::base::{address, entry, tail_call};
use crate::conntrack::{connection, limit, quota, tracking};
use crate::local::punt;
use crate::nat::entries::{self, Found};
use crate::nat::{balance, dnat, ports};
use crate::pipeline::forward;

/// Flags in the key's protocol. The server's port before its translation is above them.
const KEY_TRANSLATED: u32 = 1 << 8;
const KEY_REPLY: u32 = 1 << 9;
const KEY_OUTBOUND: u32 = 1 << 10;

const THROUGH_GATEWAY: u32 = TRANSLATION_INBOUND | TRANSLATION_SNAT | TRANSLATION_FLOATING;

/// Called by `megaflow` after a miss.
#[classifier]
pub fn megaflow_nat(ctx: TcContext) -> i32 {
    let packet = Packet::new(&ctx);
    let Some(walk) = Walk::resume() else {
        return no_program(&packet);
    };
    if translate(walk).is_none() || prepare_output(&packet, walk).is_none() || track(walk).is_none() {
        return to_pipeline(&ctx, walk);
    }
    walk.ip.upper = walk.ip.start
        + if walk.ip.v4() {
            size_of::<Ipv4>()
        } else {
            size_of::<Ipv6>()
        } as u32;
    tail_call::call(&ctx, SLOT_SNAT);
    no_program(&packet)
}

/// Whether a packet from outside, whose translation `steer` has found, can skip routing and policy.
#[inline(always)]
pub fn find_inbound(walk: &mut Walk) -> bool {
    copy(&mut walk.megaflow.frame, &walk.flow.frame);
    copy(&mut walk.megaflow.outer, &walk.flow.outer);
    // The closed entry of a rejected datagram is no connection.
    let is_open = walk.ip.tcp != 0
        || entry::said().is_some_and(|it| it.state != State::Closed as u32 && it.state != State::Tftp as u32);
    let is_hit = is_open && walk.nat.tracked && walk.cacheable() && !walk.is_syn() && find(walk);
    if is_hit {
        copy(&mut walk.gateway, &walk.key.destination);
        dnat::apply(walk);
    }
    is_hit
}

/// Whether the translation keeps the connection on its gateway, where a new one might go to a host port.
#[inline(always)]
pub fn is_pinned_to_gateway(walk: &Walk) -> bool {
    walk.nat.stateful && walk.nat.entry.flags & THROUGH_GATEWAY != 0
}

/// Writes the packet's key, and returns whether it is that of replies.
#[inline(always)]
pub fn set_key(walk: &mut Walk) -> Option<bool> {
    let nat = &walk.nat;
    let flags = if nat.stateful { nat.entry.flags } else { 0 };
    let reply = flags & TRANSLATION_REPLY != 0;
    let (arrived, real) = match reply {
        true => (nat.subject.ports.rotate_left(16), nat.real_ports.rotate_left(16)),
        false => (nat.subject.ports, nat.real_ports),
    };
    if flags & !(THROUGH_GATEWAY | TRANSLATION_SERVICE | TRANSLATION_REPLY) != 0
        || arrived >> 16 < CLIENT_PORT_MIN
        || !nat.looked_up
        || !has_ports(walk)
    {
        return None;
    }
    let key = &mut walk.megaflow.key;
    // In place of the client's port, this mostly separates the domains and frontends that lead to the same address.
    let origin = walk.owner.domain ^ u32::from_be(address::aligned(&nat.subject.destination)[3]);
    (key.ingress, key.ports) = (walk.key.ingress, origin << 16 | real & 0xffff);
    key.protocol = arrived << 16
        | KEY_TRANSLATED
        | if reply { KEY_REPLY } else { 0 }
        | if nat.outbound { KEY_OUTBOUND } else { 0 }
        | walk.key.protocol;
    copy(&mut key.source, &nat.subject.source);
    copy(&mut key.destination, &nat.leaves.destination);
    Some(reply)
}

/// Fills the packet context from a valid entry.
#[inline(always)]
fn find(walk: &mut Walk) -> bool {
    // This tells the compiler that the call reads and changes the context.
    core::hint::black_box(&raw mut *walk);
    find_translated() > 0
}

/// A global function, so that the verifier checks it only once.
#[inline(never)]
#[unsafe(no_mangle)]
extern "C" fn find_translated() -> u32 {
    let Some(walk) = Walk::resume() else { return 0 };
    if set_key(walk).is_none() || read(walk).is_none() {
        return 0;
    }
    let flow = &mut walk.megaflow.flow;
    let results = skipped(&mut flow.actions);
    let is_valid = (flow.domain, flow.zone) == (walk.owner.domain, walk.flow.zone)
        && equal(&results.arrived, &walk.nat.subject.destination)
        && (walk.nat.stateful || results.may_open);
    if is_valid {
        restore(walk);
    }
    is_valid.into()
}

/// Does the work of `dnat`. It writes no translation before an entry has vouched for the packet's source.
#[inline(always)]
fn translate(walk: &mut Walk) -> Option<()> {
    let vni = match walk.tunnelled() {
        true => walk.arrival.vni,
        // SAFETY: one word of the kernel's entry. If it has been recycled, the megaflow has another domain or zone.
        false => unsafe { (*PORTS.get_ptr(&walk.ifindex)?).vni },
    };
    let segment = entry::segment(vni).filter(|segment| segment.flags & SEGMENT_NAT != 0)?;
    if !walk.tunnelled() && punt::rule(walk, vni).is_some() {
        return None;
    }
    (walk.owner.domain, walk.flow.zone) = (segment.domain, segment.zone);
    connection::name(walk);
    copy(&mut walk.nat.subject, &walk.tuple);
    dnat::start(walk);
    let found = entries::find(walk);
    let is_reply = walk.nat.entry.flags & TRANSLATION_REPLY != 0;
    match found {
        Found::Open | Found::Closed if !walk.is_syn() && (is_reply || !walk.tunnelled()) => {
            dnat::adopt(walk, true);
            walk.nat.outbound = is_pinned_to_gateway(walk);
            find(walk).then_some(())?;
        }
        Found::Open => return None,
        _ if walk.tunnelled() || walk.ip.tcp != 0 && !walk.is_syn() => return None,
        _ => open(walk, found)?,
    }
    dnat::apply(walk);
    forward::speaker(walk, segment);
    Some(())
}

/// For a workload's SYN or datagram that has no usable translation.
#[inline(always)]
fn open(walk: &mut Walk, found: Found) -> Option<()> {
    let service = balance::service(walk);
    walk.nat.outbound = service.is_none();
    if let Some(service) = service {
        let is_routed = same(
            mac_words(&service.router_mac),
            Ethernet::with(walk.megaflow.frame, 0).destination,
        );
        // A choice with an affinity timeout writes to a map.
        (is_routed && service.affinity <= 1).then_some(())?;
        balance::admit(walk, service)
            .and_then(|()| balance::choose(walk, service))
            .ok()?;
        (!balance::set_target_port(walk, service)).then_some(())?;
        walk.nat.real_ports = walk.nat.leaves.ports;
    }
    let is_usual = find(walk)
        && !((walk.nat.outbound || walk.key.protocol == protocol::UDP.into()) && has_related_translation(walk))
        && limit::take_scaled(walk.owner.endpoint, LIMIT_SLOW, walk.nanoseconds);
    is_usual.then_some(())?;
    if found != Found::Missing {
        entries::remove(&walk.nat.subject);
    }
    if walk.flow.endpoint == walk.owner.endpoint {
        dnat::hairpin(walk);
    }
    match walk.nat.outbound {
        true => Some(()),
        false => ports::keep_source(walk, TRANSLATION_SERVICE).ok(),
    }
}

/// Looks up the connection. A packet without a translation of its own must be the client's.
#[inline(always)]
fn track(walk: &mut Walk) -> Option<()> {
    let is_known = walk.nat.tracked;
    tracking::lookup(walk);
    let is_refused = walk.tracked.state == State::Tftp as u32
        || !is_known && (walk.tracked.reply || walk.tracked.reopens)
        || walk.tracked.state == NO_STATE && (is_known || quota::is_exhausted(walk));
    (!is_refused).then_some(())
}
