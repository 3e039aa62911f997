//! Parses addresses and address ranges in user input.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv4Subnets, Ipv6AddrRange, Ipv6Subnets};

/// Parses one address, optionally in brackets or with its subnet's prefix length. Rejects a subnet such as
/// `10.0.0.0/24`.
pub(crate) fn address(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let bare = text
        .strip_prefix('[')
        .and_then(|it| it.strip_suffix(']'))
        .unwrap_or(text);
    let with_length = || {
        let net = text.parse::<IpNet>().ok()?;
        (net.addr() != net.network() || net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
    };
    bare.parse().ok().or_else(with_length)
}

/// An inclusive range of addresses of one family.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AddressRange {
    V4(Ipv4Addr, Ipv4Addr),
    V6(std::net::Ipv6Addr, std::net::Ipv6Addr),
}

impl AddressRange {
    /// Reads `FIRST-LAST`, or `10.0.0.10-20` for the last octet. None if the text does not start like a range.
    pub(crate) fn parse(text: &str) -> Option<Result<Self, String>> {
        let (first, last) = text.split_once(['-', '–'])?;
        let range = match (first.trim().parse().ok()?, last.trim()) {
            (IpAddr::V4(first), last) => {
                let [a, b, c, _] = first.octets();
                let last = last
                    .parse()
                    .ok()
                    .or_else(|| Some(Ipv4Addr::new(a, b, c, last.parse().ok()?)));
                last.filter(|last| first <= *last).map(|last| Self::V4(first, last))
            }
            (IpAddr::V6(first), last) => last
                .parse()
                .ok()
                .filter(|last| first <= *last)
                .map(|last| Self::V6(first, last)),
        };
        Some(
            range
                .ok_or_else(|| format!("a range needs two addresses of one family, the lower one first, not {text:?}")),
        )
    }

    /// The fewest prefixes that cover exactly the range.
    pub(crate) fn prefixes(self) -> Vec<IpNet> {
        match self {
            Self::V4(first, last) => Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
            Self::V6(first, last) => Ipv6Subnets::new(first, last, 0).map(IpNet::V6).collect(),
        }
    }

    pub(crate) fn addresses(self) -> IpAddrRange {
        match self {
            Self::V4(first, last) => Ipv4AddrRange::new(first, last).into(),
            Self::V6(first, last) => Ipv6AddrRange::new(first, last).into(),
        }
    }
}
