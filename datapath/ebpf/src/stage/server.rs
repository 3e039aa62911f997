//! What only servers send that the fabric is itself: router advertisements, DHCP.

use datapath_common::{FAMILY_SERVER, Reason, STATION_EXTERNAL, STATION_SERVER};

use crate::base::headers::protocol;
use crate::base::owner::{station, trusts};
use crate::base::walk::{IP_LATER, Walk};
use crate::parse::icmp::{self, ROUTER_ADVERTISEMENT};

/// Ports of DHCP clients (RFC 2131 section 4.1, RFC 9915 section 7.2).
const CLIENT4: u32 = 68;
const CLIENT6: u32 = 546;

/// Refuses it, unless the sender may be such a server.
#[inline(always)]
pub fn check(walk: &Walk) -> Result<(), Reason> {
    if (is_dhcp_reply(walk) || icmp::kind6(&walk.ip) == Some(ROUTER_ADVERTISEMENT)) && !is_server(walk) {
        return Err(Reason::RogueServer);
    }
    Ok(())
}

/// Whether it goes to a DHCP client's port.
#[inline(always)]
pub fn is_dhcp_reply(walk: &Walk) -> bool {
    let client = if walk.ip.v4() { CLIENT4 } else { CLIENT6 };
    let udp = walk.key.protocol == protocol::UDP.into() && !walk.ip.is(IP_LATER);
    udp && walk.key.ports & 0xffff == client
}

#[inline(never)]
fn is_server(walk: &Walk) -> bool {
    match station(walk.source_vni, walk.source_mac) {
        Some(sender) if sender.flags & STATION_EXTERNAL == 0 => sender.flags & STATION_SERVER != 0,
        _ => trusts(walk.source_vni, &walk.key.source, FAMILY_SERVER),
    }
}
