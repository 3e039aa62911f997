//! Carries packets from the selected endpoint's host to an appliance or mirror target, and back.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::step::{INSTANCES_MAX, MARK_KIND, MARK_PROBE, MISSED_MAX};
use datapath_common::{HERE, Reason, Settings};

use crate::base::entry;
use crate::base::fields::{FRAME_OFFSET_MAX, Inner, Owner};
use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::leg::{MARK, STEP, TUNNEL};
use crate::base::maps::SETTINGS;
use crate::base::owner::mac_bytes;
use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::function::transit::{self, COPY, PROBE, RETURN};
use crate::function::{appliance, legs};
use crate::output::decap;
use crate::output::drop::action;
use crate::parse::{ip, transport};

/// Called through [`transit::enter`].
#[classifier]
pub fn detour(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let (Some(walk), Some(settings)) = (Walk::resume(), SETTINGS.get(0)) else {
        return TC_ACT_SHOT;
    };
    let result = try_detour(&mut packet, walk, settings);
    action(result, walk.owner, length)
}

#[inline(always)]
fn try_detour(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<Verdict, Reason> {
    if walk.detour.from == TUNNEL && !walk.arrival.by_device {
        // The packet will be tunnelled again, and only a device clears its tunnel metadata.
        if settings.vxlan_device != 0 {
            return Ok(Verdict::Pass);
        }
        decapsulate(packet, walk, settings)?;
    }
    classify(packet, walk)?;
    parse(packet, walk)?;
    let detour = &walk.detour;
    let returns = detour.flags & RETURN != 0;
    let next = match detour.from {
        TUNNEL => HERE,
        _ if returns => detour.peer,
        // The port's VNI may have passed to another domain.
        _ if entry::segment(detour.port.vni).is_none_or(|it| it.domain != walk.owner.domain) => {
            return Err(Reason::ChainTransit);
        }
        _ => entry::station(detour.port).ok_or(Reason::ChainTransit)?.peer,
    };
    match next {
        HERE if returns => appliance::resume(packet, walk, settings),
        HERE => transit::to_port(packet, walk, settings),
        peer => transit::to_tunnel(packet, walk, peer, settings),
    }
}

#[inline(never)]
fn decapsulate(packet: &mut Packet, walk: &Walk, settings: &Settings) -> Result<(), Reason> {
    let start = walk.arrival.start as usize & FRAME_OFFSET_MAX;
    packet.linear(start + ETHERNET)?;
    let frame = *packet.at::<Ethernet>(start)?;
    let inner = Inner {
        start,
        v4: frame.ether_type == ether::IPV4,
        outer_v4: walk.arrival.v4,
        ecn: 0,
        outer_ecn: 0,
        fast: false,
    };
    decap::shrink(packet, &inner, settings.kernel)?;
    *packet.at_mut::<Ethernet>(0)? = frame;
    Ok(())
}

/// Completes `Walk::detour`.
#[inline(never)]
fn classify(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    packet.linear(ETHERNET)?;
    let frame = *packet.at::<Ethernet>(0)?;
    walk.detour.peer = HERE;
    match walk.detour.from {
        STEP => appliance::expect(walk, &frame),
        MARK => marked(packet, walk, &frame).ok_or(Reason::ChainTransit)?,
        TUNNEL => {
            walk.detour.peer = walk.arrival.host;
            transit::from_tunnel(walk, &frame)?;
        }
        _ => transit::from_port(&mut walk.detour, &frame)?,
    }
    Ok(())
}

/// Addresses a mirrored copy or a health probe.
#[inline(always)]
fn marked(packet: &mut Packet, walk: &mut Walk, frame: &Ethernet) -> Option<()> {
    let (kind, slot) = (packet.mark() & MARK_KIND, packet.mark() & !MARK_KIND);
    packet.set_mark(0);
    walk.owner = entry::port(packet.ifindex()).map_or(Owner::NOBODY, Owner::of);
    let step = legs::step(slot).filter(|it| it.domain == walk.owner.domain)?;
    let (flags, index) = if kind == MARK_PROBE {
        (PROBE, mac_bytes(frame.destination)[0])
    } else {
        (COPY, 0)
    };
    let instance = &mut step.instances[usize::from(index) % INSTANCES_MAX];
    if kind == MARK_PROBE && instance.missed <= MISSED_MAX {
        instance.missed += 1;
    }
    (walk.detour.flags, walk.detour.slot) = (flags, slot as u16);
    copy(&mut walk.detour.port, &instance.ports[0]);
    Some(())
}

#[inline(never)]
fn parse(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let ether_type = packet.at::<Ethernet>(0)?.ether_type;
    if packet.tagged() || !ip::parse(packet, walk, ether_type, ETHERNET)? {
        return Err(Reason::ChainTransit);
    }
    transport::read(packet, walk)
}
