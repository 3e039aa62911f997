//! The frames that carry packets to and from appliances and mirror targets. Their MAC addresses hold all that is needed for the way
//! back, so the target's host keeps no state and the packet does not grow.
//!
//! ```text
//!                  destination                     source
//! in the tunnel    the port's MAC                  flags, the port's VNI (3), slot (2)
//! at the port      the source with `OUT` flipped   flags, 0xfa, peer (2), slot (2)
//! ```

use datapath_common::step::TRANSIT_STEP;
use datapath_common::{HERE, PORT_APPLIANCE, PORT_MIRROR, Reason, SLOT_DETOUR, Settings};

use crate::base::address::pretends;
use crate::base::fields::Owner;
use crate::base::headers::Ethernet;
use crate::base::leg::Detour;
use crate::base::owner::{mac_bytes, mac_words, same};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::Walk;
use crate::base::{entry, tail_call};
use crate::output::encap::{self, Tunnel};
use crate::output::{device, encryption, kernel, send};

/// Makes the MAC address a locally administered one.
const LOCAL: u8 = 2;
/// The selected endpoint opened the connection.
pub const INITIATES: u8 = 4;
/// The packet is a health probe.
pub const PROBE: u8 = 8;
/// It enters the port `out`. A learning bridge thus sees each address on one port only.
pub const OUT: u8 = 16;
/// It has passed the appliance.
pub const RETURN: u8 = 32;
/// It is a mirrored copy.
pub const COPY: u8 = 64;
const MAGIC: u8 = 0xfa;

/// Continues in `detour`.
#[inline(always)]
pub fn enter(packet: &mut Packet, walk: &mut Walk, from: u32) -> Result<Verdict, Reason> {
    walk.detour.from = from;
    tail_call::next(packet, SLOT_DETOUR)
}

/// Sends the packet to a peer. Like path probes, it uses VXLAN in every domain.
#[inline(always)]
pub fn to_tunnel(packet: &mut Packet, walk: &mut Walk, peer: u32, settings: &Settings) -> Result<Verdict, Reason> {
    enter_domain(walk)?;
    (walk.flow.domain, walk.flow.vni, walk.flow.target) = (walk.owner.domain, TRANSIT_STEP, peer);
    let (detour, load) = (&walk.detour, send::load(packet, walk)?);
    let [_, a, b, c] = detour.port.vni.to_be_bytes();
    let frame = Ethernet {
        destination: mac_words(&detour.port.mac),
        source: [
            u16::from_ne_bytes([detour.flags | LOCAL, a]),
            u16::from_ne_bytes([b, c]),
            detour.slot,
        ],
        ether_type: packet.at::<Ethernet>(0)?.ether_type,
    };
    match Tunnel::of(&walk.flow, packet, &load) {
        // A provider network's MTU leaves no room for the tunnel.
        Err(Reason::Mtu) => {
            *packet.at_mut::<Ethernet>(0)? = frame;
            send_in_fragments(packet, walk, settings).map(|()| Verdict::Redirect)
        }
        tunnel => encap::send(packet, &frame, &load, &tunnel?, settings),
    }
}

#[inline(never)]
fn send_in_fragments(packet: &mut Packet, walk: &Walk, settings: &Settings) -> Result<(), Reason> {
    let (peer, encrypted) = encap::peer(walk.flow.target, &walk.flow)?;
    let device = if encrypted { peer.ifindex } else { settings.vxlan_device };
    if device == 0 || !pretends(&peer.remote) {
        return Err(Reason::Mtu);
    }
    device::through(
        packet,
        &peer.local,
        &peer.remote,
        TRANSIT_STEP | device::MAY_FRAGMENT,
        device,
    )
}

/// Reads a frame from a peer.
#[inline(always)]
pub fn from_tunnel(walk: &mut Walk, frame: &Ethernet) -> Result<(), Reason> {
    let ([flags, a, b, c, ..], detour) = (mac_bytes(frame.source), &mut walk.detour);
    (detour.port.vni, detour.port.mac) = (u32::from_be_bytes([0, a, b, c]), mac_bytes(frame.destination));
    (detour.flags, detour.slot) = (flags, frame.source[2]);
    enter_domain(walk)?;
    encryption::check_arrival(walk)
}

/// Assigns the frame to its port's domain, which decides whether it may cross the underlay in clear.
#[inline(always)]
fn enter_domain(walk: &mut Walk) -> Result<(), Reason> {
    let segment = entry::segment(walk.detour.port.vni).ok_or(Reason::ChainTransit)?;
    (walk.owner.domain, walk.flow.flags) = (segment.domain, encryption::permissions(segment));
    Ok(())
}

/// Delivers the packet to a local port, if a chain names that port.
#[inline(always)]
pub fn to_port(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<Verdict, Reason> {
    let detour = &walk.detour;
    let ifindex = entry::station(detour.port)
        .filter(|it| it.peer == HERE)
        .ok_or(Reason::NotHere)?
        .ifindex;
    let role = if detour.flags & COPY != 0 {
        PORT_MIRROR
    } else {
        PORT_APPLIANCE
    };
    let port = entry::port(ifindex).filter(|it| it.vni == detour.port.vni && it.flags & role != 0);
    walk.owner = Owner::of(port.ok_or(Reason::ChainTransit)?);
    let frame = packet.at_mut::<Ethernet>(0)?;
    (frame.source, frame.destination) = (address(detour, 0), address(detour, OUT));
    packet.set_mark(settings.mark);
    kernel::redirect(ifindex)
}

/// Reads a frame from an appliance. The selected endpoint's host checks all that it claims.
#[inline(always)]
pub fn from_port(detour: &mut Detour, frame: &Ethernet) -> Result<(), Reason> {
    let (port, _) = entry::source().ok_or(Reason::NoProgram)?;
    (detour.port.vni, detour.port.mac) = (port.vni, port.mac);
    (detour.flags, detour.peer, detour.slot) = (mac_bytes(frame.source)[0], frame.source[1].into(), frame.source[2]);
    if !same(frame.destination, address(detour, OUT)) {
        return Err(Reason::ChainTransit);
    }
    detour.flags |= RETURN;
    Ok(())
}

#[inline(always)]
fn address(detour: &Detour, flip: u8) -> [u16; 3] {
    [
        u16::from_ne_bytes([(detour.flags | LOCAL) ^ flip, MAGIC]),
        detour.peer as u16,
        detour.slot,
    ]
}
