//! Neighbours on a gateway's external segment. The interface needs no address, so the segment's prefix is unknown. Addresses near
//! the external one are candidates: the daemon resolves them, and until then packets go to the next hop.

use aya_ebpf::bindings::BPF_NOEXIST;
use datapath_common::Address;
use datapath_common::gateway::OnLink;

use crate::base::address::aligned;
use crate::base::entry;
use crate::base::headers::Ethernet;
use crate::base::maps::ON_LINK;
use crate::base::owner::{mac_bytes, mac_words, same};
use crate::base::walk::Walk;
use crate::base::words::copy;

/// Whether two addresses share a /16 or a /64.
#[inline(always)]
pub fn is_near(a: &Address, b: &Address, v4: bool) -> bool {
    let ([a, b, _, c], [d, e, _, f]) = (aligned(a), aligned(b));
    if v4 {
        u32::from_be(c ^ f) >> 16 == 0
    } else {
        (a ^ d) | (b ^ e) == 0
    }
}

/// Learns the sender of a packet from the interface, if its TTL shows that no router has passed it.
#[inline(never)]
pub fn learn(walk: &mut Walk, ifindex: u32) {
    if !matches!(walk.ip.ttl, 64 | 128 | 255) || !is_near(&walk.key.source, &walk.key.destination, walk.ip.v4()) {
        return;
    }
    walk.nat.soft_state = true;
    let (key, mac) = (&mut walk.nat.neighbour, Ethernet::with(walk.flow.frame, 0).source);
    key.vni = ifindex;
    copy(&mut key.address, &walk.key.source);
    if entry::on_link(key).is_none_or(|known| !same(mac_words(&known.mac), mac)) {
        let _ = ON_LINK.insert(
            &*key,
            OnLink {
                mac: mac_bytes(mac),
                zero: 0,
                used: walk.now,
            },
            0,
        );
    }
}

/// The destination's own MAC address, if it is known. Otherwise the destination becomes a candidate.
#[inline(never)]
pub fn resolve(walk: &mut Walk, ifindex: u32) -> Option<&'static OnLink> {
    walk.nat.soft_state = true;
    let key = &mut walk.nat.neighbour;
    key.vni = ifindex;
    copy(&mut key.address, &walk.key.destination);
    let Some(known) = ON_LINK.get_ptr_mut(&*key) else {
        let _ = ON_LINK.insert(
            &*key,
            OnLink {
                mac: [0; 6],
                zero: 0,
                used: walk.now,
            },
            BPF_NOEXIST.into(),
        );
        return None;
    };
    // SAFETY: one word of the kernel's entry. If it has been recycled, another neighbour is kept a little longer.
    unsafe { core::ptr::write_volatile(&raw mut (*known).used, walk.now) };
    entry::on_link(key).filter(|it| !same(mac_words(&it.mac), [0; 3]))
}
