//! How a provider network differs from others, in both directions.

use datapath_common::{Address, SEGMENT_PROVIDER, Segment};

use super::server;
use crate::base::headers::{Ethernet, protocol};
use crate::base::owner::{group, neighbour};
use crate::base::walk::{IP_FRAGMENT, Walk};
use crate::parse::icmp;

/// Hypervisors announce a migrated guest to the switches with this EtherType.
pub const RARP: u16 = 0x8035_u16.to_be();
/// Source port << 16 | destination port.
const DHCP4_REQUEST: u32 = 68 << 16 | 67;
const DHCP6_REQUEST: u32 = 546 << 16 | 547;

#[inline(always)]
pub fn is_provider(segment: &Segment) -> bool {
    segment.flags & SEGMENT_PROVIDER != 0
}

/// Whether a machine has the provider's labels when it uses an address. An endpoint must not gain them by sending through the
/// site's router.
#[inline(never)]
pub fn has_labels(vni: u32, address: &Address) -> bool {
    neighbour(vni, address).is_none()
}

/// Whether it is a DHCP client's message to all servers.
#[inline(never)]
pub fn is_dhcp_request(walk: &Walk) -> bool {
    walk.key.protocol == protocol::UDP.into()
        && !walk.ip.is(IP_FRAGMENT)
        && walk.key.ports == if walk.ip.v4() { DHCP4_REQUEST } else { DHCP6_REQUEST }
        && group(Ethernet::with(walk.flow.frame, 0).destination)
}

/// Whether it is a DHCP reply, router discovery, IGMP or MLD. Workloads need these to join the link, so policy does not apply.
#[inline(never)]
pub fn is_link_control(walk: &Walk) -> bool {
    !walk.ip.is(IP_FRAGMENT)
        && match icmp::kind6(&walk.ip) {
            Some(icmp::ROUTER_ADVERTISEMENT) => true,
            Some(icmp::LISTENER_QUERY..=icmp::ROUTER_SOLICITATION | icmp::LISTENER_REPORT2) => {
                group(Ethernet::with(walk.flow.frame, 0).destination)
            }
            _ if walk.ip.v4() && walk.key.protocol == protocol::IGMP.into() => {
                group(Ethernet::with(walk.flow.frame, 0).destination)
            }
            _ => server::is_dhcp_reply(walk),
        }
}
