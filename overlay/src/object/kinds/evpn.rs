//! The EVPN settings of a Network.

use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::endpoint::Labels;
use crate::object::bounded::Bounded;
use crate::types::prefix::Prefix;

/// Stretches a network to the machines behind other VTEPs, through the hosts' routing daemons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Evpn {
    /// The IPv4 addresses or prefixes of the trusted VTEPs.
    #[schema(value_type = Vec<String>)]
    pub vteps: Bounded<Prefix, 64>,
    /// The addresses that external machines may use, unless an endpoint has them.
    #[schema(value_type = Vec<String>)]
    pub accept: Bounded<Prefix, 64>,
    /// The external machines that may send DHCP replies and router advertisements, by their source addresses.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub dhcp_servers: Bounded<IpAddr, 16>,
    /// The labels of all external machines, which selectors match.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
}

impl Evpn {
    #[must_use]
    pub fn trusts(&self, vtep: Ipv4Addr) -> bool {
        self.vteps.iter().any(|it| it.contains(vtep.into()))
    }

    /// Whether an external machine may use the address. IPv6 link-local addresses need not be listed.
    #[must_use]
    pub fn accepts(&self, address: IpAddr) -> bool {
        matches!(address, IpAddr::V6(it) if it.is_unicast_link_local())
            || self.accept.iter().any(|it| it.contains(address))
    }
}
