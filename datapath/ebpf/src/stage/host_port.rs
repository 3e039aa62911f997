//! The transparent host port, which connects local endpoints to all of the host's addresses and to the clients that it forwards.
//!
//! A forwarded connection gets a translation that usually changes nothing, by which its replies are recognized.

use datapath_common::nat::{
    TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_RELAYED, TRANSLATION_REPLY, TRANSLATION_SNAT,
};
use datapath_common::{ROUTE_VIA, StationKey};

use super::route;
use crate::base::entry;
use crate::base::headers::protocol;
use crate::base::maps::HOST_ADDRESSES;
use crate::base::walk::Walk;
use crate::base::words::copy;
use crate::parse::icmp::{self, Kind};

/// Whether the packet comes from a client that the host forwards.
#[inline(always)]
pub fn is_forwarded(walk: &mut Walk) -> bool {
    walk.relayed && {
        copy(&mut walk.nat.table_key.address, &walk.key.source);
        find(walk).is_none()
    }
}

/// Whether a forwarded client can also reach its server through the domain, as another host does. The same source port may
/// then arrive by both ways, and the server would see one connection.
#[inline(never)]
pub fn has_way_through_domain(walk: &Walk) -> bool {
    matches!(walk.key.protocol as u8, protocol::TCP | protocol::UDP)
        && entry::source()
            .and_then(|(_, segment)| route::lookup(segment.router, &walk.key.source, walk.ip.v4()))
            .is_some_and(|route| route.kind == ROUTE_VIA)
}

/// The host port, if a routed packet is for it. Connections through a gateway stay there.
#[inline(never)]
pub fn receiver(walk: &mut Walk) -> Option<&'static StationKey> {
    const RETURNS: u32 = TRANSLATION_RELAYED | TRANSLATION_REPLY;
    let flags = if walk.nat.stateful { walk.nat.entry.flags } else { 0 };
    if flags & RETURNS == RETURNS {
        walk.nat.table_key.address = [0; 16];
    } else if flags & (TRANSLATION_INBOUND | TRANSLATION_SNAT | TRANSLATION_FLOATING) != 0
        || walk.tracked.reply && icmp::kind(&walk.ip) != Kind::Error
    {
        return None;
    } else {
        copy(&mut walk.nat.table_key.address, &walk.key.destination);
    }
    find(walk)
}

/// Whether an ICMP error is about a connection that passes the host's stack.
#[inline(always)]
pub fn is_on_path(walk: &Walk) -> bool {
    walk.relayed
        || walk.nat.stateful && walk.nat.entry.flags & (TRANSLATION_RELAYED | TRANSLATION_REPLY) == TRANSLATION_RELAYED
}

#[inline(always)]
fn find(walk: &mut Walk) -> Option<&'static StationKey> {
    let key = &mut walk.nat.table_key;
    (key.domain, key.number) = (walk.owner.domain, entry::source()?.1.router);
    // SAFETY: the entry stays readable. Routing checks that the station is in the packet's domain.
    unsafe { HOST_ADDRESSES.get(&*key) }
}
