//! The first pipeline stage of a tunnel packet: checks its outer headers and its sender, and handles path probes.

use core::mem::offset_of;

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use datapath_common::gateway::{TRANSIT_IN, TRANSIT_OUT};
use datapath_common::probe::PROBE_VNI;
use datapath_common::step::TRANSIT_STEP;
use datapath_common::{
    FAMILY_VTEP, KERNEL_SHARED_GENEVE, KERNEL_SHARED_VXLAN, Reason, SLOT_INGRESS, SLOT_SLOW_UNDERLAY, SLOT_TRANSLATE,
    Settings,
};

use super::finish::finish;
use crate::base::fields::{EXTERNAL_VTEP, Owner};
use crate::base::headers::{Udp, Vxlan};
use crate::base::maps::{SEGMENTS, SETTINGS};
use crate::base::owner::trusts;
use crate::function::transit;

use crate::base::packet::Packet;
use crate::base::verdict::{TC_ACT_SHOT, Verdict};
use crate::base::walk::Walk;
use crate::base::{address, entry, leg, tail_call, words};
use crate::local::probe;
use crate::output::device;
use crate::output::drop::action;
use crate::parse::outer::{self, Outer};
use crate::parse::tunnel;

/// Sends a packet that missed the flow cache to this stage. `by_device`: a tunnel device removed its outer headers.
#[inline(always)]
pub fn enter(ctx: &TcContext, by_device: bool) -> i32 {
    if let Some(walk) = Walk::resume() {
        (walk.arrival.by_device, walk.arrival.provider) = (by_device, 0);
        tail_call::call(ctx, SLOT_SLOW_UNDERLAY);
    }
    action(Err(Reason::NoProgram), Owner::NOBODY, Packet::new(ctx).len())
}

/// Called through [`enter`].
#[classifier]
#[inline(always)]
pub fn vtep(ctx: TcContext) -> i32 {
    let mut packet = Packet::new(&ctx);
    let length = packet.len();
    let Some(walk) = Walk::start() else {
        return TC_ACT_SHOT;
    };
    let result = try_vtep(&mut packet, walk);
    finish(&ctx, walk, result, length)
}

#[inline(always)]
fn try_vtep(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    let settings = SETTINGS.get(0).ok_or(Reason::NoProgram)?;
    match walk.arrival.by_device {
        true => from_device(packet, walk, settings),
        false => from_underlay(packet, walk, settings),
    }
}

#[inline(always)]
fn from_underlay(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<Verdict, Reason> {
    let Some(outer) = outer::ours(packet, settings) else {
        return Ok(Verdict::Pass);
    };
    let shared = settings.kernel
        & if outer.geneve {
            KERNEL_SHARED_GENEVE
        } else {
            KERNEL_SHARED_VXLAN
        }
        != 0;
    let vni = peek_vni(packet, &outer);
    if shared && vni < TRANSIT_STEP && SEGMENTS.get_ptr(vni).is_none() {
        return Ok(Verdict::Pass);
    }
    let host = match record(walk, &outer, vni) {
        Err(_) if shared => return Ok(Verdict::Pass),
        host => host?,
    };
    if outer.fragment {
        // The kernel reassembles an appliance's packet, and hands it to the tunnel device.
        return (vni == TRANSIT_STEP)
            .then_some(Verdict::Pass)
            .ok_or(Reason::OuterFragment);
    }
    outer::check(packet, outer.v4, outer.udp)?;
    let (vni, start) = tunnel::parse(packet, &outer, settings)?;
    if vni == PROBE_VNI && !outer.geneve {
        return probe::receive(packet, &outer, host, settings);
    }
    (walk.arrival.vni, walk.arrival.start) = (vni, start as u32);
    inner_frame(packet, walk)
}

#[inline(always)]
fn from_device(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<Verdict, Reason> {
    let (outer, vni) = device::outer(packet, settings)?;
    let local = match (outer.encrypted && vni == PROBE_VNI, outer.v4) {
        (true, _) => &device::encrypted_peer(packet, &outer.source)?.local,
        (false, true) => &settings.ipv4,
        (false, false) => &settings.ipv6,
    };
    if vni == PROBE_VNI && address::same(&outer.source, local) {
        return probe::returned(packet, &outer);
    }
    let host = record(walk, &outer, vni)?;
    // Other hosts are probed by VXLAN only.
    if vni == PROBE_VNI && !outer.geneve {
        return probe::by_device(packet, &outer, host, local);
    }
    (walk.arrival.vni, walk.arrival.start) = (vni, 0);
    inner_frame(packet, walk)
}

/// Reads the VNI before the header is checked; 0 if it is missing. VXLAN and Geneve have it at the same offset.
#[inline(always)]
fn peek_vni(packet: &Packet, outer: &Outer) -> u32 {
    let mut word = [0; 4];
    let read = packet.load(
        (outer.udp + size_of::<Udp>() + offset_of!(Vxlan, vni)) as u32,
        4,
        &mut word,
    );
    read.map_or(0, |_| u32::from_be_bytes(word) >> 8)
}

/// Records the outer header and returns the sender's peer number. External VTEPs are not in `VTEPS`, so they
/// cannot use reserved VNIs.
#[inline(always)]
fn record(walk: &mut Walk, outer: &Outer, vni: u32) -> Result<u32, Reason> {
    walk.flow.outer = address::address(words::copied(&address::words(&outer.source)));
    walk.arrival.geneve = outer.geneve;
    walk.arrival.encrypted = outer.encrypted;
    walk.arrival.v4 = outer.v4;
    walk.arrival.ecn = outer.ecn;
    walk.arrival.host = match entry::host(&walk.flow.outer) {
        Some(host) => *host,
        None if trusts(vni, &walk.flow.outer, FAMILY_VTEP) => EXTERNAL_VTEP,
        None => return Err(Reason::UnknownVtep),
    };
    Ok(walk.arrival.host)
}

#[inline(always)]
fn inner_frame(packet: &mut Packet, walk: &mut Walk) -> Result<Verdict, Reason> {
    if matches!(walk.arrival.vni, TRANSIT_IN | TRANSIT_OUT) {
        return tail_call::next(packet, SLOT_TRANSLATE);
    }
    if walk.arrival.vni == TRANSIT_STEP {
        return transit::enter(packet, walk, leg::TUNNEL);
    }
    tail_call::next(packet, SLOT_INGRESS)
}
