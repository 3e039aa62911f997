//! A gateway node's own frames on the external segment: next hop probes, announcements and heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use datapath_common::probe::PROBE_ETHER_TYPE;
use etherparse::PacketBuilder;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use overlay::name::Mac;

use super::election::Heartbeat;
use crate::neighbour_frames::{ALL_NODES, arp_request};
use crate::sys::packet_socket::PacketSocket;

const BROADCAST: [u8; 6] = [0xff; 6];

/// Multicast memberships per socket. Under Linux 6.1, `net.core.optmem_max` allows about 365.
const GROUPS_PER_SOCKET: usize = 128;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The Router and Override flags.
const UNSOLICITED: u8 = 0xa0;

#[derive(Debug)]
pub(super) struct Segment {
    pub(super) ifindex: u32,
    pub(super) mac: Mac,
    arp: PacketSocket,
    /// A separate socket, so that a busy segment's ARP requests cannot displace the next hops' replies.
    arp_requests: PacketSocket,
    nd: PacketSocket,
    heartbeats: PacketSocket,
    /// Sockets that only hold the multicast memberships.
    groups: Vec<UdpSocket>,
}

impl Segment {
    pub(super) fn open(ifindex: u32, mac: Mac) -> io::Result<Self> {
        Ok(Self {
            ifindex,
            mac,
            // Each socket's filter accepts one ARP operation or ICMPv6 type.
            arp: PacketSocket::open(ifindex, 0x0806, &[(21, 2)])?,
            arp_requests: PacketSocket::open(ifindex, 0x0806, &[(21, 1)])?,
            nd: PacketSocket::open(ifindex, 0x86dd, &[(20, 58), (54, ADVERTISEMENT)])?,
            heartbeats: PacketSocket::open(ifindex, PROBE_ETHER_TYPE, &[])?,
            groups: Vec::new(),
        })
    }

    /// Joins the solicited-node groups of these addresses, so that the NIC and snooping switches pass their neighbour
    /// solicitations.
    pub(super) fn listen_for(&mut self, addresses: &BTreeSet<IpAddr>) {
        let groups = addresses.iter().filter_map(|address| match address {
            IpAddr::V6(v6) => Some(solicited_node(*v6)),
            IpAddr::V4(_) => None,
        });
        let join = |groups: &[Ipv6Addr]| -> io::Result<UdpSocket> {
            let socket = UdpSocket::from(socket(
                AddressFamily::Inet6,
                SockType::Datagram,
                SockFlag::SOCK_CLOEXEC,
                None,
            )?);
            groups
                .iter()
                .try_for_each(|group| socket.join_multicast_v6(group, self.ifindex))?;
            Ok(socket)
        };
        let groups = Vec::from_iter(BTreeSet::from_iter(groups));
        match groups.chunks(GROUPS_PER_SOCKET).map(join).collect() {
            Ok(sockets) => self.groups = sockets,
            Err(error) => tracing::warn!(%error, "cannot join the solicited-node groups of the external addresses"),
        }
    }

    /// Asks a neighbour for its MAC address, by unicast if that is known. ARP without a sender is a probe (RFC 5227).
    pub(super) fn probe(&self, hop: IpAddr, known: Option<[u8; 6]>, sender: Option<Ipv4Addr>) {
        match hop {
            IpAddr::V4(hop) => self.arp(known.unwrap_or(BROADCAST), sender.unwrap_or(Ipv4Addr::UNSPECIFIED), hop),
            IpAddr::V6(hop) => self.nd(
                known.map_or_else(|| group(solicited_node(hop)), |mac| (mac, hop)),
                SOLICITATION,
                hop,
            ),
        }
    }

    /// The neighbours that replied since the last call.
    pub(super) fn replies(&self) -> BTreeMap<IpAddr, [u8; 6]> {
        let arp = self.arp.receive().map(|frame| arp_sender(&frame));
        // A VRRP router's virtual MAC is in the option, which a reply to a unicast may lack.
        let nd = self.nd.receive().map(|frame| {
            (
                field::<16>(&frame, 62).into(),
                field(&frame, if frame[78] == 2 { 80 } else { 6 }),
            )
        });
        arp.chain(nd).collect()
    }

    /// The senders of ARP requests since the last call, gratuitous ones included.
    pub(super) fn requesters(&self) -> BTreeMap<IpAddr, [u8; 6]> {
        self.arp_requests.receive().map(|frame| arp_sender(&frame)).collect()
    }

    /// Sends a gratuitous ARP request or an unsolicited neighbour advertisement.
    pub(super) fn announce(&self, address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.arp(BROADCAST, address, address),
            IpAddr::V6(address) => self.nd(group(ALL_NODES), ADVERTISEMENT, address),
        }
    }

    /// The payload is the uplink's ID and a byte each for position, level and isolation.
    pub(super) fn send_heartbeat(&self, uplink: u64, own: Heartbeat) {
        let state = [own.position as u8, own.level, own.isolated.into()];
        self.heartbeats.send(
            &[
                &BROADCAST[..],
                &own.mac,
                &PROBE_ETHER_TYPE.to_be_bytes(),
                &uplink.to_be_bytes(),
                &state,
            ]
            .concat(),
        );
    }

    pub(super) fn heartbeats(&self, uplink: u64) -> Vec<Heartbeat> {
        let frames = self
            .heartbeats
            .receive()
            .filter(|frame| field(frame, 14) == uplink.to_be_bytes());
        frames
            .map(|frame| Heartbeat {
                position: frame[22].into(),
                level: frame[23],
                isolated: frame[24] != 0,
                mac: field(&frame, 6),
            })
            .collect()
    }

    fn arp(&self, to: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) {
        let broadcast = arp_request(self.mac.octets(), sender, target);
        self.arp.send(&[&to, &broadcast[to.len()..]].concat());
    }

    fn nd(&self, to: ([u8; 6], Ipv6Addr), kind: u8, target: Ipv6Addr) {
        let (flags, option) = if kind == SOLICITATION { (0, 1) } else { (UNSOLICITED, 2) };
        let (mut frame, body) = (
            Vec::new(),
            [&target.octets()[..], &[option, 1], &self.mac.octets()].concat(),
        );
        let ip =
            PacketBuilder::ethernet2(self.mac.octets(), to.0).ipv6(self.mac.link_local().octets(), to.1.octets(), 255);
        ip.icmpv6_raw(kind, 0, [flags, 0, 0, 0])
            .write(&mut frame, &body)
            .expect("the body has 24 bytes");
        self.nd.send(&frame);
    }
}

fn arp_sender(frame: &[u8]) -> (IpAddr, [u8; 6]) {
    (field::<4>(frame, 28).into(), field(frame, 22))
}

fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | a, b)
}

fn group(address: Ipv6Addr) -> ([u8; 6], Ipv6Addr) {
    let [.., a, b, c, d] = address.octets();
    ([0x33, 0x33, a, b, c, d], address)
}

fn field<const N: usize>(frame: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| frame[offset + index])
}
