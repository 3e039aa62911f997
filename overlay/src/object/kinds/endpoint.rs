//! Endpoint: a workload's port in a network.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Deref;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use super::allowed_addresses::{AllowedAddresses, Source};
use super::dhcp_options::EndpointDhcp;
use super::domain::Description;
pub use super::labels::{LabelKey, LabelValue, Labels};
use super::metadata::InstanceMetadata;
use super::vlan::Trunk;
use crate::object::bounded::Bounded;
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::object::{Kind, SpecError};
use crate::types::dns_name::DnsName;
use crate::types::name::Mac;
use crate::types::prefix::Prefix;
use crate::types::subnet::unusable_address;

/// A workload's port on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct EndpointSpec {
    /// The endpoint's network.
    #[schema(value_type = String)]
    pub network: Label,
    /// The MAC address; derived from the domain and name if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub mac: Option<Mac>,
    /// Static addresses. Each subnet without one gets an address automatically: IPv6 when the endpoint is created,
    /// IPv4 when it is attached.
    #[serde(default, skip_serializing_if = "Addresses::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub addresses: Addresses,
    /// Key-value pairs that selectors match.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
    /// Additional source addresses and prefixes. Several endpoints may list the same one.
    #[serde(default, skip_serializing_if = "AllowedAddresses::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub allowed_addresses: AllowedAddresses,
    /// The nodes on which the endpoint may be attached; all if unset.
    #[serde(default, skip_serializing_if = "AllowedHosts::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub allowed_hosts: AllowedHosts,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// Additional source MAC addresses, for nested guests or VRRP. Several endpoints may list the same one.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub allowed_macs: Bounded<Mac, 64>,
    /// If false, the endpoint may use any MAC and IP address that no other endpoint has. True if unset.
    #[serde(default = "enabled", skip_serializing_if = "Clone::clone")]
    pub port_security: bool,
    /// Set on endpoints that `fabric-cni` or `fabric-netavark` manages. They are deleted when their container is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Box<Container>>,
    /// Additional DNS names. Several endpoints may have the same one.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub aliases: Bounded<DnsName, 32>,
    /// The name that DHCP offers and reverse lookups return, in place of the endpoint's. It also resolves like an alias.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub hostname: Option<DnsName>,
    /// What the network's DHCP server tells only this endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dhcp: Option<Box<EndpointDhcp>>,
    /// Where the endpoint is attached, whenever that interface exists. Only an admin may change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Box<NodeBinding>>,
    /// What the network's metadata service tells the workload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<Box<InstanceMetadata>>,
    /// Makes it a subport, which is attached wherever its parent is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trunk: Option<Box<Trunk>>,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

pub(super) fn enabled() -> bool {
    true
}

/// The node and interface of an endpoint's workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NodeBinding {
    /// The name of the node. If unset, it is whichever of `allowedHosts` has the interface.
    #[serde(default = "any_node", skip_serializing_if = "is_any_node")]
    #[schema(value_type = String)]
    pub node: Label,
    /// The interface on that node, such as a VM's tap. It is required unless `host` is set.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub interface: String,
    /// The destination of a live migration. The endpoint moves there with the first frame on its interface of the same
    /// name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub standby_node: Option<Label>,
    /// Makes the endpoint that node's host port, as `endpoint attach --host` does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host: bool,
    /// With `host`: the host's endpoints reach all of its addresses, and see the addresses of the clients that it forwards.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transparent: bool,
    /// With `transparent`: the host forwards connections from these prefixes into the domain, under its own address.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub forward_from: Bounded<Prefix, 32>,
}

impl NodeBinding {
    /// The node, unless the binding applies to all.
    #[must_use]
    pub fn fixed_node(&self) -> Option<&Label> {
        Some(&self.node).filter(|node| !is_any_node(node))
    }
}

/// Stands for an unset `node`, whose type is public. No node can have this name.
const ANY_NODE: &str = "any_node";

fn any_node() -> Label {
    Label::of_user(ANY_NODE).expect("user names may have an underscore")
}

fn is_any_node(node: &Label) -> bool {
    node.as_str() == ANY_NODE
}

/// The CNI attachment that an endpoint was created for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Container {
    /// The ID of the node that runs the container.
    #[schema(value_type = String)]
    pub node: Description,
    /// The runtime's container ID.
    #[schema(value_type = String)]
    pub id: Description,
    /// The interface in the container.
    #[schema(value_type = String)]
    pub interface: Description,
    /// The name of the CNI network configuration.
    #[schema(value_type = String)]
    pub network: Description,
}

impl EndpointSpec {
    /// Its `hostname` and `aliases`.
    pub fn dns_names(&self) -> impl Iterator<Item = &DnsName> {
        self.hostname.iter().chain(self.aliases.iter())
    }

    /// Whether the endpoint may use MAC addresses besides its own.
    #[must_use]
    pub fn has_extra_macs(&self) -> bool {
        !self.port_security || !self.allowed_macs.is_empty()
    }

    /// Whether the endpoint may use addresses that it could share with other endpoints.
    pub(crate) fn may_share_addresses(&self) -> bool {
        self.has_extra_macs() || !self.allowed_addresses.is_empty()
    }
}

impl Definition for EndpointSpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "network"),
        Field::new(2, "mac"),
        Field::new(3, "addresses"),
        Field::new(4, "labels"),
        Field::new(5, "allowedAddresses"),
        Field::new(6, "allowedHosts"),
        Field::new(7, "description").since(3),
        Field::new(8, "allowedMacs").since(4),
        Field::new(9, "portSecurity").since(4),
        Field::new(10, "container").since(4),
        Field::new(11, "aliases").since(7),
        Field::new(12, "binding").since(7),
        Field::new(13, "owner").since(7),
        Field::new(14, "metadata").since(7),
        Field::new(15, "trunk").since(8),
        Field::new(16, "hostname").since(8),
        Field::new(17, "dhcp").since(8),
    ];
    const COLUMNS: &[Column] = &[
        ("NETWORK", Cell::Spec("network")),
        ("MAC", Cell::Spec("mac")),
        ("ADDRESSES", Cell::Status("addresses")),
        ("HOST", Cell::Host),
    ];

    fn references(&self) -> Vec<(Kind, &Label)> {
        let parent = self.trunk.as_ref().map(|trunk| (Kind::Endpoint, &trunk.parent));
        [(Kind::Network, &self.network)].into_iter().chain(parent).collect()
    }
}

/// Up to 16 distinct addresses outside the reserved ranges, sorted with IPv4 first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<IpAddr>", into = "Vec<IpAddr>")]
pub struct Addresses(Box<[IpAddr]>);

impl Addresses {
    pub const MAX: usize = 16;

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Deref for Addresses {
    type Target = [IpAddr];

    fn deref(&self) -> &[IpAddr] {
        &self.0
    }
}

impl TryFrom<Vec<IpAddr>> for Addresses {
    type Error = SpecError;

    fn try_from(given: Vec<IpAddr>) -> Result<Self, SpecError> {
        SpecError::limit("addresses", Self::MAX, given.len())?;
        let mut addresses = BTreeSet::new();
        for address in given {
            if let Some(why) = unusable_address(address) {
                return Err(SpecError::Address(address, why));
            }
            if !addresses.insert(address) {
                return Err(SpecError::AddressTwice(address));
            }
        }
        Ok(Self(addresses.into_iter().collect()))
    }
}

impl From<Addresses> for Vec<IpAddr> {
    fn from(addresses: Addresses) -> Self {
        addresses.0.into()
    }
}

/// Up to 64 node names, sorted. An empty list allows any node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<Label>", into = "Vec<Label>")]
pub struct AllowedHosts(BTreeSet<Label>);

impl AllowedHosts {
    pub const MAX: usize = 64;

    /// Whether a node may attach the endpoint. A node without a known name is allowed only if the list is empty.
    #[must_use]
    pub fn allow(&self, node: Option<&Label>) -> bool {
        self.0.is_empty() || node.is_some_and(|name| self.0.contains(name))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Deref for AllowedHosts {
    type Target = BTreeSet<Label>;

    fn deref(&self) -> &BTreeSet<Label> {
        &self.0
    }
}

impl TryFrom<Vec<Label>> for AllowedHosts {
    type Error = SpecError;

    fn try_from(given: Vec<Label>) -> Result<Self, SpecError> {
        SpecError::limit("hosts", Self::MAX, given.len())?;
        let mut hosts = BTreeSet::new();
        for host in given {
            if !hosts.insert(host.clone()) {
                return Err(SpecError::HostTwice(host));
            }
        }
        Ok(Self(hosts))
    }
}

impl From<AllowedHosts> for Vec<Label> {
    fn from(hosts: AllowedHosts) -> Self {
        hosts.0.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Result<Addresses, SpecError> {
        texts
            .iter()
            .map(|text| text.parse().unwrap())
            .collect::<Vec<IpAddr>>()
            .try_into()
    }

    #[test]
    fn addresses_must_be_distinct_usable_and_at_most_16() {
        assert_eq!(addresses(&["fd00::5", "10.0.0.5"]), addresses(&["10.0.0.5", "fd00::5"]));
        assert!(matches!(
            addresses(&["10.0.0.5", "10.0.0.5"]),
            Err(SpecError::AddressTwice(_))
        ));
        for bad in [
            "127.0.0.1",
            "0.0.0.0",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "fe80::1",
            "ff02::1",
            "::ffff:10.0.0.5",
        ] {
            assert!(matches!(addresses(&[bad]), Err(SpecError::Address(..))), "{bad}");
        }
        let many: Vec<String> = (2..19).map(|n| format!("10.0.0.{n}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(
            addresses(&many),
            Err(SpecError::TooMany {
                what: "addresses",
                max: 16,
                given: 17
            })
        );
    }

    #[test]
    fn an_empty_list_of_hosts_allows_all() {
        let [a, b]: [Label; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        assert!(AllowedHosts::default().allow(None));
        let only_a = AllowedHosts::try_from(vec![a.clone()]).unwrap();
        assert!(only_a.allow(Some(&a)));
        assert!(!only_a.allow(Some(&b)));
        assert!(!only_a.allow(None));
        assert_eq!(
            AllowedHosts::try_from(vec![a.clone(), a.clone()]),
            Err(SpecError::HostTwice(a))
        );
    }
}
