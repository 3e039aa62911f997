//! Gateway: a router's connection to the outside.

use std::net::IpAddr;

use ipnet::IpNet;
use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::domain::Description;
use super::vlan::VlanId;
use crate::object::Kind;
use crate::object::bounded::{Bounded, Ranged};
use crate::object::definition::{Cell, Column, Definition, Field};
use crate::types::hash::Hash;
use crate::types::prefix::Prefix;

/// Connects a router to an external network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct GatewaySpec {
    /// The router that gets default routes.
    #[schema(value_type = String)]
    pub router: Label,
    /// The egress mode.
    pub mode: GatewayMode,
    /// Gateway nodes, in order of preference.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub nodes: Bounded<Label, 8>,
    /// The external interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The VLAN on that interface; untagged if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub vlan: Option<VlanId>,
    /// Upstream routers, in order of preference.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub next_hops: Bounded<IpAddr, 8>,
    /// Destinations that lie behind other routers on the external segment.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<ExternalRoute>)]
    pub routes: Bounded<ExternalRoute, 64>,
    /// Makes all nodes active. They announce the external addresses, and learn their next hops, through the host's
    /// routing daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bgp: Option<Bgp>,
    /// Shared source addresses.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub snat_addresses: Bounded<IpAddr, 64>,
    /// Prefixes for floating IPs and external load balancers.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub address_pool: Bounded<Prefix, 64>,
    /// Single addresses that extend `addressPool`.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub pool_addresses: Bounded<IpAddr, 512>,
    /// Inner prefixes that are not translated.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub routed_prefixes: Bounded<Prefix, 64>,
    /// The upstream router's next hops to the routed prefixes.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub virtual_addresses: Bounded<IpAddr, 8>,
    /// SNAT ports per block; 128 if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub port_block_size: Option<Ranged<16, 64_512>>,
    /// The maximum number of SNAT port blocks per endpoint and address family. If unset, an endpoint may take as many
    /// as it leaves free, up to 256.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub max_port_blocks: Option<Ranged<1, 64>>,
    /// A free-form description.
    #[serde(default, skip_serializing_if = "Description::is_empty")]
    #[schema(value_type = String)]
    pub description: Description,
    /// The tool or team that manages the object; see `apply --owner`. An apply that omits it keeps the stored owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub owner: Option<Label>,
}

/// A static route on a gateway's external segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalRoute {
    /// The destination.
    #[schema(value_type = String)]
    pub prefix: Prefix,
    /// The next hop.
    #[schema(value_type = String)]
    pub via: IpAddr,
}

/// It has no settings: peers and policies are in the routing daemon's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Bgp {}

/// How packets leave through a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum GatewayMode {
    /// Each host masquerades behind its own address.
    Host,
    /// Packets leave through gateway nodes, with source NAT.
    Nat,
    /// As `nat`, except for the routed prefixes.
    Routed,
}

impl Definition for GatewaySpec {
    const FIELDS: &[Field] = &[
        Field::new(1, "router"),
        Field::new(2, "mode"),
        Field::new(3, "nodes"),
        Field::new(4, "interface"),
        Field::new(5, "nextHops"),
        Field::new(6, "snatAddresses"),
        Field::new(7, "addressPool"),
        Field::new(8, "routedPrefixes"),
        Field::new(9, "virtualAddresses"),
        Field::new(10, "portBlockSize"),
        Field::new(11, "maxPortBlocks"),
        Field::new(12, "description"),
        Field::new(13, "owner").since(7),
        Field::new(14, "poolAddresses").since(7),
        Field::new(15, "bgp").since(7),
        Field::new(16, "vlan").since(8),
        Field::new(17, "routes").since(8),
    ];

    const COLUMNS: &[Column] = &[
        ("ROUTER", Cell::Spec("router")),
        ("MODE", Cell::Spec("mode")),
        ("NODES", Cell::Spec("nodes")),
        ("ACTIVE", Cell::Status("active")),
        ("SNAT", Cell::Spec("snatAddresses")),
        ("PORTS USED", Cell::Status("ports_used")),
    ];

    fn references(&self) -> Vec<(Kind, &Label)> {
        vec![(Kind::Router, &self.router)]
    }
}

impl GatewaySpec {
    /// The interface that the gateway uses: `interface`, or with `vlan` the device that Fabric makes on it.
    #[must_use]
    pub fn device(&self) -> Option<String> {
        let interface = self.interface.as_ref()?;
        let Some(vlan) = self.vlan else {
            return Some(interface.clone());
        };
        Some(match interface.len() {
            ..=7 => format!("fab{}.{interface}", vlan.get()),
            _ => format!(
                "fab{}.{:07x}",
                vlan.get(),
                Hash::of("interface", &[interface]).to_u64() >> 36
            ),
        })
    }

    /// Ports per block.
    #[must_use]
    pub fn block_size(&self) -> u16 {
        self.port_block_size.map_or(128, Ranged::get)
    }

    /// Maximum number of port blocks per endpoint and address family.
    #[must_use]
    pub fn max_blocks(&self) -> usize {
        self.max_port_blocks.map_or(256, Ranged::get).into()
    }

    /// The prefixes for floating IPs and external load balancers.
    pub fn pool(&self) -> impl Iterator<Item = IpNet> + Clone {
        let single = self.pool_addresses.iter().map(|it| IpNet::from(*it));
        self.address_pool.iter().map(|it| it.net()).chain(single)
    }

    /// Whether the address is in the gateway's address pool.
    #[must_use]
    pub fn pool_contains(&self, address: IpAddr) -> bool {
        self.address_pool.iter().any(|prefix| prefix.contains(address)) || self.pool_addresses.contains(&address)
    }

    /// Whether the gateway forwards traffic of this address's family.
    #[must_use]
    pub fn supports_family(&self, address: IpAddr) -> bool {
        let is_same_family = |other: IpAddr| other.is_ipv4() == address.is_ipv4();
        match self.bgp {
            Some(_) => self.external_prefixes().any(|(_, it)| is_same_family(it.addr())),
            None => self.mode == GatewayMode::Host || self.next_hops.iter().copied().any(is_same_family),
        }
    }

    /// The external prefixes that no other gateway may have, each with the path of its field.
    pub fn external_prefixes(&self) -> impl Iterator<Item = (&'static str, IpNet)> {
        let addresses = [
            ("spec.snatAddresses", &*self.snat_addresses),
            ("spec.virtualAddresses", &*self.virtual_addresses),
            ("spec.poolAddresses", &*self.pool_addresses),
        ];
        let prefixes = [
            ("spec.addressPool", &self.address_pool),
            ("spec.routedPrefixes", &self.routed_prefixes),
        ];
        let addresses = addresses
            .into_iter()
            .flat_map(|(path, all)| all.iter().map(move |it| (path, IpNet::from(*it))));
        addresses.chain(
            prefixes
                .into_iter()
                .flat_map(|(path, all)| all.iter().map(move |it| (path, it.net()))),
        )
    }
}
