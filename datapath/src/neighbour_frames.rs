//! Builds ARP and neighbour discovery frames.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use etherparse::PacketBuilder;

/// RFC 4861 section 6.1.
const ND_HOP_LIMIT: u8 = 255;
/// The link-local group of all nodes.
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The MAC address of [`ALL_NODES`].
pub const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];

/// A gratuitous ARP request or an unsolicited neighbour advertisement.
#[must_use]
pub fn announcement(mac: [u8; 6], address: IpAddr, is_router: bool) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => arp_request(mac, v4, v4),
        IpAddr::V6(v6) => advertisement(mac, v6, is_router),
    }
}

/// An unsolicited neighbour advertisement (RFC 4861 section 7.2.6). Without the router flag, hosts would drop their
/// routes.
fn advertisement(mac: [u8; 6], target: Ipv6Addr, is_router: bool) -> Vec<u8> {
    const ADVERTISEMENT: u8 = 136;
    const ROUTER: u8 = 0x80;
    const OVERRIDE: u8 = 0x20;
    /// Type and length of the target link-layer address option.
    const OPTION: [u8; 2] = [2, 1];
    let flags = [if is_router { ROUTER | OVERRIDE } else { OVERRIDE }, 0, 0, 0];
    nd(
        (mac, target),
        (ALL_NODES_MAC, ALL_NODES),
        ADVERTISEMENT,
        flags,
        &[&target.octets()[..], &OPTION, &mac].concat(),
    )
}

/// A neighbour discovery message. `head` is the four bytes after its checksum, and `body` must fit an MTU.
#[must_use]
pub fn nd(from: ([u8; 6], Ipv6Addr), to: ([u8; 6], Ipv6Addr), kind: u8, head: [u8; 4], body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    let ip = PacketBuilder::ethernet2(from.0, to.0).ipv6(from.1.octets(), to.1.octets(), ND_HOP_LIMIT);
    ip.icmpv6_raw(kind, 0, head)
        .write(&mut frame, body)
        .expect("the body is below 64 kB");
    frame
}

/// A broadcast ARP request (RFC 826).
#[must_use]
pub fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    /// Ethertype, then: Ethernet, IPv4, their address lengths, request.
    const HEAD: [u8; 10] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1];
    [
        &[0xff; 6][..],
        &mac,
        &HEAD,
        &mac,
        &sender.octets(),
        &[0; 6],
        &target.octets(),
    ]
    .concat()
}
