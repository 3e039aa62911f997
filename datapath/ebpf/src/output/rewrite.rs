//! Applies a flow's recorded actions to the IP packet, for the pipeline and the flow cache alike.

use datapath_common::checksum::replaced;
use datapath_common::{FLOW_ROUTED, Flow, Reason};

use super::kernel;
use crate::base::headers::{ETHERNET, Ipv4};
use crate::base::packet::Packet;

/// Rewrites the IP packet behind the Ethernet header.
#[inline(always)]
pub fn apply(packet: &mut Packet, flow: &Flow, v4: bool) -> Result<(), Reason> {
    if flow.flags & FLOW_ROUTED != 0 {
        count_down(packet, v4)?;
    }
    Ok(())
}

/// Counts the TTL or hop limit down, which is more than 1.
#[inline(always)]
fn count_down(packet: &mut Packet, v4: bool) -> Result<(), Reason> {
    if !v4 {
        // Payload length, next header, hop limit.
        let word = u32::from_be(*packet.at::<u32>(ETHERNET + 4)?);
        return kernel::store(packet, ETHERNET + 4, (word - 1).to_be());
    }
    let header = packet.at_mut::<Ipv4>(ETHERNET)?;
    let old = u16::from_ne_bytes([header.ttl, header.protocol]);
    header.ttl -= 1;
    let new = u16::from_ne_bytes([header.ttl, header.protocol]);
    // The header's sum stays what it was, and with it the sum of the whole packet that a device may have computed.
    header.checksum = replaced(header.checksum, old, new);
    Ok(())
}
