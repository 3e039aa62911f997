//! Passes a GSO packet from one tunnel into the next on a host without the tunnel device. The kernel refuses to encapsulate it again,
//! so only its outer headers are rewritten.

use datapath_common::vlan::is_provider;
use datapath_common::{FLOW_EDGE, FLOW_ENCAPSULATE, FLOW_ROUTED, REFRESH_UNTRACKED, Reason, Settings};

use super::encap::{self, Tunnel};
use super::{device, dscp, send, trace};
use crate::base::fields::Load;
use crate::base::headers::{Ethernet, TUNNEL, ether};
use crate::base::packet::Packet;
use crate::base::walk::Walk;
use crate::parse::transport;

/// Whether a tunnelled packet needs [`send`], and leaves in a tunnel with headers of the same length, unchanged inside.
#[inline(always)]
pub fn applies(packet: &Packet, walk: &Walk, settings: &Settings) -> bool {
    packet.segment() != 0 && device::of(&walk.flow, settings) == 0 && keeps_its_layout(walk)
}

#[inline(never)]
fn keeps_its_layout(walk: &Walk) -> bool {
    let flow = &walk.flow;
    flow.flags & (FLOW_EDGE | FLOW_ENCAPSULATE | FLOW_ROUTED) == FLOW_EDGE | FLOW_ENCAPSULATE
        && flow.refresh() & REFRESH_UNTRACKED != 0
        && flow.actions.exit == 0
        && !is_provider(flow.target)
        && encap::peer(flow.target, flow)
            .is_ok_and(|(peer, encrypted)| !encrypted && TUNNEL + encap::outer(peer) == walk.pending.inner.start)
}

/// Redirects the packet.
#[inline(never)]
pub fn send(packet: &mut Packet, walk: &mut Walk, settings: &Settings) -> Result<(), Reason> {
    if walk.pending.load.fast {
        walk.assume_plain_ip();
    }
    let (flow, inner) = (&walk.flow, &walk.pending.inner);
    let tunnel = Tunnel::to(flow.target, flow, 0)?;
    trace::tunnels(settings, flow, tunnel.peer.ifindex, inner.fast);
    let frame = Ethernet::with(flow.leaves, if inner.v4 { ether::IPV4 } else { ether::IPV6 });
    let load = Load {
        ecn: walk.pending.load.ecn | dscp::outer_class(packet, settings),
        entropy: transport::entropy(walk),
        ..walk.pending.load
    };
    let length = packet.len() as usize - inner.start;
    encap::write(packet, &frame, &load, &tunnel, send::port(flow, settings), length)?;
    encap::leave(tunnel.peer, true).map(drop)
}
