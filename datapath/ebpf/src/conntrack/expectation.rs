//! Replies whose tuple is not the reverse of their request's: those to a broadcast or multicast request, and TFTP transfers.
//!
//! Such a reply opens a connection on behalf of the requester, so the policy must allow the requester to reach the responder.

use datapath_common::Connection;
use datapath_common::connection::{State, TFTP_PORT};

use super::connection::{find, reverse};
use super::quota;
use crate::base::headers::{Ethernet, protocol};
use crate::base::maps::HALF_OPEN;
use crate::base::nat::reverse_into;
use crate::base::owner::group;
use crate::base::walk::{IP_EARLY, Walk};
use crate::base::words::copy;
use crate::parse::icmp::{self, Kind};

/// Records a broadcast or multicast request as a half-open connection to the unspecified address.
#[inline(never)]
pub fn record(walk: &mut Walk) {
    let is_request = walk.key.protocol == protocol::UDP.into() || icmp::kind(&walk.ip) == Kind::EchoRequest;
    if !is_request || walk.ip.is(IP_EARLY) || !group(Ethernet::with(walk.flow.frame, 0).destination) {
        return;
    }
    copy(&mut walk.request, &walk.tuple);
    walk.request.destination = [0; 16];
    if let Some(entry) = HALF_OPEN.get_ptr_mut(&walk.request) {
        // SAFETY: one word of the kernel's entry, which is valid by itself.
        unsafe { core::ptr::write_volatile(&raw mut (*entry).seen, walk.now) };
    } else if quota::fair(walk) {
        let connection = Connection {
            seen: walk.now,
            state: State::first(walk.key.protocol) as u32,
            endpoint: 0,
        };
        // If it fails, the replies need a rule of their own.
        let _ = HALF_OPEN.insert(&walk.request, connection, 0);
    }
}

/// Whether a packet without a connection answers a request. If so, it becomes the responder's packet of a new connection.
#[inline(never)]
pub fn matches(walk: &mut Walk) -> bool {
    let udp = walk.key.protocol == protocol::UDP.into();
    if !udp && icmp::kind(&walk.ip) != Kind::EchoReply {
        return false;
    }
    reverse_into(&mut walk.request, &walk.tuple);
    walk.request.destination = [0; 16];
    if find(&walk.request, walk.now).is_none() {
        copy(&mut walk.request.destination, &walk.tuple.source);
        walk.request.ports = walk.request.ports & !0xffff | TFTP_PORT;
        if !udp || find(&walk.request, walk.now).is_none() {
            return false;
        }
        walk.tracked.tftp = true;
    }
    reverse(&mut walk.tuple);
    walk.tracked.reply = true;
    true
}
