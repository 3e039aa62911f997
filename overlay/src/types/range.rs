//! Parses addresses and address ranges in user input.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv4Subnets, Ipv6AddrRange, Ipv6Subnets};
use serde::{Deserialize, Serialize};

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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum AddressRange {
    V4(Ipv4Addr, Ipv4Addr),
    V6(Ipv6Addr, Ipv6Addr),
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

    /// The first and the last address.
    pub(crate) fn bounds(self) -> (IpAddr, IpAddr) {
        match self {
            Self::V4(first, last) => (first.into(), last.into()),
            Self::V6(first, last) => (first.into(), last.into()),
        }
    }

    /// The number of addresses. It saturates for the whole IPv6 space.
    pub(crate) fn size(self) -> u128 {
        match self {
            Self::V4(first, last) => u128::from(last.to_bits() - first.to_bits()) + 1,
            Self::V6(first, last) => (last.to_bits() - first.to_bits()).saturating_add(1),
        }
    }

    /// The address at an offset below [`Self::size`].
    pub(crate) fn nth(self, offset: u128) -> IpAddr {
        match self {
            Self::V4(first, _) => Ipv4Addr::from_bits(first.to_bits() + offset as u32).into(),
            Self::V6(first, _) => Ipv6Addr::from_bits(first.to_bits() + offset).into(),
        }
    }
}

impl From<IpNet> for AddressRange {
    fn from(prefix: IpNet) -> Self {
        match prefix {
            IpNet::V4(net) => Self::V4(net.network(), net.broadcast()),
            IpNet::V6(net) => Self::V6(net.network(), net.broadcast()),
        }
    }
}

/// Also reads a prefix or a single address.
impl TryFrom<String> for AddressRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text).unwrap_or_else(|| {
            let prefix = text.parse::<IpNet>().ok().filter(|it| *it == it.trunc());
            let prefix = prefix.or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
            prefix.map(Self::from).ok_or_else(|| {
                format!("expected a range such as 10.0.0.100-10.0.0.199, or a prefix without host bits, not {text:?}")
            })
        })
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, last) = self.bounds();
        write!(f, "{first}-{last}")
    }
}
