//! A domain's edge as a host implements it: gateways, floating IPs and load balancers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use membership::id::{Label, NodeId};
use serde::{Deserialize, Serialize};

use super::Place;
use crate::object::{GatewaySpec, LoadBalancerSpec};
use crate::types::hash::Hash;
use crate::types::name::{EndpointName, Mac, NetworkName, Vni};
use crate::view::edge::PortBlock;

/// The edge objects that are in effect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Edge {
    /// Gateways.
    pub gateways: BTreeMap<Label, Gateway>,
    /// Load balancers.
    pub balancers: BTreeMap<Label, Balancer>,
    /// The attached endpoints.
    pub members: BTreeMap<EndpointName, Arc<Member>>,
    /// Addresses that no gateway sends to.
    pub node_addresses: Arc<BTreeSet<IpAddr>>,
    /// The health of backends. `compile` leaves it empty.
    pub health: super::backends::Health,
}

/// A gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    /// The object.
    pub spec: GatewaySpec,
    /// Its nodes, as far as they exist.
    pub nodes: Vec<Option<Place>>,
    /// The networks of its router.
    pub networks: BTreeSet<NetworkName>,
}

/// A load balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balancer {
    /// The object.
    pub spec: Arc<LoadBalancerSpec>,
    /// Its usable addresses.
    pub frontends: Vec<Frontend>,
}

/// An address of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frontend {
    /// The address.
    pub address: IpAddr,
    /// The network whose subnet has it; `None` if it is external.
    pub network: Option<NetworkName>,
    /// The networks of its clients and backends.
    pub scope: BTreeSet<NetworkName>,
}

/// An attached endpoint's part in the edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// Its network.
    pub network: NetworkName,
    /// Its station.
    pub station: (Vni, Mac),
    /// Its host.
    pub host: NodeId,
    /// Its own addresses, and the single ones that it holds besides.
    pub addresses: Vec<IpAddr>,
    /// Floating IPs by inner address.
    pub floating: BTreeMap<IpAddr, IpAddr>,
    /// Its SNAT ports.
    pub blocks: Vec<PortBlock>,
    /// The load balancers that it serves, with the address and the MAC address.
    pub serves: Vec<(Label, IpAddr, Mac)>,
}

/// A translated connection, as it moves with its endpoint. Tuples are as in [`super::TrackedConnection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TrackedTranslation {
    /// The initiator's packets before translation.
    pub original: (IpAddr, IpAddr, u32, u32),
    /// The responder's packets before translation.
    pub reply: (IpAddr, IpAddr, u32, u32),
    /// The ports of its conntrack entry.
    pub real_ports: u32,
    /// The datapath's flags.
    pub flags: u32,
}

/// A closed SNAT connection that its server may hold in TIME-WAIT, as it moves with its endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClosedConnection {
    /// Milliseconds since the client's FIN.
    pub age: u32,
    /// The datapath's hash of both addresses.
    pub addresses: u32,
    /// Source port << 16 | destination port.
    pub ports: u32,
    /// The FIN's sequence number.
    pub sequence: u32,
    /// Its timestamp, or 0.
    pub timestamp: u32,
}

impl Edge {
    /// Whether nothing is translated.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.gateways.is_empty() && self.balancers.is_empty()
    }

    /// The gateway of a network.
    #[must_use]
    pub fn gateway_of(&self, network: &NetworkName) -> Option<(&Label, &Gateway)> {
        self.gateways
            .iter()
            .find(|(_, gateway)| gateway.networks.contains(network))
    }

    /// The addresses of all load balancers.
    pub fn frontends(&self) -> impl Iterator<Item = &Frontend> {
        self.balancers.values().flat_map(|it| &it.frontends)
    }

    /// The gateway nodes other than this host.
    pub fn gateway_hosts(&self) -> impl Iterator<Item = NodeId> {
        self.gateways
            .values()
            .flat_map(|it| &it.nodes)
            .filter_map(|node| match node {
                Some(Place::Host(host)) => Some(*host),
                _ => None,
            })
    }

    /// The addresses that a gateway's active node announces.
    #[must_use]
    pub fn announced(&self, gateway: &GatewaySpec) -> BTreeSet<IpAddr> {
        let floating = self
            .members
            .values()
            .flat_map(|member| member.floating.values().copied());
        let pooled = floating
            .chain(self.frontends().map(|it| it.address))
            .filter(|it| gateway.pools(*it));
        pooled
            .chain(
                gateway
                    .snat_addresses
                    .iter()
                    .chain(&*gateway.virtual_addresses)
                    .copied(),
            )
            .collect()
    }
}

impl Gateway {
    /// This host's position among its nodes.
    #[must_use]
    pub fn position(&self) -> Option<usize> {
        self.nodes.iter().position(|node| *node == Some(Place::Here))
    }

    /// Identifies its nodes, interface and next hops. Gateways with the same uplink share probes and fail over together.
    #[must_use]
    pub fn uplink(&self) -> u64 {
        let hops: Vec<String> = self.spec.next_hops.iter().map(ToString::to_string).collect();
        let parts = self
            .spec
            .nodes
            .iter()
            .map(Label::as_str)
            .chain(self.spec.interface.iter().chain(&hops).map(String::as_str));
        Hash::of("uplink", &Vec::from_iter(parts)).number()
    }
}

impl Frontend {
    /// Whether an address in a network can be its backend.
    #[must_use]
    pub fn reaches(&self, network: &NetworkName, address: IpAddr) -> bool {
        self.address.is_ipv4() == address.is_ipv4() && self.scope.contains(network)
    }
}
