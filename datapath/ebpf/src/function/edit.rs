//! Applies the edits that a function requested, once they are validated.

use core::mem::offset_of;

use aya_ebpf::bindings::BPF_F_MARK_MANGLED_0;
use datapath_common::Reason;
use datapath_common::abi::{Context, Edit, Headers};
use datapath_common::checksum::replaced;

use crate::base::headers::{ETHERNET, Ipv4, Tcp, Udp, protocol};
use crate::base::packet::Packet;
use crate::output::{kernel, translate};

#[inline(never)]
pub fn apply(packet: &mut Packet, headers: &mut Headers, context: &mut Context) -> Result<(), Reason> {
    if context.set_dscp != 0 && headers.ip_version != 0 {
        headers.dscp = context.set_dscp as u8 & 0x3f;
        set_dscp(packet, headers)?;
    }
    for (index, edit) in context.edits.iter_mut().enumerate() {
        if index < context.edit_count.into() {
            overwrite(packet, headers, edit)?;
        }
    }
    Ok(())
}

#[inline(always)]
fn set_dscp(packet: &mut Packet, headers: &Headers) -> Result<(), Reason> {
    if headers.ip_version == 6 {
        let word = u32::from_be(*packet.at::<u32>(ETHERNET)?);
        return kernel::store(
            packet,
            ETHERNET,
            (word & !(0x3f << 22) | u32::from(headers.dscp) << 22).to_be(),
        );
    }
    let header = packet.at_mut::<Ipv4>(ETHERNET)?;
    let class = headers.dscp << 2 | header.traffic_class & 0b11;
    header.checksum = replaced(
        header.checksum,
        u16::from(header.traffic_class).to_be(),
        u16::from(class).to_be(),
    );
    header.traffic_class = class;
    Ok(())
}

#[inline(never)]
fn overwrite(packet: &mut Packet, headers: &Headers, edit: &mut Edit) -> Result<(), Reason> {
    #[repr(align(8))]
    struct Buffer([u8; 32]);
    let old = packet.sum(edit.offset, edit.length, &mut Buffer([0; 32]).0)?;
    packet.store(edit.offset, edit.length, &edit.bytes)?;
    let new = packet.sum(edit.offset, edit.length, &mut edit.bytes)?;
    // At an odd offset the bytes of the sum are swapped (RFC 1071).
    add_to_checksum(
        packet,
        headers,
        (u64::from(!old) + u64::from(new)) << (edit.offset % 2 * 8),
        0,
    )
}

/// Updates the TCP or UDP checksum.
#[inline(always)]
pub fn add_to_checksum(packet: &mut Packet, headers: &Headers, change: u64, flags: u32) -> Result<(), Reason> {
    let (offset, optional) = match headers.protocol {
        protocol::TCP => (offset_of!(Tcp, checksum), 0),
        _ => (offset_of!(Udp, checksum), BPF_F_MARK_MANGLED_0),
    };
    translate::adjust(
        packet,
        usize::from(headers.transport) + offset,
        change,
        flags | optional,
    )
}
