//! Clamps the MSS that a workload offers to the outside, where ICMP errors may not reach the peer. Containers inside a guest
//! often assume a larger MTU than the network has.

use aya_ebpf::helpers::bpf_l4_csum_replace;
use core::mem::offset_of;

use crate::base::headers::{Ipv4, Ipv6, Tcp};
use crate::base::packet::Packet;
use crate::base::walk::Walk;

const END: u8 = 0;
const NOP: u8 = 1;
const MSS: u8 = 2;
/// The position of the header length in the TCP header.
const DATA_OFFSET: u32 = 12;
/// The usual stacks put the MSS first.
const OPTIONS_MAX: usize = 6;

/// Lowers the MSS of a SYN or SYN-ACK to what fits `Flow::mtu`.
#[inline(never)]
pub fn clamp(packet: &mut Packet, walk: &Walk) -> Option<()> {
    let (tcp, mut option) = (walk.ip.upper, [0; 4]);
    packet.load(tcp + DATA_OFFSET, 4, &mut option).ok()?;
    let (mut offset, end) = (size_of::<Tcp>() as u32, u32::from(option[0] >> 4) * 4);
    for _ in 0..OPTIONS_MAX {
        (offset + 4 <= end).then_some(())?;
        packet.load(tcp + offset, 4, &mut option).ok()?;
        match option {
            [MSS, 4, high, low] => return lower(packet, walk, offset + 2, u16::from_be_bytes([high, low])),
            [END, ..] => break,
            [NOP, ..] => offset += 1,
            [_, length, ..] => offset += u32::from(length),
        }
    }
    None
}

#[inline(always)]
fn lower(packet: &mut Packet, walk: &Walk, offset: u32, offered: u16) -> Option<()> {
    let headers = size_of::<Tcp>()
        + if walk.ip.v4() {
            size_of::<Ipv4>()
        } else {
            size_of::<Ipv6>()
        };
    let largest = walk
        .flow
        .mtu
        .checked_sub(headers as u32)
        .filter(|largest| *largest < offered.into())? as u16;
    packet.store(walk.ip.upper + offset, 2, &largest.to_be_bytes()).ok()?;
    // At an odd offset, the checksum takes the bytes in the other order.
    let summed = |mss: u16| {
        u64::from(if offset.is_multiple_of(2) {
            mss.to_be()
        } else {
            mss.to_le()
        })
    };
    let checksum = walk.ip.upper + offset_of!(Tcp, checksum) as u32;
    // SAFETY: the context is the program's own, and the helper checks the offset.
    unsafe { bpf_l4_csum_replace(packet.skb(), checksum, summed(offered), summed(largest), 2) };
    Some(())
}
