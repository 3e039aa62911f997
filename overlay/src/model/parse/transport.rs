//! Parses transport headers.

use std::net::{IpAddr, Ipv6Addr};

use super::ip::{Fragment, Ip};

/// Valid only in IPv4.
pub(crate) const ICMP: u8 = 1;
pub(crate) const TCP: u8 = 6;
pub(crate) const UDP: u8 = 17;
/// Valid only in IPv6.
pub(crate) const ICMPV6: u8 = 58;
const SCTP: u8 = 132;

/// Flags of TCP (RFC 9293 section 3.1).
pub(crate) const FIN: u8 = 0x01;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

/// An upper-layer header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transport {
    pub(crate) protocol: u8,
    pub(crate) content: Content,
}

/// The protocol-specific fields of an upper-layer header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    /// TCP, UDP, SCTP.
    Ports { source: u16, destination: u16 },
    /// ICMP of the packet's family.
    Icmp { kind: u8, code: u8, identifier: u16 },
    /// Anything else.
    Opaque,
    /// Not known: the first fragment has not arrived.
    Unknown,
}

/// The class of an ICMP message, for connection tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Message {
    /// An echo request with this identifier.
    Request(u16),
    /// An echo reply with this identifier.
    Reply(u16),
    /// An error.
    Error,
    /// None of these.
    Other,
}

impl Transport {
    /// Parses an upper-layer header. Returns `None` if it is too short.
    pub(crate) fn of(protocol: u8, v4: bool, upper: &[u8]) -> Option<Self> {
        let icmp = protocol == if v4 { ICMP } else { ICMPV6 };
        let content = match (protocol, upper) {
            (TCP | UDP | SCTP, &[a, b, c, d, _, _, _, _, ..]) => Content::Ports {
                source: u16::from_be_bytes([a, b]),
                destination: u16::from_be_bytes([c, d]),
            },
            (TCP | UDP | SCTP, _) => return None,
            (_, &[kind, code, _, _, ref rest @ ..]) if icmp => Content::Icmp {
                kind,
                code,
                identifier: rest.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes)),
            },
            _ if icmp => return None,
            _ => Content::Opaque,
        };
        Some(Self { protocol, content })
    }

    /// Classifies an ICMP message. Returns `None` for other protocols.
    pub(crate) fn message(self) -> Option<Message> {
        let Content::Icmp { kind, identifier, .. } = self.content else {
            return None;
        };
        let v6 = self.protocol == ICMPV6;
        Some(match (v6, kind) {
            (false, 8) | (true, 128) => Message::Request(identifier),
            (false, 0) | (true, 129) => Message::Reply(identifier),
            (false, 3 | 11 | 12) | (true, 1..=4) => Message::Error,
            _ => Message::Other,
        })
    }

    /// Source and destination port, echo's identifier twice, or zeros.
    fn ports(self) -> (u16, u16) {
        match (self.content, self.message()) {
            (Content::Ports { source, destination }, _) => (source, destination),
            (_, Some(Message::Request(identifier) | Message::Reply(identifier))) => (identifier, identifier),
            _ => (0, 0),
        }
    }

    /// Whether the packet is addressed to the DHCPv4 server port.
    pub(crate) fn is_dhcp4_request(self) -> bool {
        self.protocol == UDP && self.ports().1 == 67
    }

    /// Whether the packet is a router advertisement or a DHCP server's reply (P10, T11).
    pub(crate) fn is_ra_or_dhcp_reply(self, v4: bool) -> bool {
        let client = if v4 { 68 } else { 546 };
        match (self.protocol, self.content) {
            (ICMPV6, Content::Icmp { kind, .. }) => kind == 134,
            (UDP, Content::Ports { destination, .. }) => destination == client,
            _ => false,
        }
    }
}

/// The 5-tuple of one direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tuple {
    pub(crate) protocol: u8,
    pub(crate) source: (IpAddr, u16),
    pub(crate) destination: (IpAddr, u16),
}

impl Tuple {
    pub(crate) fn of(source: IpAddr, destination: IpAddr, transport: Transport) -> Self {
        let (from, to) = transport.ports();
        Self {
            protocol: transport.protocol,
            source: (source, from),
            destination: (destination, to),
        }
    }

    /// The key of a broadcast or multicast request, which any address may answer.
    pub(crate) fn with_any_destination(self) -> Self {
        Self {
            destination: (Ipv6Addr::UNSPECIFIED.into(), self.destination.1),
            ..self
        }
    }

    /// The TFTP request that this transfer would belong to.
    pub(crate) fn to_tftp(self) -> Self {
        Self {
            destination: (self.destination.0, 69),
            ..self
        }
    }

    /// The tuple of the opposite direction.
    pub(crate) fn reversed(self) -> Self {
        Self {
            source: self.destination,
            destination: self.source,
            ..self
        }
    }
}

/// The FIN, SYN, RST and ACK flags of a TCP packet. A later fragment has none.
pub(crate) fn tcp_flags(ip: &Ip<'_>) -> Option<u8> {
    let later = matches!(ip.fragment, Fragment::Later { .. });
    let flags = *ip.upper.get(13)?;
    (ip.protocol == TCP && !later).then_some(flags & (FIN | SYN | RST | ACK))
}
