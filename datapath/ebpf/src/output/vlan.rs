//! Tags frames, and sends them on a provider network.

use aya_ebpf::helpers::{bpf_skb_vlan_pop, bpf_skb_vlan_push};
use datapath_common::{Flow, Reason, Settings};

use super::{kernel, trace};
use crate::base::entry;
use crate::base::headers::ether;
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;

/// Sends the frame on the provider network `Flow::target`. With `Mtu`, the frame is unchanged.
#[inline(always)]
pub fn send(
    packet: &mut Packet,
    flow: &Flow,
    longest: usize,
    settings: &Settings,
    fast: bool,
) -> Result<Verdict, Reason> {
    let ifindex = prepare(packet, flow.target, longest)?;
    trace::tunnels(settings, flow, ifindex, fast);
    kernel::redirect(ifindex)
}

/// Tags the frame for a provider network, and returns its interface.
#[inline(always)]
pub fn prepare(packet: &mut Packet, provider: u32, longest: usize) -> Result<u32, Reason> {
    let exit = entry::vlan_exit(provider).ok_or(Reason::NoProvider)?;
    if longest > exit.mtu as usize {
        return Err(Reason::Mtu);
    }
    push(packet, exit.vlan).map(|()| exit.ifindex)
}

/// Adds the tag unless it is 0. Also clears the notes for other programs, because the frame may reach the host's stack.
#[inline(always)]
pub fn push(packet: &mut Packet, vlan: u32) -> Result<(), Reason> {
    packet.set_mark(0);
    packet.set_index(0);
    match vlan {
        0 => Ok(()),
        // SAFETY: the context is the program's own.
        _ => kernel::checked(unsafe { bpf_skb_vlan_push(packet.skb(), ether::TAG, vlan as u16) }),
    }
}

/// Removes the outer tag, if there is one.
#[inline(always)]
pub fn pop(packet: &mut Packet) -> Result<(), Reason> {
    // SAFETY: the context is the program's own.
    kernel::checked(unsafe { bpf_skb_vlan_pop(packet.skb()) })
}
