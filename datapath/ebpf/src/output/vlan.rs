//! Tags frames, and sends them on a provider network.

use aya_ebpf::helpers::{bpf_skb_vlan_pop, bpf_skb_vlan_push};
use datapath_common::vlan::VlanExit;
use datapath_common::{Flow, Reason, Settings};

use super::{kernel, trace};
use crate::base::entry;
use crate::base::headers::{Ethernet, MacWords, ether};
use crate::base::maps::HOST_MAC_HINTS;
use crate::base::owner::{group, mac_bytes, mac_words, same};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;

/// The traffic control index of a frame for which the egress hook need not look for a local receiver.
pub const WIRE_ONLY: u32 = 0xfab6;

/// Sends the frame on the provider network `Flow::target`. With `Mtu`, the frame is unchanged.
#[inline(always)]
pub fn send(
    packet: &mut Packet,
    flow: &Flow,
    longest: usize,
    settings: &Settings,
    fast: bool,
) -> Result<Verdict, Reason> {
    let exit = prepare(packet, flow.target, longest)?;
    if packet
        .at::<Ethernet>(0)
        .is_ok_and(|frame| is_remote(exit, frame.destination))
    {
        packet.set_index(WIRE_ONLY);
    }
    trace::tunnels(settings, flow, exit.ifindex, fast);
    kernel::redirect(exit.ifindex)
}

/// Whether an address that is no local endpoint's is certainly not the host's or a gateway's either.
#[inline(always)]
fn is_remote(exit: &VlanExit, mac: MacWords) -> bool {
    !(group(mac)
        || same(mac, mac_words(&exit.host_mac))
        || same(mac, mac_words(&exit.veth_mac))
        || may_be_host_mac(mac))
}

/// False if the address is not in `HOST_MACS`.
#[inline(always)]
pub fn may_be_host_mac(mac: MacWords) -> bool {
    HOST_MAC_HINTS
        .get(mac_bytes(mac)[5].into())
        .is_some_and(|hint| *hint != 0)
}

/// Tags the frame for a provider network.
#[inline(always)]
pub fn prepare(packet: &mut Packet, provider: u32, longest: usize) -> Result<&'static VlanExit, Reason> {
    let exit = entry::vlan_exit(provider).ok_or(Reason::NoProvider)?;
    if longest > exit.mtu as usize {
        return Err(Reason::Mtu);
    }
    push(packet, exit.vlan).map(|()| exit)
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
