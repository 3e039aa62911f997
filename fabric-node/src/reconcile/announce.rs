//! Sends gratuitous ARP or an unsolicited neighbour advertisement to local workloads when an address gets another MAC
//! address.
//!
//! The datapath answers ARP and ND itself, so workloads never see a reply from the new owner of a reused address and
//! would keep a stale neighbour entry.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use datapath::ServiceSender;
use etherparse::PacketBuilder;
use overlay::name::{Mac, Vni};

use super::compile::Update;
use super::directory::Directory;

/// Per domain. Addresses are remembered after their endpoint is deleted, so churn in a huge subnet needs a bound.
const KNOWN_MAX: usize = 1 << 18;

/// RFC 4861 section 6.1.
const ND_HOP_LIMIT: u8 = 255;
pub(crate) const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
pub(crate) const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];

/// The announcer of one domain.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The last MAC address of each IP address.
    known: HashMap<(Vni, IpAddr), Mac>,
}

impl Announcer {
    /// Announces the addresses whose MAC address the applied update changed.
    pub(super) fn announce_changes(&mut self, update: &Update, directory: &Directory, sender: &ServiceSender) {
        let (forwarding, changed) = match update {
            Update::Remove => return *self = Self::default(),
            Update::Replace(forwarding) => (forwarding, None),
            Update::Change(change) => (&change.forwarding, Some(&change.stations)),
        };
        let changed = changed
            .into_iter()
            .flatten()
            .filter_map(|(at, station)| Some((at, station.as_ref()?)));
        let stations = forwarding
            .stations
            .iter()
            .chain(changed)
            .flat_map(|(at, station)| station.addresses.iter().map(|address| (*at, *address, false)))
            .filter(|((_, mac), address, _)| *address != mac.link_local());
        let routers = forwarding.networks.iter().filter_map(|(name, segment)| {
            let router = forwarding.routers.get(segment.router.as_ref()?)?;
            Some(
                router
                    .addresses
                    .get(name)?
                    .keys()
                    .map(|address| ((segment.vni, router.mac), *address, true)),
            )
        });
        let known = &mut self.known;
        if known.len() > KNOWN_MAX {
            known.clear();
        }
        for ((vni, mac), address, is_router) in stations.chain(routers.flatten()) {
            if known.insert((vni, address), mac).is_some_and(|before| before != mac) {
                let frame = match address {
                    IpAddr::V4(v4) => arp_request(mac.octets(), v4, v4),
                    IpAddr::V6(v6) => advertisement(mac.octets(), v6, is_router),
                };
                for workload in
                    directory.read().workloads.values().filter(|local| {
                        local.port.vni == vni && local.domain == forwarding.domain && local.port.mac != mac
                    })
                {
                    sender.send(workload.id, &frame);
                }
            }
        }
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
pub(crate) fn nd(from: ([u8; 6], Ipv6Addr), to: ([u8; 6], Ipv6Addr), kind: u8, head: [u8; 4], body: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    let ip = PacketBuilder::ethernet2(from.0, to.0).ipv6(from.1.octets(), to.1.octets(), ND_HOP_LIMIT);
    ip.icmpv6_raw(kind, 0, head)
        .write(&mut frame, body)
        .expect("the body is below 64 kB");
    frame
}

/// A broadcast ARP request (RFC 826).
pub(crate) fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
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
