//! Network: an L2 segment of a domain.

use std::net::IpAddr;
use std::ops::Deref;

use ipnet::IpNet;
use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use super::endpoint::enabled;
use super::evpn::Evpn;
use super::metadata::MetadataService;
use super::services::{Dhcp, Dns};
use super::vlan::{Provider, ProviderVlan};
use crate::object::SpecError;
use crate::object::bounded::Bounded;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::types::address;
use crate::types::name::{DomainName, EndpointName, Mtu, Vni};
use crate::types::prefix::Prefix;
pub use crate::types::range::AddressRange;
use crate::types::subnet::{Subnet, Unusable};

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

/// A virtual L2 network. The subnets of networks that share a router must not overlap.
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
    /// The MTU; if unset, the smallest underlay MTU of all hosts minus 70, or minus 150 with encryption; 1500 with `provider`.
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
    /// The addresses of the router, DHCP and DNS, at most one per subnet. A subnet without one uses its first address.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub router_addresses: Bounded<IpAddr, { Subnets::MAX }>,
    /// Where automatic addresses come from, as `FIRST-LAST` or a prefix. A subnet without a range uses all its
    /// addresses. Static addresses may lie outside the ranges.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub allocation_ranges: Bounded<AddressRange, 64>,
    /// If false, endpoints get only their static addresses, and the network needs no subnet. True if unset.
    #[serde(default = "enabled", skip_serializing_if = "Clone::clone")]
    pub allocate_addresses: bool,
    /// Those of `subnets` that have no router address, and that no Router joins.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub unrouted_subnets: Bounded<Subnet, { Subnets::MAX }>,
    /// The metadata service for cloud images; disabled if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Box<MetadataService>>,
    /// Machines behind other VTEPs that belong to the network. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evpn: Option<Box<Evpn>>,
    /// The site's VLAN that carries the network in place of tunnels. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider: Option<Box<Provider>>,
    /// Whether to answer A, AAAA and PTR queries for the domain's names even if they are sent to another DNS server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub intercept_dns: bool,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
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
        Field::new(9, "routerAddresses").since(7),
        Field::new(10, "allocationRanges").since(7),
        Field::new(11, "owner").since(7),
        Field::new(12, "allocateAddresses").since(7),
        Field::new(13, "unroutedSubnets").since(7),
        Field::new(14, "metadata").since(7),
        Field::new(15, "evpn").since(7),
        Field::new(16, "provider").since(8),
        Field::new(17, "interceptDns").since(8),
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

    /// Returns the router address and subnet if `prefix` lies within a subnet and covers its router address.
    #[must_use]
    pub fn router_address_in(&self, prefix: Prefix) -> Option<(IpAddr, Subnet)> {
        let parted = self.routed_subnets().filter(|it| it.net().contains(&prefix.net()));
        let mut gateways = parted.map(|subnet| (self.router_address(subnet), subnet));
        gateways.find(|(gateway, _)| prefix.contains(*gateway))
    }

    /// The subnets that have a router address.
    pub(crate) fn routed_subnets(&self) -> impl Iterator<Item = Subnet> {
        let all = self.subnets.iter().copied();
        all.filter(|subnet| self.is_routed(*subnet))
    }

    /// Whether Fabric has a router address in one of the subnets.
    pub(crate) fn is_routed(&self, subnet: Subnet) -> bool {
        self.provider.is_none() && !self.unrouted_subnets.contains(&subnet)
    }

    /// The VLAN of a provider network.
    #[must_use]
    pub fn vlan(&self) -> Option<ProviderVlan> {
        self.provider.as_deref().map(Provider::key)
    }

    /// The subnets in which every endpoint gets an address.
    pub(crate) fn automatic_subnets(&self) -> impl Iterator<Item = Subnet> {
        self.subnets.iter().copied().filter(|_| self.allocate_addresses)
    }

    /// The router's address in one of the routed subnets.
    #[must_use]
    pub fn router_address(&self, subnet: Subnet) -> IpAddr {
        subnet.router_address_among(&self.router_addresses)
    }

    /// Checks that a workload can have an address of one of the subnets.
    pub fn check_assignable(&self, subnet: Subnet, address: IpAddr) -> Result<(), Unusable> {
        match &self.provider {
            Some(provider) if provider.gateways.contains(&address) => {
                subnet.check_assignable_beside(&[address], address)
            }
            _ if self.is_routed(subnet) => subnet.check_assignable_beside(&self.router_addresses, address),
            _ => subnet.check_host_address(address),
        }
    }

    /// Whether a workload can have the address in this network.
    pub(crate) fn is_assignable(&self, address: IpAddr) -> bool {
        let subnet = self.subnet_of(address);
        subnet.is_some_and(|subnet| self.check_assignable(subnet, address).is_ok())
    }

    /// The allocation ranges that lie within a subnet.
    pub(crate) fn ranges_in(&self, subnet: Subnet) -> impl Iterator<Item = AddressRange> {
        let is_within = move |range: &AddressRange| {
            let (first, last) = range.bounds();
            subnet.contains(first) && subnet.contains(last)
        };
        self.allocation_ranges.iter().copied().filter(is_within)
    }

    /// The addresses that may be allocated to an endpoint in one of the subnets, in order of preference.
    pub(crate) fn candidates<'a>(
        &'a self,
        domain: &'a DomainName,
        endpoint: &'a EndpointName,
        subnet: Subnet,
    ) -> impl Iterator<Item = IpAddr> + 'a {
        let ranges = Vec::from_iter(self.ranges_in(subnet));
        let all: Box<dyn Iterator<Item = IpAddr> + Send + 'a> = match subnet.net() {
            _ if !ranges.is_empty() => Box::new(address::in_ranges(domain, endpoint, ranges)),
            IpNet::V6(net) => Box::new(address::ipv6(domain, endpoint, net).map(IpAddr::V6)),
            // That sequence omits the first address, which is free unless the router has it.
            IpNet::V4(net) => {
                let others = address::ipv4(domain, endpoint, net, |_| false).map(IpAddr::V4);
                Box::new(others.chain([subnet.router_address()]))
            }
        };
        all.filter(move |it| self.check_assignable(subnet, *it).is_ok() && !self.is_left_to_evpn(subnet, *it))
    }

    /// Whether an IPv4 address lies in a part of its subnet that `evpn.accept` gives to external machines, and no range
    /// claims it for endpoints. IPv6 addresses are too sparse to clash.
    fn is_left_to_evpn(&self, subnet: Subnet, address: IpAddr) -> bool {
        let mut accepted = self.evpn.iter().flat_map(|it| it.accept.iter());
        address.is_ipv4()
            && accepted.any(|it| it.contains(address) && it.net().prefix_len() > subnet.net().prefix_len())
            && self.ranges_in(subnet).next().is_none()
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

/// Up to eight non-overlapping subnets, in the order given.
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
        SpecError::limit("subnets", Self::MAX, subnets.len())?;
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
    fn network_has_up_to_eight_disjoint_subnets() {
        assert!(subnets(&["10.0.0.0/24", "10.0.1.0/24", "fd00::/64"]).is_ok());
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
