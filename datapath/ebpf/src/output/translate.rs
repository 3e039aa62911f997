//! Rewrites addresses and ports, also in the packet that an ICMP error quotes. Checksums are updated incrementally (RFC 1624).

use core::mem::offset_of;
use core::ptr;

use aya_ebpf::bindings::{BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR, BPF_F_RECOMPUTE_CSUM};
use aya_ebpf::helpers::{bpf_l3_csum_replace, bpf_l4_csum_replace, bpf_skb_store_bytes};
use datapath_common::checksum::{folded, replaced};
use datapath_common::{Address, Reason};

use super::kernel::checked;
use crate::base::address::{self, aligned};
use crate::base::headers::{ETHERNET, Icmp, Ipv4, Ipv6, Tcp, Udp, protocol};
use crate::base::packet::Packet;
use crate::base::walk::{IP_EXTENDED, IP_LATER, Walk};
use crate::parse::icmp::{self, Kind};
use crate::parse::transport::is_icmp;

/// Changes `Walk::key` to `Flow::actions` in the IP packet behind the Ethernet header.
#[inline(always)]
pub fn apply(packet: &mut Packet, walk: &Walk) -> Result<(), Reason> {
    let (old, new, v4) = (&walk.key, &walk.flow.actions, walk.ip.v4());
    let addresses;
    if v4 {
        let (source, destination) = (aligned(&new.source)[3], aligned(&new.destination)[3]);
        let header = packet.at_mut::<Ipv4>(ETHERNET)?;
        addresses = difference(header.source, source) + difference(header.destination, destination);
        (header.source, header.destination) = (source, destination);
        header.checksum = replaced(header.checksum, 0, !folded(addresses));
    } else {
        addresses =
            address_difference(&old.source, &new.source) + address_difference(&old.destination, &new.destination);
        store(
            packet,
            ETHERNET + offset_of!(Ipv6, source),
            &new.source,
            BPF_F_RECOMPUTE_CSUM,
        )?;
        store(
            packet,
            ETHERNET + offset_of!(Ipv6, destination),
            &new.destination,
            BPF_F_RECOMPUTE_CSUM,
        )?;
    }
    let Some(checksum) = checksum_offset(old.protocol, v4).filter(|_| !walk.ip.is(IP_LATER)) else {
        return Ok(());
    };
    let upper = offset(walk, walk.ip.upper);
    let (optional, complete) = if old.protocol == protocol::UDP.into() {
        (BPF_F_MARK_MANGLED_0, complete_udp_checksum(packet, walk, upper))
    } else {
        (0, 0)
    };
    if old.protocol != protocol::ICMP.into() && folded(addresses) != 0 {
        adjust(packet, upper + checksum, addresses, BPF_F_PSEUDO_HDR | optional)?;
    }
    let mut ports = 0;
    if old.ports != new.ports {
        ports = set_ports(packet, upper, is_icmp(old.protocol, v4), (old.ports, new.ports))?;
        adjust(packet, upper + checksum, ports, optional)?;
    }
    if complete != 0 {
        // A tunnel's checksum is complete while its inner one is offloaded. The kernel then updates it as if it were offloaded too.
        let updated = replaced(complete, 0, !folded(addresses + ports));
        store(
            packet,
            upper + checksum,
            &if updated == 0 { 0xffff } else { updated },
            0,
        )?;
    }
    if icmp::kind(&walk.ip) == Kind::Error && walk.nat.translated {
        quote(packet, walk)?;
    }
    Ok(())
}

/// The UDP checksum, or 0 if there is none or it is offloaded, in which case it holds only the sum of the pseudo-header.
#[inline(never)]
fn complete_udp_checksum(packet: &Packet, walk: &Walk, upper: usize) -> u16 {
    let mut fields = [0; 4];
    let offset = (upper + offset_of!(Udp, length)) as u32;
    if packet.segment() != 0 || walk.ip.is(IP_EXTENDED) || packet.load(offset, 4, &mut fields).is_err() {
        return 0;
    }
    let [length, checksum] = [[fields[0], fields[1]], [fields[2], fields[3]]].map(u16::from_ne_bytes);
    let pseudo_header = address::sum(&walk.key.source)
        + address::sum(&walk.key.destination)
        + u64::from(length)
        + u64::from(u16::from(protocol::UDP).to_be());
    if checksum == !folded(pseudo_header) {
        0
    } else {
        checksum
    }
}

/// Rewrites the quoted packet, which travelled in the opposite direction (RFC 5508 REQ-4 and REQ-5).
#[inline(never)]
fn quote(packet: &mut Packet, walk: &Walk) -> Result<(), Reason> {
    let (old, new, v4) = (&walk.nat.subject, &walk.nat.leaves, walk.ip.v4());
    let (message, upper) = (offset(walk, walk.ip.upper), offset(walk, walk.nat.quoted_upper));
    let header = message + size_of::<Icmp>();
    let addresses =
        address_difference(&old.source, &new.source) + address_difference(&old.destination, &new.destination);
    let mut changes = 0;
    if v4 {
        store(
            packet,
            header + offset_of!(Ipv4, source),
            &[aligned(&new.destination)[3], aligned(&new.source)[3]],
            0,
        )?;
        let checksum = (header + offset_of!(Ipv4, checksum)) as u32;
        // SAFETY: the context is the program's own, and the helper checks the offset.
        checked(unsafe { bpf_l3_csum_replace(packet.skb(), checksum, 0, (!folded(addresses)).into(), 2) })?;
    } else {
        store(packet, header + offset_of!(Ipv6, source), &new.destination, 0)?;
        store(packet, header + offset_of!(Ipv6, destination), &new.source, 0)?;
        changes += addresses;
    }
    if let Some(checksum) = checksum_offset(old.protocol, v4) {
        let ports = set_ports(
            packet,
            upper,
            is_icmp(old.protocol, v4),
            (old.ports.rotate_left(16), new.ports.rotate_left(16)),
        )?;
        changes += ports;
        let mut before = [0; 2];
        if upper + checksum + 2 <= offset(walk, walk.ip.end) {
            packet.load((upper + checksum) as u32, 2, &mut before)?;
        }
        if let before @ 1.. = u16::from_ne_bytes(before) {
            let pseudo = if old.ip_protocol() == protocol::ICMP.into() {
                0
            } else {
                addresses
            };
            let after = replaced(before, 0, !folded(pseudo + ports));
            store(packet, upper + checksum, &after, 0)?;
            changes += difference(before.into(), after.into());
        }
    }
    adjust(packet, message + offset_of!(Icmp, checksum), changes, 0)
}

/// Writes both ports, or an echo's identifier, and returns the change of the sum.
#[inline(always)]
fn set_ports(packet: &mut Packet, upper: usize, echo: bool, (old, new): (u32, u32)) -> Result<u64, Reason> {
    if echo {
        let (old, new) = ((old as u16).to_be(), (new as u16).to_be());
        store(packet, upper + offset_of!(Icmp, rest), &new, 0)?;
        return Ok(difference(old.into(), new.into()));
    }
    const PLAIN: usize = ETHERNET + size_of::<Ipv4>();
    match packet.at_mut::<Udp>(PLAIN) {
        Ok(header) if upper == PLAIN => {
            (header.source, header.destination) = (((new >> 16) as u16).to_be(), (new as u16).to_be())
        }
        _ => store(packet, upper, &new.to_be(), 0)?,
    }
    Ok(difference(old.to_be(), new.to_be()))
}

/// Converts an offset in the packet as it arrived to one in the packet without its tunnel.
#[inline(always)]
fn offset(walk: &Walk, arrived: u32) -> usize {
    (arrived - walk.ip.start) as usize + ETHERNET
}

#[inline(always)]
fn checksum_offset(number: u32, v4: bool) -> Option<usize> {
    match number as u8 {
        protocol::TCP => Some(offset_of!(Tcp, checksum)),
        protocol::UDP => Some(offset_of!(Udp, checksum)),
        _ => is_icmp(number, v4).then_some(offset_of!(Icmp, checksum)),
    }
}

#[inline(always)]
fn difference(old: u32, new: u32) -> u64 {
    u64::from(!old) + u64::from(new)
}

#[inline(always)]
fn address_difference(old: &Address, new: &Address) -> u64 {
    let ([a, b, c, d], [e, f, g, h]) = (aligned(old), aligned(new));
    difference(a, e) + difference(b, f) + difference(c, g) + difference(d, h)
}

/// Updates a transport checksum through the kernel, which knows whether it is offloaded.
#[inline(always)]
pub fn adjust(packet: &mut Packet, offset: usize, change: u64, flags: u32) -> Result<(), Reason> {
    // SAFETY: the context is the program's own, and the helper checks the offset.
    checked(unsafe {
        bpf_l4_csum_replace(
            packet.skb(),
            offset as u32,
            0,
            (!folded(change)).into(),
            (flags | 2).into(),
        )
    })
}

#[inline(always)]
fn store<T>(packet: &mut Packet, offset: usize, value: &T, flags: u32) -> Result<(), Reason> {
    let (from, bytes) = (ptr::from_ref(value).cast(), size_of::<T>() as u32);
    // SAFETY: the value has that many bytes, and the helper checks the offset.
    checked(unsafe { bpf_skb_store_bytes(packet.skb().cast(), offset as u32, from, bytes, flags.into()) })
}
