//! The megaflow cache: decisions that hold for all connections from one client to one port of a server.
//!
//! A TCP or UDP packet that the flow cache cannot forward comes here first. On a hit it skips anti-spoofing, routing and
//! policy, and continues in `commit`, which tracks its connection as usual. The key is that of the flow cache without the
//! client's port, and an entry is sealed and invalidated in the same way. Everything unusual takes the whole pipeline.

pub(crate) mod transit;
pub(crate) mod translated;

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::connection::{ACK, RST, SYN, State, TFTP_PORT};
use datapath_common::gateway::TRANSIT_OUT;
use datapath_common::observe::Matches;
use datapath_common::vlan::is_provider;
use datapath_common::{
    Actions, Address, FLOW_ENCAPSULATE, FLOW_GENEVE, FLOW_MEGAFLOW, FLOW_REPLY, FLOW_ROUTED, FLOW_TUNNEL, LIMIT_SLOW,
    Reason, SEGMENT_NAT, SLOT_COMMIT, SLOT_EMIT, SLOT_MEGAFLOW, SLOT_MEGAFLOW_NAT, SLOT_PROVIDER, SLOT_SLOW_ENDPOINT,
    Segment,
};

use super::{chain, vtep};
use crate::base::fields::{Inner, Load, NO_STATE, Owner};
use crate::base::headers::{ETHERNET, MacPair, MacWords, mac_pair, protocol};
use crate::base::maps::{MEGAFLOWS, SETTINGS};
use crate::base::nat::reverse_into;
use crate::base::packet::Packet;
use crate::base::walk::{IP_V4, NO_ICMP, Walk, tick};
use crate::base::words::{clear, copy};
use crate::base::{entry, tail_call};
use crate::conntrack::{flow, limit, quota, seal, tracking};
use crate::local::punt;
use crate::nat::{balance, entries};
use crate::output::drop::action;
use crate::output::encap::Tunnel;
use crate::output::{device, encryption};
use crate::parse::quick::Quick;
use crate::parse::transport;

/// Lower ports have special meanings to the pipeline, such as DNS and DHCP.
const CLIENT_PORT_MIN: u32 = 1024;

/// The results of the skipped stages that `commit` needs. An entry keeps them in place of its `Flow::actions`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Skipped {
    matches: Matches,
    /// The destination before its translation.
    arrived: Address,
    source_vni: u32,
    quota: u32,
    source_mac: MacWords,
    has_nat: bool,
    /// It is false for a route that only an existing translation has chosen.
    may_open: bool,
}

#[inline(always)]
fn skipped(actions: &mut Actions) -> &mut Skipped {
    const { assert!(size_of::<Skipped>() <= size_of::<Actions>()) };
    // SAFETY: it fits, both consist of integers, and the packet context aligns `Actions` to eight bytes.
    unsafe { &mut *core::ptr::from_mut(actions).cast() }
}

/// The mask that removes the client's port from `FlowKey::ports`. The client is assumed to have the higher port, so one
/// lookup suffices.
#[inline(always)]
fn server_port_mask(walk: &Walk) -> Option<u32> {
    let (source, destination) = (walk.key.ports >> 16, walk.key.ports & 0xffff);
    (has_ports(walk) && source.max(destination) >= CLIENT_PORT_MIN && source.min(destination) != 0)
        .then_some(if source > destination { 0xffff } else { !0xffff })
}

/// Saves the decision of `forward`, before the later stages add what differs between connections.
#[inline(never)]
pub fn prepare(walk: &mut Walk, segment: &Segment) {
    // A rejecting rule lets a RST pass, and rules see a TFTP transfer under another port.
    let is_usual = walk.ip.tcp & RST == 0 && !walk.tracked.tftp && walk.tracked.state != State::Tftp as u32;
    let has_key = if walk.nat.translated || walk.nat.outbound {
        !walk.relayed && translated::set_key(walk) == Some(walk.tracked.reply)
    } else {
        set_key(walk) == Some(walk.tracked.reply)
    };
    walk.any_client_port = is_usual && has_key;
    let may_open = !translated::is_pinned_to_gateway(walk);
    let flow = &mut walk.megaflow.flow;
    copy(flow, &walk.flow);
    flow.flags |= FLOW_MEGAFLOW | if walk.tracked.reply { FLOW_REPLY } else { 0 };
    let results = skipped(&mut flow.actions);
    copy(&mut results.matches, &walk.evaluation.matches);
    copy(&mut results.arrived, &walk.nat.subject.destination);
    (results.source_vni, results.source_mac, results.quota) = (walk.source_vni, walk.source_mac, walk.quota);
    (results.has_nat, results.may_open) = (segment.flags & SEGMENT_NAT != 0, may_open);
}

/// Caches `Walk::megaflow`.
#[inline(never)]
pub fn remember(walk: &mut Walk) {
    let entry = &mut walk.megaflow;
    seal::close(&mut entry.flow, &entry.key, walk.ifindex);
    // If it fails, the next connection takes the whole pipeline too.
    let _ = MEGAFLOWS.insert(&entry.key, &entry.flow, 0);
}

/// Writes the key of an untranslated packet, and returns whether it is that of replies.
#[inline(always)]
fn set_key(walk: &mut Walk) -> Option<bool> {
    let mask = server_port_mask(walk)?;
    copy(&mut walk.megaflow.key, &walk.key);
    walk.megaflow.key.ports &= mask;
    Some(mask != 0xffff)
}

/// Continues in this stage. The caller has set `Walk::key` and `Walk::ifindex`, and for a tunnel `Walk::arrival` and
/// `Megaflow::outer`.
#[inline(always)]
pub fn enter(packet: &Packet, walk: &mut Walk, quick: &Quick, frame: &MacPair) {
    set_frame(walk, frame);
    walk.ip.flags = if quick.v4 { IP_V4 } else { 0 };
    (walk.ip.ecn, walk.ip.ttl, walk.ip.tcp) = (quick.ecn.into(), quick.ttl.into(), quick.flags);
    walk.pending.load.longest = quick.longest;
    tail_call::call(&TcContext::new(Packet::again(packet).skb()), SLOT_MEGAFLOW);
}

#[inline(always)]
pub fn set_frame(walk: &mut Walk, frame: &MacPair) {
    // SAFETY: same size, and the field is aligned to eight bytes.
    unsafe {
        (&raw mut walk.megaflow.frame)
            .cast::<MacPair>()
            .write([frame[0], frame[1], frame[2]])
    };
}

/// Called through [`enter`].
#[classifier]
pub fn megaflow(ctx: TcContext) -> i32 {
    let packet = Packet::new(&ctx);
    let Some(walk) = Walk::resume() else {
        return no_program(&packet);
    };
    if walk.key.ingress == TRANSIT_OUT | FLOW_TUNNEL {
        if transit::find(walk, walk.ip.tcp).is_none() || prepare_output(&packet, walk).is_none() {
            return to_pipeline(&ctx, walk);
        }
        (walk.owner.domain, walk.owner.endpoint, walk.pending.inner.fast) = (walk.flow.domain, 0, true);
        tail_call::call(&ctx, SLOT_EMIT);
        return no_program(&packet);
    }
    let ifindex = walk.ifindex;
    walk.reset();
    (walk.ifindex, walk.parsed, walk.ip.icmp) = (ifindex, true, NO_ICMP);
    if ifindex != 0 {
        clear(&mut walk.megaflow.outer);
    }
    if walk.key.protocol != protocol::TCP.into() {
        walk.ip.tcp = 0;
    }
    if find(walk).is_some() && prepare_output(&packet, walk).is_some() && track(walk).is_some() {
        tail_call::call(&ctx, SLOT_COMMIT);
    } else if has_ports(walk) {
        tail_call::call(&ctx, SLOT_MEGAFLOW_NAT);
    } else {
        return to_pipeline(&ctx, walk);
    }
    no_program(&packet)
}

#[inline(always)]
fn has_ports(walk: &Walk) -> bool {
    walk.key.protocol == protocol::TCP.into() || walk.key.protocol == protocol::UDP.into()
}

#[inline(always)]
fn to_pipeline(ctx: &TcContext, walk: &Walk) -> i32 {
    if !walk.tunnelled() {
        tail_call::call(ctx, SLOT_SLOW_ENDPOINT);
    } else if walk.arrival.provider != 0 {
        tail_call::call(ctx, SLOT_PROVIDER);
    } else {
        return vtep::enter(ctx, walk.arrival.by_device);
    }
    no_program(&Packet::new(ctx))
}

#[inline(always)]
fn no_program(packet: &Packet) -> i32 {
    let owner = entry::port(packet.ifindex()).map_or(Owner::NOBODY, Owner::of);
    action(Err(Reason::NoProgram), owner, packet.len())
}

/// Copies the entry of `Megaflow::key` to `Megaflow::flow`, and checks that it is valid for the packet.
#[inline(always)]
fn read(walk: &mut Walk) -> Option<()> {
    let own = &mut walk.megaflow;
    let entry = MEGAFLOWS.get_ptr(&own.key)?;
    flow::copy(
        &mut own.flow,
        entry,
        (&own.key, walk.ifindex),
        &mac_pair(&own.frame),
        &own.outer,
    )
}

#[inline(always)]
fn find(walk: &mut Walk) -> Option<()> {
    set_key(walk)?;
    read(walk)?;
    restore(walk);
    Some(())
}

/// Fills the packet context from the entry that was read.
#[inline(always)]
fn restore(walk: &mut Walk) {
    copy(&mut walk.flow, &walk.megaflow.flow);
    walk.flow.flags &= !FLOW_MEGAFLOW;
    (walk.flow.told, walk.from_megaflow) = (tick(), true);
    walk.owner.domain = walk.flow.domain;
    walk.owner.endpoint = match walk.ifindex {
        0 => walk.flow.endpoint,
        _ => walk.key.ingress,
    };
    let results = skipped(&mut walk.flow.actions);
    copy(&mut walk.evaluation.matches, &results.matches);
    (walk.source_vni, walk.source_mac, walk.quota) = (results.source_vni, results.source_mac, results.quota);
}

/// Repeats the fast path's checks of each packet, and records what `commit` needs to output it.
#[inline(always)]
fn prepare_output(packet: &Packet, walk: &mut Walk) -> Option<()> {
    let (flow, arrival, v4, ecn) = (&walk.flow, &walk.arrival, walk.ip.v4(), walk.ip.ecn as u8);
    let start = if walk.tunnelled() { arrival.start } else { 0 };
    if walk.tunnelled() {
        if (flow.flags & FLOW_GENEVE != 0) != arrival.geneve
            || !encryption::accepts(flow, arrival.encrypted)
            || start != 0 && device::must_decapsulate(packet, SETTINGS.get(0)?, flow, v4 == arrival.v4)
        {
            return None;
        }
        walk.pending.inner = Inner {
            start: start as usize,
            v4,
            ecn,
            outer_ecn: arrival.ecn,
            outer_v4: arrival.v4,
            fast: false,
        };
    } else {
        walk.pending.load = Load {
            v4,
            ecn,
            entropy: transport::entropy(walk),
            longest: walk.pending.load.longest,
            fast: false,
        };
        if walk.pending.load.longest > flow.mtu as usize
            || flow.flags & FLOW_ROUTED != 0 && walk.ip.ttl <= 1
            || flow.flags & FLOW_ENCAPSULATE != 0
                && !walk.nat.outbound
                && Tunnel::of(flow, packet, &walk.pending.load).is_err()
                && !is_provider(flow.target)
        {
            return None;
        }
    }
    (walk.ip.start, walk.ip.end) = (start + ETHERNET as u32, packet.len());
    walk.pending.verdict = chain::NEXT;
    Some(())
}

/// Looks up the connection. The packet must have the entry's role in it, or open it.
#[inline(always)]
fn track(walk: &mut Walk) -> Option<()> {
    let is_syn = walk.ip.tcp & (SYN | ACK) == SYN;
    let usual = if walk.flow.flags & FLOW_REPLY != 0 {
        !is_syn && tracking::lookup_reply(walk)
    } else {
        tracking::lookup(walk);
        !walk.tracked.reply && !walk.tracked.reopens
    };
    let opens = walk.tracked.state == NO_STATE;
    // The connection that a UDP request finds may be its socket's translated flow to the same server.
    let may_open =
        opens || is_syn || !walk.tracked.reply && !walk.tunnelled() && walk.key.protocol == protocol::UDP.into();
    let is_refused = !usual
        || walk.tracked.state == State::Tftp as u32
        || opens && (!is_syn && walk.ip.tcp != 0 || quota::is_exhausted(walk))
        || skipped(&mut walk.flow.actions).has_nat && may_be_translated(walk, may_open)
        || !walk.tunnelled()
            && (punt::rule(walk, walk.source_vni).is_some()
                || opens && !limit::take_scaled(walk.owner.endpoint, LIMIT_SLOW, walk.nanoseconds));
    (!is_refused).then_some(())
}

/// Whether the stage `dnat` would find a translation or a load balancer. Neither invalidates cached decisions.
#[inline(never)]
fn may_be_translated(walk: &mut Walk, opens: bool) -> bool {
    let nat = &mut walk.nat;
    if walk.tracked.reply {
        reverse_into(&mut nat.subject, &walk.tuple);
    } else {
        copy(&mut nat.subject, &walk.tuple);
    }
    if entries::exists(&nat.subject) {
        return true;
    }
    opens && (has_related_translation(walk) || !walk.tunnelled() && balance::service(walk).is_some())
}

/// Whether the replies to a new connection would match a translation, or it is a TFTP server's answer to one.
#[inline(always)]
fn has_related_translation(walk: &mut Walk) -> bool {
    let nat = &mut walk.nat;
    reverse_into(&mut nat.key, &nat.subject);
    if entries::exists(&nat.key) {
        return true;
    }
    copy(&mut nat.key, &nat.subject);
    nat.key.ports = TFTP_PORT << 16 | nat.key.ports & 0xffff;
    nat.table_key.domain = nat.subject.domain;
    nat.key.ip_protocol() == protocol::UDP.into() && entries::exists(&nat.key)
}
