//! Subnets and their usable addresses.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::name::ValueError;

/// An IPv4 prefix of /8 to /30 or an IPv6 prefix of /32 to /120, without host bits, outside the loopback, link-local,
/// multicast and reserved ranges.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet(IpNet);

/// Why an address cannot be assigned to a workload in a subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// Not in the prefix.
    #[error("is outside of it")]
    Outside,
    /// All host bits are zero: the IPv4 network address, or the IPv6 Subnet-Router anycast address (RFC 4291 section
    /// 2.6.1).
    #[error("is the address of the subnet itself")]
    Network,
    /// All host bits one (IPv4).
    #[error("is the broadcast address of its subnet")]
    Broadcast,
    /// The router address.
    #[error("is the router address of its subnet")]
    Gateway,
}

/// Allowed prefix lengths. A shorter prefix is probably a typo. A longer one has no room for a workload and the router
/// (IPv4), or for hashed interface IDs (IPv6).
const IPV4_LENGTHS: std::ops::RangeInclusive<u8> = 8..=30;
const IPV6_LENGTHS: std::ops::RangeInclusive<u8> = 32..=120;

impl Subnet {
    #[must_use]
    pub fn net(self) -> IpNet {
        self.0
    }

    /// The IPv4 prefix, if it is one.
    #[must_use]
    pub fn ipv4(self) -> Option<Ipv4Net> {
        match self.0 {
            IpNet::V4(net) => Some(net),
            IpNet::V6(_) => None,
        }
    }

    /// The IPv6 prefix, if it is one.
    #[must_use]
    pub fn ipv6(self) -> Option<Ipv6Net> {
        match self.0 {
            IpNet::V4(_) => None,
            IpNet::V6(net) => Some(net),
        }
    }

    /// The default router address: the first usable one. A network may [choose another](Self::router_address_among).
    #[must_use]
    pub fn router_address(self) -> IpAddr {
        match self.0 {
            IpNet::V4(net) => IpAddr::V4((u32::from(net.network()) + 1).into()),
            IpNet::V6(net) => IpAddr::V6((u128::from(net.network()) + 1).into()),
        }
    }

    /// The router address in a network that has these `routerAddresses`.
    #[must_use]
    pub fn router_address_among(self, chosen: &[IpAddr]) -> IpAddr {
        let own = chosen.iter().copied().find(|it| self.check_router_address(*it).is_ok());
        own.unwrap_or_else(|| self.router_address())
    }

    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }

    /// Checks that the address can be assigned to a workload, if the router has its default address.
    pub fn check_assignable(self, address: IpAddr) -> Result<(), Unusable> {
        self.check_assignable_beside(&[], address)
    }

    /// Checks that the address can be assigned to a workload in a network that has these `routerAddresses`.
    pub(crate) fn check_assignable_beside(self, routers: &[IpAddr], address: IpAddr) -> Result<(), Unusable> {
        match address == self.router_address_among(routers) {
            true => Err(Unusable::Gateway),
            false => self.check_host_address(address),
        }
    }

    /// Checks that the router can have the address. That includes the subnet's own.
    pub(crate) fn check_router_address(self, address: IpAddr) -> Result<(), Unusable> {
        match self.check_host_address(address) {
            Err(Unusable::Network) => Ok(()),
            checked => checked,
        }
    }

    /// Checks that a workload can have the address, unless the router has it.
    pub(crate) fn check_host_address(self, address: IpAddr) -> Result<(), Unusable> {
        if !self.contains(address) {
            Err(Unusable::Outside)
        } else if address == self.0.network() {
            Err(Unusable::Network)
        } else if address.is_ipv4() && address == self.0.broadcast() {
            Err(Unusable::Broadcast)
        } else {
            Ok(())
        }
    }
}

impl TryFrom<IpNet> for Subnet {
    type Error = ValueError;

    fn try_from(given: IpNet) -> Result<Self, ValueError> {
        let network = given.trunc();
        if network != given {
            return Err(ValueError::HostBits { given, network });
        }
        match unusable(network) {
            Some(why) => Err(ValueError::SubnetUnusable(network, why)),
            None => Ok(Self(network)),
        }
    }
}

fn unusable(net: IpNet) -> Option<&'static str> {
    let (lengths, why) = match net {
        IpNet::V4(_) => (IPV4_LENGTHS, "an IPv4 subnet has a prefix length from 8 to 30"),
        IpNet::V6(_) => (IPV6_LENGTHS, "an IPv6 subnet has a prefix length from 32 to 120"),
    };
    if !lengths.contains(&net.prefix_len()) {
        return Some(why);
    }
    // At the allowed lengths, checking the first address is enough to tell whether a subnet lies in a reserved range.
    unusable_address(net.network())
}

/// Returns the reason if the address is in a range that no workload can use.
pub(crate) fn unusable_address(address: IpAddr) -> Option<&'static str> {
    match address {
        IpAddr::V4(a) if a.octets()[0] == 0 => Some("0.0.0.0/8 means \"this host\""),
        IpAddr::V4(a) if a.is_loopback() => Some("it is loopback"),
        IpAddr::V4(a) if a.is_link_local() => Some("it is link-local"),
        IpAddr::V4(a) if a.is_multicast() => Some("it is multicast"),
        IpAddr::V4(a) if a.octets()[0] >= 240 => Some("240.0.0.0/4 is reserved"),
        IpAddr::V6(a) if a.octets()[0] == 0 => Some("::/8 holds loopback and IPv4-mapped addresses"),
        IpAddr::V6(a) if is_link_local(a) => Some("it is link-local"),
        IpAddr::V6(a) if a.is_multicast() => Some("it is multicast"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

fn is_link_local(address: Ipv6Addr) -> bool {
    address.segments()[0] & 0xffc0 == 0xfe80
}

impl FromStr for Subnet {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let net: IpNet = text.parse().map_err(|_| ValueError::SubnetSyntax(text.to_owned()))?;
        Self::try_from(net)
    }
}

impl TryFrom<String> for Subnet {
    type Error = ValueError;

    fn try_from(text: String) -> Result<Self, ValueError> {
        text.parse()
    }
}

impl From<Subnet> for String {
    fn from(subnet: Subnet) -> Self {
        subnet.to_string()
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0.to_string())
    }
}

impl fmt::Debug for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn malformed_and_reserved_subnets_are_rejected() {
        let table = [
            ("10.0.0.0", "is an IPv4 or IPv6 prefix"),
            ("ten", "is an IPv4 or IPv6 prefix"),
            (
                "10.0.0.1/24",
                "10.0.0.1/24 has host bits set; the prefix is 10.0.0.0/24",
            ),
            ("fd00::1/64", "fd00::1/64 has host bits set; the prefix is fd00::/64"),
            ("10.0.0.0/31", "from 8 to 30"),
            ("10.0.0.0/32", "from 8 to 30"),
            ("0.0.0.0/0", "from 8 to 30"),
            ("fd00::/121", "from 32 to 120"),
            ("fd00::/16", "from 32 to 120"),
            ("0.1.0.0/16", "this host"),
            ("127.0.0.0/24", "loopback"),
            ("169.254.0.0/16", "link-local"),
            ("224.0.1.0/24", "multicast"),
            ("240.0.0.0/8", "reserved"),
            ("255.255.255.0/24", "reserved"),
            ("::/64", "IPv4-mapped"),
            ("::ffff:10.0.0.0/120", "IPv4-mapped"),
            ("fe80::/64", "link-local"),
            ("febf:1::/64", "link-local"),
            ("ff02::/64", "multicast"),
        ];
        for (text, part) in table {
            let message = text.parse::<Subnet>().unwrap_err().to_string();
            assert!(message.contains(part), "{text}: {message}");
        }
    }

    #[test]
    fn only_host_addresses_are_assignable() {
        let table = [
            ("10.0.0.0/24", "10.0.0.2", Ok(())),
            ("10.0.0.0/24", "10.0.0.254", Ok(())),
            ("10.0.0.0/24", "10.0.0.0", Err(Unusable::Network)),
            ("10.0.0.0/24", "10.0.0.1", Err(Unusable::Gateway)),
            ("10.0.0.0/24", "10.0.0.255", Err(Unusable::Broadcast)),
            ("10.0.0.0/24", "10.0.1.2", Err(Unusable::Outside)),
            ("10.0.0.0/24", "fd00::2", Err(Unusable::Outside)),
            ("10.0.0.0/30", "10.0.0.2", Ok(())),
            ("fd00::/64", "fd00::2", Ok(())),
            ("fd00::/64", "fd00::", Err(Unusable::Network)),
            ("fd00::/64", "fd00::1", Err(Unusable::Gateway)),
            ("fd00::/64", "fd00::ffff:ffff:ffff:ffff", Ok(())),
        ];
        for (net, address, expected) in table {
            assert_eq!(
                subnet(net).check_assignable(address.parse().unwrap()),
                expected,
                "{address} in {net}"
            );
        }
    }

    #[test]
    fn subnets_overlap_if_one_contains_the_other() {
        assert!(subnet("10.0.0.0/8").overlaps(subnet("10.1.0.0/16")));
        assert!(subnet("10.1.0.0/16").overlaps(subnet("10.0.0.0/8")));
        assert!(!subnet("10.1.0.0/16").overlaps(subnet("10.2.0.0/16")));
        assert!(!subnet("10.0.0.0/8").overlaps(subnet("fd00::/64")));
    }
}
