//! Parses requests and builds replies. Checksums of requests are not verified, because guests offload them.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use datapath::Reason;
use etherparse::{Ethernet2Header, LaxSlicedPacket, NetSlice, PacketBuilder, SlicedPacket, TransportSlice};

pub(super) const BROADCAST: [u8; 6] = [0xff; 6];
const TTL: u8 = 64;

/// A workload's packet to a service.
pub(super) struct Request<'a> {
    /// The request's addresses, swapped for the reply.
    pub(super) reply: Envelope,
    pub(super) payload: Payload<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Payload<'a> {
    Udp(&'a [u8]),
    /// `packet` starts at the IP header.
    Tcp {
        packet: &'a [u8],
        syn: bool,
    },
    Icmp6,
}

/// The addresses of a reply. Both IP addresses are of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Envelope {
    pub(super) from_mac: [u8; 6],
    pub(super) to_mac: [u8; 6],
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
}

impl<'a> Request<'a> {
    pub(super) fn parse(frame: &'a [u8]) -> Result<Self, Reason> {
        let (ethernet, packet) = Ethernet2Header::from_slice(frame).map_err(|_| Reason::ServiceMalformed)?;
        let sliced = SlicedPacket::from_ip(packet).map_err(|_| Reason::ServiceMalformed)?;
        let (client, server) = addresses(&sliced).ok_or(Reason::ServiceMalformed)?;
        let (client_port, server_port, payload) = match sliced.transport {
            Some(TransportSlice::Udp(udp)) => (udp.source_port(), udp.destination_port(), Payload::Udp(udp.payload())),
            Some(TransportSlice::Tcp(tcp)) => (
                tcp.source_port(),
                tcp.destination_port(),
                Payload::Tcp {
                    packet,
                    syn: tcp.syn() && !tcp.ack(),
                },
            ),
            Some(TransportSlice::Icmpv6(_)) => (0, 0, Payload::Icmp6),
            _ => return Err(Reason::ServiceMalformed),
        };
        let reply = Envelope {
            from_mac: ethernet.destination,
            to_mac: ethernet.source,
            from: (server, server_port).into(),
            to: (client, client_port).into(),
        };
        Ok(Self { reply, payload })
    }
}

impl Envelope {
    /// The envelope of the UDP datagram that its receiver quotes in an ICMP error.
    pub(super) fn of_unreachable(frame: &[u8]) -> Option<Self> {
        let (ethernet, packet) = Ethernet2Header::from_slice(frame).ok()?;
        let sliced = SlicedPacket::from_ip(packet).ok()?;
        let (receiver, sender) = addresses(&sliced)?;
        let quoted = match sliced.transport? {
            TransportSlice::Icmpv4(icmp) => icmp.payload(),
            TransportSlice::Icmpv6(icmp) => icmp.payload(),
            _ => return None,
        };
        let TransportSlice::Udp(udp) = LaxSlicedPacket::from_ip(quoted).ok()?.transport? else {
            return None;
        };
        Some(Self {
            from_mac: ethernet.destination,
            to_mac: ethernet.source,
            from: (sender, udp.source_port()).into(),
            to: (receiver, udp.destination_port()).into(),
        })
    }

    /// A UDP datagram. The payload must fit an MTU.
    pub(super) fn udp(&self, payload: &[u8]) -> Vec<u8> {
        let ethernet = PacketBuilder::ethernet2(self.from_mac, self.to_mac);
        let ip = match (self.from.ip(), self.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), TTL),
            (from, to) => ethernet.ipv6(ipv6(from).octets(), ipv6(to).octets(), TTL),
        };
        let udp = ip.udp(self.from.port(), self.to.port());
        let mut frame = Vec::with_capacity(udp.size(payload.len()));
        udp.write(&mut frame, payload).expect("the payload is below 64 kB");
        frame
    }

    /// Wraps a complete IP packet in an Ethernet frame.
    pub(super) fn ethernet(&self, packet: &[u8]) -> Vec<u8> {
        let ether_type = if self.to.is_ipv4() { [0x08, 0x00] } else { [0x86, 0xdd] };
        [&self.to_mac[..], &self.from_mac, &ether_type, packet].concat()
    }
}

/// The source and the destination.
fn addresses(packet: &SlicedPacket<'_>) -> Option<(IpAddr, IpAddr)> {
    match &packet.net {
        Some(NetSlice::Ipv4(ip)) => Some((ip.header().source().into(), ip.header().destination().into())),
        Some(NetSlice::Ipv6(ip)) => Some((ip.header().source().into(), ip.header().destination().into())),
        _ => None,
    }
}

fn ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}

/// The octets of those addresses that are of one family.
pub(super) fn octets<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>, family: fn(&IpAddr) -> bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for address in addresses.into_iter().filter(|address| family(address)) {
        match address {
            IpAddr::V4(v4) => bytes.extend(v4.octets()),
            IpAddr::V6(v6) => bytes.extend(v6.octets()),
        }
    }
    bytes
}

/// A name in DNS wire format (RFC 1035 section 3.1).
pub(super) fn dns_name(name: &str) -> Vec<u8> {
    name.split('.')
        .chain([""])
        .flat_map(|label| std::iter::once(label.len() as u8).chain(label.bytes()))
        .collect()
}
