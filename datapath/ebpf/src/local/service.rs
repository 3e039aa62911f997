//! Punts to the daemon's own services: DHCP, DNS, metadata, migration and address learning. Policy does not apply to them.

use datapath_common::punt::{
    HEALTH_FIRST_PORT, KIND_ANNOUNCEMENT, KIND_DHCP, KIND_DNS, KIND_HEALTH, KIND_INTERCEPTED, KIND_LEASE,
    KIND_METADATA, KIND_NEW_MAC, KIND_STANDBY, KIND_UNRESOLVED,
};
use datapath_common::{
    Address, HERE, LIMIT_DNS, LIMIT_HEALTH, LIMIT_LEARN, LIMIT_PUNT, LIMIT_RESOLVE, NEIGHBOUR_LEARNED,
    NEIGHBOUR_ROUTER, NEIGHBOUR_SERVICE, NEIGHBOUR_SHARED, Neighbour, PORT_MORE_MACS, PORT_STANDBY, Port, Reason,
    SEGMENT_DHCP, SEGMENT_DNS, SEGMENT_INTERCEPT_DNS, SEGMENT_METADATA, SEGMENT_NAT, STATION_SECONDARY, Segment,
    sharer_family, slot,
};

use super::punt;
use crate::base::entry;
use crate::base::headers::{Ethernet, protocol};
use crate::base::owner::{self, group, mac_bytes, mac_words, neighbour, prefix, same, station};
use crate::base::packet::Packet;
use crate::base::verdict::Verdict;
use crate::base::walk::{IP_FRAGMENT, On, Walk};
use crate::conntrack::limit;
use crate::parse::icmp;

const DNS_PORT: u32 = 53;
const HTTP_PORT: u32 = 80;
const DHCP4_PORT: u32 = 67;
const DHCP6_PORT: u32 = 547;

/// Checks a frame's source MAC. Returns the port with that MAC as its own, so later stages need not know of additional ones.
#[inline(always)]
pub fn check_mac(
    packet: &Packet,
    walk: &mut Walk,
    port: &'static Port,
    frame: &Ethernet,
) -> Result<&'static Port, Reason> {
    let own = same(frame.source, mac_words(&port.mac));
    let more = port.flags & PORT_MORE_MACS != 0;
    if port.flags & PORT_STANDBY != 0 && (own || more) {
        send(packet, walk, port.endpoint, KIND_STANDBY);
        return Err(Reason::Standby);
    }
    if own {
        return Ok(port);
    }
    if !more {
        return Err(Reason::SourceMac);
    }
    walk.depends(On::Source, slot::station(port.vni, mac_bytes(frame.source)));
    match station(port.vni, frame.source) {
        Some(station) if station.peer == HERE && station.endpoint == port.endpoint => {
            return entry::port_with_mac(mac_bytes(frame.source)).ok_or(Reason::NoProgram);
        }
        Some(station) if station.flags & STATION_SECONDARY == 0 => {}
        _ => _ = send(packet, walk, port.endpoint, KIND_NEW_MAC),
    }
    Err(Reason::SourceMac)
}

/// The `KIND_*` of a DHCP, DNS or metadata request or of a reply to a health check.
#[inline(always)]
pub fn kind(walk: &Walk, port: &Port, segment: &Segment) -> Result<Option<u32>, Reason> {
    if segment.flags & (SEGMENT_DHCP | SEGMENT_DNS | SEGMENT_METADATA | SEGMENT_NAT) == 0 || walk.ip.is(IP_FRAGMENT) {
        return Ok(None);
    }
    let (udp, to) = (walk.key.protocol == protocol::UDP.into(), walk.key.ports & 0xffff);
    let dns = (udp || walk.key.protocol == protocol::TCP.into()) && to == DNS_PORT;
    let dhcp = udp && to == if walk.ip.v4() { DHCP4_PORT } else { DHCP6_PORT }
        || icmp::kind6(&walk.ip) == Some(icmp::ROUTER_SOLICITATION);
    let kind = if dns && segment.flags & SEGMENT_DNS != 0 && is_service(walk) {
        if !owner::has(port.vni, &walk.key.source, walk.ip.v4(), mac_words(&port.mac)) {
            return Err(Reason::SourceAddress);
        }
        KIND_DNS
    // A client with an outdated address must get its NAK, so the source is not checked.
    } else if dhcp
        && segment.flags & SEGMENT_DHCP != 0
        && (group(Ethernet::with(walk.flow.frame, 0).destination)
            || is_service(walk)
            || !owner::has(port.vni, &walk.key.source, walk.ip.v4(), mac_words(&port.mac)))
    {
        KIND_DHCP
    } else if segment.flags & SEGMENT_NAT != 0
        && ((udp || walk.key.protocol == protocol::TCP.into()) && to >= HEALTH_FIRST_PORT.into()
            || icmp::kind(&walk.ip) == icmp::Kind::Error)
        && is_service(walk)
    {
        KIND_HEALTH
    // The daemon checks the source.
    } else if segment.flags & SEGMENT_METADATA != 0
        && walk.key.protocol == protocol::TCP.into()
        && to == HTTP_PORT
        && is_service(walk)
    {
        KIND_METADATA
    } else {
        return Ok(None);
    };
    Ok(Some(kind))
}

/// Punts such a packet.
#[inline(always)]
pub fn take(packet: &Packet, walk: &Walk, kind: u32) -> Result<Verdict, Reason> {
    send(packet, walk, walk.owner.endpoint, kind)
        .then_some(Verdict::Taken)
        .ok_or(Reason::RateLimit)
}

/// Punts a query to another DNS server. Returns false if the packet is to be forwarded, as it is when the daemon cannot take it.
#[inline(always)]
pub fn intercept(packet: &Packet, walk: &mut Walk, segment: &Segment) -> bool {
    if segment.flags & SEGMENT_INTERCEPT_DNS == 0
        || walk.key.protocol != protocol::UDP.into()
        || walk.key.ports & 0xffff != DNS_PORT
    {
        return false;
    }
    walk.cache = false;
    !packet.is_replayed()
        && packet.segments() <= 1
        && punt::is_replayable(walk)
        && send(packet, walk, walk.owner.endpoint, KIND_INTERCEPTED)
}

#[inline(never)]
fn is_service(walk: &Walk) -> bool {
    neighbour(walk.flow.vni, &walk.key.destination)
        .is_some_and(|owner| owner.flags & (NEIGHBOUR_ROUTER | NEIGHBOUR_SERVICE) == NEIGHBOUR_ROUTER)
}

/// Reports an ARP or ND message in which the port announces a shared address, or its own address at another MAC address,
/// unless that is known already. The holder's gratuitous message is reported too: a rival's may be on its way to this host.
#[inline(always)]
pub fn announce(packet: &Packet, walk: &Walk, port: &Port, address: &Address, v4: bool, is_gratuitous: bool) {
    if is_at_other_mac(port, address, v4)
        || shared(port.vni, address, v4).is_some_and(|holder| {
            is_gratuitous
                || holder.flags & NEIGHBOUR_LEARNED == 0
                || !same(mac_words(&holder.mac), mac_words(&port.mac))
        })
    {
        send(packet, walk, port.endpoint, KIND_ANNOUNCEMENT);
    }
}

/// Whether an address is the endpoint's own, but at another of its MAC addresses than the sender's.
#[inline(never)]
pub fn is_at_other_mac(port: &Port, address: &Address, v4: bool) -> bool {
    neighbour(port.vni, address).is_some_and(|holder| {
        !same(mac_words(&holder.mac), mac_words(&port.mac))
            && owner::sharer(port.vni, address, sharer_family(port.mac, v4), holder.flags)
                .is_some_and(|sharer| same(mac_words(&sharer.mac), mac_words(&port.mac)))
    })
}

/// Reports a routed packet to a shared address that nobody announced, so that the daemon asks for it by ARP or ND.
#[inline(always)]
pub fn resolve(packet: &Packet, walk: &Walk) {
    if shared(walk.flow.vni, &walk.key.destination, walk.ip.v4())
        .is_some_and(|holder| holder.flags & NEIGHBOUR_LEARNED == 0)
    {
        send(packet, walk, walk.flow.endpoint, KIND_UNRESOLVED);
    }
}

/// Reports a DHCPv4 reply for a local endpoint, so that the daemon permits the leased address.
#[inline(always)]
pub fn snoop_lease(packet: &Packet, walk: &Walk) {
    /// The offset of `chaddr` from the UDP header.
    const CLIENT_MAC: u32 = 8 + 28;
    let mut field = [0; 8];
    if walk.ip.v4() && packet.load(walk.ip.upper + CLIENT_MAC, 8, &mut field).is_ok() {
        let [mac @ .., _, _] = field;
        if let Some(client) = station(walk.flow.vni, mac_words(&mac)).filter(|client| client.peer == HERE) {
            send(packet, walk, client.endpoint, KIND_LEASE);
        }
    }
}

/// The holder of a shared address.
#[inline(never)]
fn shared(vni: u32, address: &Address, v4: bool) -> Option<&'static Neighbour> {
    if neighbour(vni, address).is_some() {
        return None;
    }
    prefix(vni, address, v4).filter(|holder| holder.flags & NEIGHBOUR_SHARED != 0)
}

/// Punts the frame within the endpoint's limit for its kind.
#[inline(never)]
pub fn send(packet: &Packet, walk: &Walk, endpoint: u32, kind: u32) -> bool {
    let limit = match kind {
        KIND_DHCP => LIMIT_PUNT,
        KIND_DNS | KIND_INTERCEPTED | KIND_METADATA => LIMIT_DNS,
        KIND_HEALTH => LIMIT_HEALTH,
        KIND_UNRESOLVED => LIMIT_RESOLVE,
        _ => LIMIT_LEARN,
    };
    limit::take(endpoint, limit, walk.nanoseconds) && punt::write(packet, walk, endpoint, kind).is_ok()
}
