//! Generates ICMP errors for dropped packets.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use etherparse::{Ethernet2HeaderSlice, PacketBuilder};

use crate::model::parse::ip::{Fragment, Ip};
use crate::model::parse::transport::Content;
use crate::model::port::Sender;
use crate::model::stage::owner;
use crate::model::{Reason, Verdict};
use crate::types::name::{DomainName, EndpointName};

/// The TTL or hop limit of generated packets.
const HOP_LIMIT: u8 = 64;
/// Bytes of the upper layer that are quoted.
const UPPER: usize = 8;
/// The token bucket's capacity, and the time to refill one token.
const BURST: u32 = 100;
const TOKEN_INTERVAL: Duration = Duration::from_millis(10);

/// The kind of ICMP error to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IcmpError {
    TtlExceeded,
    NoRoute,
    /// No endpoint has the destination or next hop address.
    NoHost,
    /// The packet exceeds this MTU.
    TooBig(u16),
}

/// A drop reason, with an optional ICMP error for the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) reason: Reason,
    pub(crate) error: Option<IcmpError>,
}

impl From<Reason> for Rejection {
    fn from(reason: Reason) -> Self {
        Self { reason, error: None }
    }
}

impl Rejection {
    /// A drop that sends an ICMP error.
    pub(crate) const fn with_error(reason: Reason, error: IcmpError) -> Self {
        let error = Some(error);
        Self { reason, error }
    }

    /// Builds the drop verdict for a workload's frame, with the ICMP error if the rate limit permits.
    pub(crate) fn verdict(self, limits: &mut Limits, sender: &Sender<'_>, frame: &[u8], now: Duration) -> Verdict {
        let error = self.error.and_then(|error| error.frame(sender, frame));
        let owner = (sender.domain.domain.clone(), sender.ingress.endpoint.clone());
        Verdict::Drop {
            reason: self.reason,
            error: error.filter(|_| limits.take(owner, now)),
        }
    }
}

impl IcmpError {
    fn frame(self, sender: &Sender<'_>, frame: &[u8]) -> Option<Vec<u8>> {
        let ethernet = Ethernet2HeaderSlice::from_slice(frame).ok()?;
        let ip = Ip::of(ethernet.ether_type().0, &frame[crate::model::ETHERNET..]).ok()??;
        if !may_send_error(&ip) {
            return None;
        }
        let (own, host) = (source(sender, &ip), ip.source);
        let builder = PacketBuilder::ethernet2(ethernet.destination(), ethernet.source());
        let mut out = Vec::new();
        let written = match (own, host) {
            (IpAddr::V4(own), IpAddr::V4(host)) => {
                let (kind, code, rest) = self.v4();
                let header = ip.packet.len() - ip.upper.len();
                let quote = &ip.packet[..ip.packet.len().min(header + UPPER)];
                let builder = builder.ipv4(own.octets(), host.octets(), HOP_LIMIT);
                builder.icmpv4_raw(kind, code, rest).write(&mut out, quote)
            }
            (IpAddr::V6(own), IpAddr::V6(host)) => {
                let (kind, code, rest) = self.v6();
                let quote = &ip.packet[..ip.packet.len().min(40 + UPPER)];
                let builder = builder.ipv6(own.octets(), host.octets(), HOP_LIMIT);
                builder.icmpv6_raw(kind, code, rest).write(&mut out, quote)
            }
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return None,
        };
        written.ok().map(|()| out)
    }

    /// The ICMP type, code and the four bytes after the checksum (RFC 792, RFC 1191).
    fn v4(self) -> (u8, u8, [u8; 4]) {
        match self {
            Self::TtlExceeded => (11, 0, [0; 4]),
            Self::NoRoute => (3, 0, [0; 4]),
            Self::NoHost => (3, 1, [0; 4]),
            Self::TooBig(mtu) => (3, 4, u32::from(mtu).to_be_bytes()),
        }
    }

    /// The ICMPv6 type, code and the four bytes after the checksum (RFC 4443).
    fn v6(self) -> (u8, u8, [u8; 4]) {
        match self {
            Self::TtlExceeded => (3, 0, [0; 4]),
            Self::NoRoute => (1, 0, [0; 4]),
            Self::NoHost => (1, 3, [0; 4]),
            Self::TooBig(mtu) => (2, 0, u32::from(mtu).to_be_bytes()),
        }
    }
}

fn may_send_error(ip: &Ip<'_>) -> bool {
    let later = matches!(ip.fragment, Fragment::Later { .. });
    let silent = match ip.transport().map(|transport| transport.content) {
        Some(Content::Icmp { kind, .. }) if ip.source.is_ipv4() => matches!(kind, 3 | 4 | 5 | 11 | 12),
        Some(Content::Icmp { kind, .. }) => kind < 128 || kind == 137,
        Some(Content::Ports { .. } | Content::Opaque | Content::Unknown) | None => false,
    };
    let invalid_source = ip.source.is_unspecified() || ip.source.is_multicast();
    !(later || silent || invalid_source)
}

/// The error's source address: the sender's router address, or else the packet's destination.
fn source(sender: &Sender<'_>, ip: &Ip<'_>) -> IpAddr {
    let of_family = |address: &IpAddr| address.is_ipv4() == ip.source.is_ipv4();
    let router = owner::router(sender.domain, sender.port.vni);
    let mut addresses = router
        .into_iter()
        .flat_map(|it| it.subnet_addresses(&sender.port.network));
    addresses.find(of_family).unwrap_or(ip.destination)
}

/// Per-endpoint token buckets for ICMP errors.
#[derive(Debug, Clone, Default)]
pub(crate) struct Limits(BTreeMap<(DomainName, EndpointName), Bucket>);

#[derive(Debug, Clone, Copy)]
struct Bucket {
    /// The available tokens, as the time that they take to accrue.
    tokens: Duration,
    updated_at: Duration,
}

impl Limits {
    /// An endpoint's available tokens, as the time that they take to accrue.
    pub(crate) fn tokens(&self, owner: &(DomainName, EndpointName), now: Duration) -> Duration {
        let full = TOKEN_INTERVAL * BURST;
        let held = |bucket: &Bucket| (bucket.tokens + now.saturating_sub(bucket.updated_at)).min(full);
        self.0.get(owner).map_or(full, held)
    }

    /// Takes a token, if there is one.
    fn take(&mut self, owner: (DomainName, EndpointName), now: Duration) -> bool {
        let held = self.tokens(&owner, now);
        let left = held.checked_sub(TOKEN_INTERVAL);
        let held = left.unwrap_or(held);
        self.0.insert(
            owner,
            Bucket {
                tokens: held,
                updated_at: now,
            },
        );
        left.is_some()
    }
}
