//! Network: an L2 segment of a domain.

use std::net::IpAddr;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use super::services::{Dhcp, Dns};
use crate::object::SpecError;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::types::name::{Mtu, Vni};
use crate::types::prefix::Prefix;
use crate::types::subnet::Subnet;

/// How to handle frames to unknown MAC addresses, and ARP or neighbor solicitations for unknown IP addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UnknownUnicast {
    /// Drop them.
    #[default]
    Drop,
    /// Flood them to all endpoints of the network.
    Flood,
}

/// A virtual L2 network. Subnets within a domain must not overlap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NetworkSpec {
    /// The IPv4 and IPv6 subnets for endpoint addresses.
    #[schema(value_type = Vec<String>)]
    pub subnets: Subnets,
    /// The virtual network identifier; allocated automatically if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    pub vni: Option<Vni>,
    /// The MTU; if unset, the smallest underlay MTU of all hosts minus 70, or minus 150 with encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub mtu: Option<Mtu>,
    /// Whether to drop or flood unknown unicast; drop if unset.
    #[serde(default)]
    pub unknown_unicast: UnknownUnicast,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// DHCP and router advertisements; disabled if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dhcp: Option<Box<Dhcp>>,
    /// The built-in DNS resolver; disabled if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns>,
    /// Broadcast and multicast packets that each endpoint may send per second; 5,000 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    pub multicast_rate: Option<PacketRate>,
}

impl Definition for NetworkSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "subnets"),
        Field::new(2, "vni"),
        Field::new(3, "mtu"),
        Field::new(4, "unknownUnicast"),
        Field::new(5, "description").since(3),
        Field::new(6, "dhcp").since(4),
        Field::new(7, "dns").since(4),
        Field::new(8, "multicastRate").since(4),
    ];
    const COLUMNS: &[Column] = &[
        ("SUBNETS", Cell::Spec("subnets")),
        ("VNI", Cell::Status("vni")),
        ("MTU", Cell::Status("mtu")),
    ];
}

impl NetworkSpec {
    /// The subnet that an address is in.
    #[must_use]
    pub fn subnet_of(&self, address: IpAddr) -> Option<Subnet> {
        self.subnets.iter().copied().find(|subnet| subnet.contains(address))
    }

    /// Returns the router address and subnet if `prefix` lies within a subnet and covers its router address. A wider
    /// prefix, such as 0.0.0.0/0, does not conflict, because an address's exact owner takes precedence over prefixes.
    #[must_use]
    pub fn router_address_in(&self, prefix: Prefix) -> Option<(IpAddr, Subnet)> {
        let parted = self
            .subnets
            .iter()
            .filter(|subnet| subnet.net().contains(&prefix.net()));
        let mut gateways = parted.map(|subnet| (subnet.router_address(), *subnet));
        gateways.find(|(gateway, _)| prefix.contains(*gateway))
    }
}

/// 1 to 1,000,000 packets per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u32")]
pub struct PacketRate(u32);

impl PacketRate {
    /// Packets per second.
    #[must_use]
    pub fn get(self) -> u32 {
        self.0
    }
}

impl TryFrom<u32> for PacketRate {
    type Error = SpecError;

    fn try_from(rate: u32) -> Result<Self, SpecError> {
        (1..=1_000_000)
            .contains(&rate)
            .then_some(Self(rate))
            .ok_or(SpecError::Rate(rate))
    }
}

/// One to eight non-overlapping subnets, in the order given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Subnet>", into = "Vec<Subnet>")]
pub struct Subnets(Vec<Subnet>);

impl Subnets {
    pub const MAX: usize = 8;
}

impl Deref for Subnets {
    type Target = [Subnet];

    fn deref(&self) -> &[Subnet] {
        &self.0
    }
}

impl TryFrom<Vec<Subnet>> for Subnets {
    type Error = SpecError;

    fn try_from(subnets: Vec<Subnet>) -> Result<Self, SpecError> {
        match subnets.len() {
            0 => return Err(SpecError::NoSubnet),
            1..=Self::MAX => {}
            given => {
                return Err(SpecError::TooMany {
                    what: "subnets",
                    max: Self::MAX,
                    given,
                });
            }
        }
        for (index, a) in subnets.iter().enumerate() {
            if let Some(b) = subnets[index + 1..].iter().find(|b| a.overlaps(**b)) {
                return Err(SpecError::SubnetsOverlap(*a, *b));
            }
        }
        Ok(Self(subnets))
    }
}

impl From<Subnets> for Vec<Subnet> {
    fn from(subnets: Subnets) -> Self {
        subnets.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnets(texts: &[&str]) -> Result<Subnets, SpecError> {
        texts
            .iter()
            .map(|text| text.parse().unwrap())
            .collect::<Vec<Subnet>>()
            .try_into()
    }

    #[test]
    fn network_needs_one_to_eight_disjoint_subnets() {
        assert!(subnets(&["10.0.0.0/24", "10.0.1.0/24", "fd00::/64"]).is_ok());
        assert_eq!(subnets(&[]), Err(SpecError::NoSubnet));
        let many: Vec<String> = (0..9).map(|n| format!("10.0.{n}.0/24")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(
            subnets(&many),
            Err(SpecError::TooMany {
                what: "subnets",
                max: 8,
                given: 9
            })
        );
        let overlap = subnets(&["10.0.0.0/24", "fd00::/64", "10.0.0.128/25"]);
        let (a, b) = ("10.0.0.0/24".parse().unwrap(), "10.0.0.128/25".parse().unwrap());
        assert_eq!(overlap, Err(SpecError::SubnetsOverlap(a, b)));
    }
}
