//! The megaflow cache: decisions that hold for all connections from one client to one port of a server.
//!
//! A TCP or UDP packet that the flow cache cannot forward comes here first. On a hit it skips anti-spoofing, routing and
//! policy, and continues in `commit`, which tracks its connection as usual. The key is that of the flow cache without the
//! client's port, and an entry is sealed and invalidated in the same way. Everything unusual takes the whole pipeline.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::connection::{ACK, RST, SYN, State, TFTP_PORT};
use datapath_common::observe::Matches;
use datapath_common::vlan::is_provider;
use datapath_common::{
    Actions, FLOW_ENCAPSULATE, FLOW_GENEVE, FLOW_MEGAFLOW, FLOW_REPLY, FLOW_ROUTED, LIMIT_SLOW, Reason, SEGMENT_NAT,
    SLOT_COMMIT, SLOT_MEGAFLOW, SLOT_PROVIDER, SLOT_SLOW_ENDPOINT,
};

use super::{chain, vtep};
use crate::base::fields::{Inner, Load, NO_STATE, Owner};
use crate::base::headers::{ETHERNET, MacPair, MacWords, mac_pair, protocol};
use crate::base::maps::{MEGAFLOWS, SETTINGS};
use crate::base::nat::reverse_into;
use crate::base::packet::Packet;
use crate::base::walk::{IP_V4, NO_ICMP, Walk, tick};
use crate::base::words::copy;
use crate::base::{address, entry, tail_call};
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
    source_vni: u32,
    segment_flags: u32,
    quota: u32,
    source_mac: MacWords,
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
    let is_plain = walk.key.protocol == protocol::TCP.into() || walk.key.protocol == protocol::UDP.into();
    (is_plain && source.max(destination) >= CLIENT_PORT_MIN && source.min(destination) != 0)
        .then_some(if source > destination { 0xffff } else { !0xffff })
}

/// Caches the pipeline's decision for a committed packet.
#[inline(never)]
pub fn remember(walk: &mut Walk) {
    let (Some(mask), Some((_, segment))) = (server_port_mask(walk), entry::source()) else {
        return;
    };
    // A rejecting rule lets a RST pass, and rules see a TFTP transfer under another port.
    if walk.tracked.reply == (mask == 0xffff)
        || walk.ip.tcp & RST != 0
        || walk.tracked.tftp
        || walk.tracked.state == State::Tftp as u32
    {
        return;
    }
    let results = skipped(&mut walk.flow.actions);
    copy(&mut results.matches, &walk.evaluation.matches);
    (results.source_vni, results.source_mac) = (walk.source_vni, walk.source_mac);
    (results.segment_flags, results.quota) = (segment.flags, walk.quota);
    let ports = walk.key.ports;
    walk.key.ports &= mask;
    walk.flow.flags |= FLOW_MEGAFLOW;
    seal::close(walk);
    // If it fails, the next connection takes the whole pipeline too.
    let _ = MEGAFLOWS.insert(&walk.key, &walk.flow, 0);
    walk.flow.flags &= !FLOW_MEGAFLOW;
    walk.key.ports = ports;
}

/// Continues in this stage. The caller has set `Walk::key` and `Walk::ifindex`, and for a tunnel `Walk::arrival` and
/// `Flow::outer`.
#[inline(always)]
pub fn enter(packet: &Packet, walk: &mut Walk, quick: &Quick, frame: &MacPair) {
    // SAFETY: same size, and any words are valid bytes.
    copy(&mut walk.flow.frame, unsafe { &*core::ptr::from_ref(frame).cast() });
    walk.ip.flags = if quick.v4 { IP_V4 } else { 0 };
    (walk.ip.ecn, walk.ip.ttl, walk.ip.tcp) = (quick.ecn.into(), quick.ttl.into(), quick.flags);
    walk.pending.load.longest = quick.longest;
    tail_call::call(&TcContext::new(Packet::again(packet).skb()), SLOT_MEGAFLOW);
}

/// Called through [`enter`].
#[classifier]
pub fn megaflow(ctx: TcContext) -> i32 {
    let packet = Packet::new(&ctx);
    if let Some(walk) = Walk::resume() {
        let tunnelled = walk.tunnelled();
        if find(walk).is_some() && prepare_output(&packet, walk).is_some() && track(walk).is_some() {
            tail_call::call(&ctx, SLOT_COMMIT);
        } else if tunnelled && walk.arrival.provider != 0 {
            tail_call::call(&ctx, SLOT_PROVIDER);
        } else if tunnelled {
            return vtep::enter(&ctx, walk.arrival.by_device);
        } else {
            tail_call::call(&ctx, SLOT_SLOW_ENDPOINT);
        }
    }
    let owner = entry::port(packet.ifindex()).map_or(Owner::NOBODY, Owner::of);
    action(Err(Reason::NoProgram), owner, packet.len())
}

/// Fills the packet context from the packet's entry, if it has a valid one.
#[inline(always)]
fn find(walk: &mut Walk) -> Option<()> {
    let (ports, ifindex) = (walk.key.ports, walk.ifindex);
    walk.key.ports &= server_port_mask(walk)?;
    let entry = MEGAFLOWS.get_ptr(&walk.key)?;
    let frame = mac_pair(&walk.flow.frame);
    let outer = match ifindex {
        0 => address::address(address::aligned(&walk.flow.outer)),
        _ => [0; 16],
    };
    walk.reset();
    flow::copy(walk, entry, ifindex, &frame, &outer)?;
    walk.flow.flags &= !FLOW_MEGAFLOW;
    (walk.key.ports, walk.ifindex, walk.parsed, walk.from_megaflow) = (ports, ifindex, true, true);
    walk.flow.told = tick();
    walk.owner.domain = walk.flow.domain;
    walk.owner.endpoint = match ifindex {
        0 => walk.flow.endpoint,
        _ => walk.key.ingress,
    };
    let results = skipped(&mut walk.flow.actions);
    copy(&mut walk.evaluation.matches, &results.matches);
    (walk.source_vni, walk.source_mac, walk.quota) = (results.source_vni, results.source_mac, results.quota);
    Some(())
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
                && Tunnel::of(flow, packet, &walk.pending.load).is_err()
                && !is_provider(flow.target)
        {
            return None;
        }
    }
    (walk.ip.start, walk.ip.end, walk.ip.icmp) = (start + ETHERNET as u32, packet.len(), NO_ICMP);
    if walk.key.protocol != protocol::TCP.into() {
        walk.ip.tcp = 0;
    }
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
        || skipped(&mut walk.flow.actions).segment_flags & SEGMENT_NAT != 0 && may_be_translated(walk, may_open)
        || !walk.tunnelled()
            && (punt::rule(walk, walk.source_vni).is_some()
                || opens && !limit::take(walk.owner.endpoint, LIMIT_SLOW, walk.nanoseconds));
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
    if !opens {
        return false;
    }
    reverse_into(&mut nat.key, &nat.subject);
    if entries::exists(&nat.key) {
        return true;
    }
    copy(&mut nat.key, &nat.subject);
    nat.key.ports = TFTP_PORT << 16 | nat.key.ports & 0xffff;
    nat.table_key.domain = nat.subject.domain;
    nat.key.ip_protocol() == protocol::UDP.into() && entries::exists(&nat.key) || balance::service(walk).is_some()
}
