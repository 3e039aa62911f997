//! Fragments an IPv4 packet that exceeds the MTU of its flow.

use core::mem::offset_of;

use aya_ebpf::bindings::BPF_F_INGRESS;
use aya_ebpf::helpers::{bpf_clone_redirect, bpf_l4_csum_replace};
use datapath_common::Reason;
use datapath_common::checksum::{folded, replaced};

use super::encap::DONT_FRAGMENT;
use super::kernel::{self, JUMBO, MOST_CUT, adjust_payload, checked};
use crate::base::headers::{ETHERNET, Header, Ipv4, Tcp, Udp, protocol};
use crate::base::packet::{self, Packet};
use crate::base::walk::{IP_EXTENDED, IP_FRAGMENT, IP_LATER, QUOTE, Walk};
use crate::parse::ip::MORE_FRAGMENTS4;

const HEADER: u16 = size_of::<Ipv4>() as u16;
const UPPER: u32 = ETHERNET as u32 + HEADER as u32;
/// The bounds of a first fragment. Every IPv4 link carries 68 bytes.
const PART: (u32, u32) = (68, MOST_CUT as u32);

/// More bytes than the Ethernet and IP headers have, and fewer than the smallest payload that is fragmented.
const MOVED: u32 = 40;

/// The reserved flag of IPv4 marks a fragment while it is queued.
const QUEUED: u16 = 0x8000_u16.to_be();

#[derive(Clone, Copy)]
#[repr(C)]
struct Checksum(u16);

// SAFETY: one integer, for which any bytes are valid.
unsafe impl Header for Checksum {}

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

/// Whether it belongs to a workload's own tunnel, and so cannot be fragmented here: the kernel refuses to resize it, or its inner
/// checksum is left to the hardware. Such tunnels adapt to ICMP errors even without DF.
#[inline(never)]
pub fn is_offloaded_tunnel(packet: &mut Packet, walk: &Walk) -> Result<bool, Reason> {
    const PROBE: usize = ETHERNET + offset_of!(Ipv4, checksum);
    if packet.resize(packet.len() as usize).is_err() {
        return Ok(true);
    }
    // The helper leaves the field alone exactly if the packet has an incomplete checksum.
    let before = packet.at::<Checksum>(PROBE)?.0;
    // SAFETY: the context is the program's own.
    checked(unsafe { bpf_l4_csum_replace(packet.skb(), PROBE as u32, 0, 1, size_of::<Checksum>() as u64) })?;
    let after = core::mem::replace(&mut packet.at_mut::<Checksum>(PROBE)?.0, before);
    Ok(after == before && incomplete_checksum(packet, walk)?.is_none())
}

/// The offset of the TCP or UDP checksum, if the sender has left it to the hardware.
#[inline(always)]
fn incomplete_checksum(packet: &mut Packet, walk: &Walk) -> Result<Option<usize>, Reason> {
    let field = match walk.key.protocol as u8 {
        _ if walk.ip.is(IP_FRAGMENT) => return Ok(None),
        protocol::TCP => UPPER as usize + offset_of!(Tcp, checksum),
        protocol::UDP => UPPER as usize + offset_of!(Udp, checksum),
        _ => return Ok(None),
    };
    packet.linear(UPPER as usize + MOVED as usize)?;
    let (header, length) = (packet.at::<Ipv4>(ETHERNET)?, walk.ip.end - UPPER);
    let pseudo_header = u64::from(header.source)
        + u64::from(header.destination)
        + u64::from((length + u32::from(header.protocol)).to_be());
    // An incomplete checksum is the pseudo-header's sum. If a complete one happens to equal that, it stays the same.
    Ok((packet.at::<Checksum>(field)?.0 == !folded(pseudo_header)).then_some(field))
}

/// Completes a TCP or UDP checksum that a sender on the same hypervisor left to the hardware. After fragmentation nobody could.
#[inline(never)]
pub fn complete_checksum(packet: &mut Packet, walk: &mut Walk) -> Result<(), Reason> {
    let Some(field) = incomplete_checksum(packet, walk)? else {
        return Ok(());
    };
    let total = sum_from(packet, UPPER, walk)?;
    // The kernel cancels the offload when bytes are removed past its starting point, so remove some and put them back.
    packet.load(UPPER, MOVED, &mut walk.quote)?;
    adjust_payload(packet, -(MOVED as i32))?;
    adjust_payload(packet, MOVED as i32)?;
    packet.store(UPPER, MOVED, &walk.quote)?;
    // In UDP, 0 would mean that there is no checksum.
    packet.at_mut::<Checksum>(field)?.0 = match folded(total.into()) {
        0 => 0xffff,
        checksum => checksum,
    };
    Ok(())
}

/// The sum of the IP packet's bytes from an offset on. Only the last part needs a cleared buffer, which is costly to verify.
/// The result must fit one register: LLVM 23 returns a wider one in two, which the verifier rejects.
#[inline(never)]
fn sum_from(packet: &Packet, start: u32, walk: &mut Walk) -> Result<u32, Reason> {
    let (mut total, mut offset) = (0, start);
    for _ in 0..JUMBO / QUOTE {
        if offset + QUOTE as u32 >= walk.ip.end {
            break;
        }
        packet.load(offset, QUOTE as u32, &mut walk.quote)?;
        total += u32::from(packet::sum(&mut walk.quote));
        offset += QUOTE as u32;
    }
    Ok(total + u32::from(packet.sum(offset, walk.ip.end - offset, &mut walk.quote)?))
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
    adjust_payload(packet, -i32::from(first))?;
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
