//! What arrives from the underlay: the fast path. What is no tunnel packet of ours passes untouched; one whose flow was
//! decided before goes the same way; everything else is for `pipeline/vtep.rs`.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::{FLOW_GENEVE, FLOW_TUNNEL, Reason, Settings};

use crate::base::fields::{Inner, Owner};
use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::maps::SETTINGS;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_UNSPEC, Verdict};
use crate::base::walk::Walk;
use crate::base::{address, words};
use crate::conntrack::flow;
use crate::output::drop::action;
use crate::output::{decap, device, encryption, trace};
use crate::parse::outer::{self, Outer};
use crate::parse::quick::{self, Quick};
use crate::parse::tunnel;
use crate::pipeline::{chain, megaflow, refresh, vtep};

/// At the ingress of an underlay interface.
#[classifier]
pub fn from_underlay(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let Some(settings) = SETTINGS.get(0) else {
        return TC_ACT_UNSPEC;
    };
    let action = match packet.protocol() {
        ether::IPV4 => fast::<true>(&mut packet, settings),
        ether::IPV6 => fast::<false>(&mut packet, settings),
        _ => None,
    };
    if let Some(action) = action {
        return action;
    }
    if outer::ours(&mut packet, settings).is_none() {
        trace::end(Owner::NOBODY, TC_ACT_UNSPEC, 0);
        return TC_ACT_UNSPEC;
    }
    vtep::enter(&ctx, false)
}

/// Forwards a tunnel packet from the caches. Each pair of families gets a copy, so that all header offsets are constants.
#[inline(always)]
fn fast<const V4: bool>(packet: &mut Packet, settings: &Settings) -> Option<i32> {
    let outer = outer::plain::<V4>(packet, settings)?;
    let (vni, start) = tunnel::plain(packet, &outer)?;
    known(packet, &outer, vni, start, settings)
}

/// What becomes of the frame at `start` that came in a tunnel, if its decision is known.
#[inline(always)]
pub fn known(packet: &mut Packet, outer: &Outer, vni: u32, start: usize, settings: &Settings) -> Option<i32> {
    let walk = Walk::resume()?;
    walk.key.ingress = vni | FLOW_TUNNEL;
    match packet.pull::<Ethernet>(start)?.ether_type {
        ether::IPV4 => ip::<true>(packet, walk, (outer, start), settings),
        ether::IPV6 => ip::<false>(packet, walk, (outer, start), settings),
        _ => None,
    }
}

#[inline(always)]
fn ip<const V4: bool>(
    packet: &mut Packet,
    walk: &mut Walk,
    (outer, start): (&Outer, usize),
    settings: &Settings,
) -> Option<i32> {
    let quick = quick::parse::<V4>(packet, start + ETHERNET, &mut walk.key)?;
    if start != 0 && device::needed(packet, settings, outer.geneve, walk.key.protocol) {
        return Some(TC_ACT_UNSPEC);
    }
    if quick.is_midstream()
        && let Some(action) = cached(packet, walk, &quick, (outer, start), settings)
    {
        return Some(action);
    }
    let arrival = &mut walk.arrival;
    (arrival.vni, arrival.start, arrival.by_device) = (walk.key.ingress & !FLOW_TUNNEL, start as u32, start == 0);
    (arrival.geneve, arrival.v4, arrival.ecn) = (outer.geneve, outer.v4, outer.ecn);
    (arrival.encrypted, arrival.provider) = (outer.encrypted, outer.provider);
    (walk.ifindex, walk.megaflow.outer) = (0, address::address(words::copied(&address::words(&outer.source))));
    megaflow::enter(packet, walk, &quick, packet.at(start).ok()?);
    None
}

#[inline(always)]
fn cached(
    packet: &mut Packet,
    walk: &mut Walk,
    quick: &Quick,
    (outer, start): (&Outer, usize),
    settings: &Settings,
) -> Option<i32> {
    let entry = flow::find(walk, 0, packet.at(start).ok()?, &outer.source)?;
    let flow = &walk.flow;
    if (flow.flags & FLOW_GENEVE != 0) != outer.geneve || !encryption::accepts(flow, outer.encrypted) {
        return None;
    }
    if start != 0 && device::must_decapsulate(packet, settings, flow, quick.v4 == outer.v4) {
        return Some(TC_ACT_UNSPEC);
    }
    refresh::record_hit(walk, entry, quick, packet.len() - start as u32)?;
    let flow = &walk.flow;
    let inner = Inner {
        start,
        v4: quick.v4,
        ecn: quick.ecn,
        outer_ecn: outer.ecn,
        outer_v4: outer.v4,
        fast: true,
    };
    let length = packet.len();
    let owner = Owner {
        domain: flow.domain,
        endpoint: flow.endpoint,
    };
    if flow.flags & chain::INDIRECT != 0 {
        let result = chain::arrive_fast(packet, walk, &inner, quick, owner);
        return Some(action(result, owner, length));
    }
    let result: Result<Verdict, Reason> = decap::follow(packet, flow, &inner, settings);
    Some(action(result, owner, length))
}
