//! Addresses that no packet of a workload may carry (RFC 1122 section 3.2.1.3, RFC 6890): table M of the reference model.

use datapath_common::{Address, Reason};

use crate::base::address;
use crate::base::headers::{Ethernet, protocol};
use crate::base::owner::group as is_group;
use crate::base::walk::{IP_LATER, Walk};
use crate::parse::icmp;

const DHCP_SERVER: u32 = 67;

/// Refuses them. `everybody`: the frame goes to all of its segment, where group addresses belong, and who has no address
/// yet may speak.
#[inline(always)]
pub fn check(walk: &Walk, everybody: bool) -> Result<(), Reason> {
    let (source, destination) = (&walk.key.source, &walk.key.destination);
    let v4 = walk.ip.v4();
    let wrong_destination = nobodys(destination, v4) && !(everybody && group(destination, v4));
    let wrong_source = nobodys(source, v4) && !(everybody && unspecified(source, v4));
    // A hairpinned packet may have one external address at both ends.
    if wrong_destination || wrong_source || address::same(source, destination) && !walk.nat.inbound {
        return Err(Reason::Martian);
    }
    Ok(())
}

/// Whether nobody can be reached at it alone.
#[inline(always)]
fn nobodys(address: &Address, v4: bool) -> bool {
    if v4 { nobodys4(address[12]) } else { nobodys6(address) }
}

/// This network, loopback, multicast, reserved and broadcast.
#[inline(always)]
fn nobodys4(first: u8) -> bool {
    matches!(first, 0 | 127 | 224..)
}

/// Unspecified, loopback, multicast; and what pretends to be IPv4, for which it would be taken from here on.
#[inline(always)]
fn nobodys6(address: &Address) -> bool {
    let words = address::words(address);
    let low = words[0] | words[1] | words[2] == 0 && u32::from_be(words[3]) <= 1;
    low || address[0] == 0xff || address::pretends(address)
}

/// Multicast, and IPv4's limited broadcast.
#[inline(always)]
fn group(destination: &Address, v4: bool) -> bool {
    if v4 {
        matches!(destination[12], 224..=239) || address::words(destination)[3] == u32::MAX
    } else {
        destination[0] == 0xff
    }
}

#[inline(always)]
fn unspecified(source: &Address, v4: bool) -> bool {
    let words = address::words(source);
    words[3] == 0 && (v4 || words[0] | words[1] | words[2] == 0)
}

/// Whether it is a message to a group from a host that has no address yet.
#[inline(always)]
pub fn nameless(walk: &Walk, frame: &Ethernet, kind: Option<u8>) -> bool {
    let permitted = match walk.ip.v4() {
        true => {
            walk.key.protocol == protocol::UDP.into() && !walk.ip.is(IP_LATER) && walk.key.ports & 0xffff == DHCP_SERVER
        }
        false => kind.is_some_and(icmp::without_address),
    };
    permitted && unspecified(&walk.key.source, walk.ip.v4()) && is_group(frame.destination)
}
