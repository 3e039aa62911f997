//! Fragments an IPv4 packet from outside that exceeds the inner MTU.

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::helpers::{bpf_clone_redirect, bpf_skb_adjust_room};
use datapath_common::Reason;
use datapath_common::checksum::replaced;

use super::encap::DONT_FRAGMENT;
use super::kernel::{self, checked};
use crate::base::headers::{ETHERNET, Ipv4};
use crate::base::packet::Packet;
use crate::base::walk::{IP_EXTENDED, IP_LATER, Walk};
use crate::parse::ip::MORE_FRAGMENTS4;

const HEADER: u16 = size_of::<Ipv4>() as u16;
/// `BPF_ADJ_ROOM_NET`: behind the IP header.
const ROOM_NET: u32 = 0;
/// Every IPv4 link carries 68 bytes, and `bpf_skb_adjust_room` removes at most 4,095.
const PART: (u32, u32) = (68, 4095);

/// The reserved flag of IPv4 marks a fragment while it is queued.
const QUEUED: u16 = 0x8000_u16.to_be();

/// Whether the packet may be fragmented.
#[inline(always)]
pub fn is_allowed(packet: &Packet, walk: &Walk) -> bool {
    walk.ip.v4()
        && !walk.ip.is(IP_EXTENDED)
        && packet.segment() == 0
        && walk.flow.mtu >= PART.0
        && packet
            .at::<Ipv4>(ETHERNET)
            .is_ok_and(|header| header.fragment & DONT_FRAGMENT == 0)
}

/// Has the interface receive the packet again as two fragments, of which the first fits the MTU.
#[inline(never)]
pub fn in_two(packet: &mut Packet, mtu: u32) -> Result<(), Reason> {
    packet.linear(ETHERNET + size_of::<Ipv4>())?;
    let header = packet.at::<Ipv4>(ETHERNET)?;
    let (total, fragment) = (u16::from_be(header.total_length), header.fragment);
    let first = (mtu.min(PART.1) as u16 - HEADER) & !7;
    set(packet, HEADER + first, fragment | MORE_FRAGMENTS4)?;
    // SAFETY: the context is the program's own.
    checked(unsafe { bpf_clone_redirect(packet.skb(), packet.ifindex(), BPF_F_INGRESS.into()) })?;
    // SAFETY: as above.
    checked(unsafe { bpf_skb_adjust_room(packet.skb(), -i32::from(first), ROOM_NET, 0) })?;
    set(packet, total - first, (u16::from_be(fragment) + first / 8).to_be())?;
    kernel::receive(packet.ifindex()).map(drop)
}

/// Queues a later fragment once, so that it does not overtake the parts of its first fragment. Returns whether it did.
#[inline(always)]
pub fn requeue(packet: &mut Packet, walk: &Walk) -> Result<bool, Reason> {
    if !walk.ip.v4() || !walk.ip.is(IP_LATER) || walk.ip.position + u32::from(HEADER) <= walk.flow.mtu {
        return Ok(false);
    }
    let header = packet.at::<Ipv4>(ETHERNET)?;
    let (total, fragment) = (u16::from_be(header.total_length), header.fragment ^ QUEUED);
    set(packet, total, fragment)?;
    Ok(fragment & QUEUED != 0 && kernel::receive(packet.ifindex()).is_ok())
}

#[inline(always)]
fn set(packet: &mut Packet, total: u16, fragment: u16) -> Result<(), Reason> {
    let header = packet.at_mut::<Ipv4>(ETHERNET)?;
    header.checksum = replaced(
        replaced(header.checksum, header.total_length, total.to_be()),
        header.fragment,
        fragment,
    );
    (header.total_length, header.fragment) = (total.to_be(), fragment);
    Ok(())
}
