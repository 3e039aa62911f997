//! Chooses the DSCP of a tunnel's outer header.

use datapath_common::{DOMAIN_DSCP_SHIFT, DOMAIN_INHERITS_DSCP, KERNEL_DSCP, Settings};

use crate::base::headers::{ETHERNET, Ethernet, ether};
use crate::base::maps::DOMAINS;
use crate::base::packet::Packet;
use crate::base::walk::Walk;

/// The outer traffic class, without ECN, for a frame of `Walk::flow`.
#[inline(always)]
pub fn outer_class(packet: &Packet, settings: &Settings) -> u8 {
    match settings.kernel & KERNEL_DSCP {
        0 => 0,
        _ => of_domain(packet) << 2,
    }
}

#[inline(never)]
fn of_domain(packet: &Packet) -> u8 {
    let Some(domain) = Walk::resume().and_then(|walk| DOMAINS.get_ptr(&walk.flow.domain)) else {
        return 0;
    };
    // SAFETY: one word of the kernel's entry. If it has been recycled, one packet takes another queue.
    let flags = unsafe { (*domain).flags };
    if flags & DOMAIN_INHERITS_DSCP == 0 {
        return (flags >> DOMAIN_DSCP_SHIFT) as u8;
    }
    let (Ok(word), Ok(frame)) = (packet.at::<u32>(ETHERNET), packet.at::<Ethernet>(0)) else {
        return 0;
    };
    // After decapsulation the EtherType may still be the outer one, so the IP version decides.
    let word = u32::from_be(*word);
    match (frame.ether_type, word >> 28) {
        (ether::IPV4 | ether::IPV6, 4) => (word >> 18) as u8,
        (ether::IPV4 | ether::IPV6, 6) => (word >> 22) as u8,
        _ => 0,
    }
}
