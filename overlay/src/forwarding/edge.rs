//! A domain's compiled edge: gateways, floating IPs and load balancers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use membership::id::{Label, NodeId};
use serde::{Deserialize, Serialize};

use super::Location;
pub use crate::compat::forwarding_edge::*;
use crate::object::kinds::endpoint::Labels;
use crate::object::{GatewaySpec, LoadBalancerSpec};
use crate::types::hash::Hash;
use crate::types::name::{EndpointName, Mac, NetworkName, Vni};
use crate::view::edge::PortBlock;

/// The edge objects that are in effect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Edge {
    pub gateways: BTreeMap<Label, Gateway>,
    pub balancers: BTreeMap<Label, Balancer>,
    /// The attached endpoints.
    pub members: BTreeMap<EndpointName, Arc<EdgeEndpoint>>,
    /// The addresses of all nodes. Gateways never forward to them.
    pub node_addresses: Arc<BTreeSet<IpAddr>>,
    /// The health of backends. `compile` leaves it empty.
    pub health: super::backends::Health,
}

/// A compiled Gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    pub spec: GatewaySpec,
    /// The gateway nodes in order of preference; `None` for one that is unknown or has no tunnel address.
    pub nodes: Vec<Option<Location>>,
    /// The networks of its router.
    pub networks: BTreeSet<NetworkName>,
}

/// A gateway node's state, as one host sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeState {
    Ready,
    /// It is used only if no other node is ready.
    Drained,
    /// It still forwards, but its daemon is down.
    Stopped,
    /// It reaches no next hop.
    Down,
    /// It does not answer probes.
    Unreachable,
}

impl NodeState {
    /// Its name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Drained => "drained",
            Self::Stopped => "stopped",
            Self::Down => "down",
            Self::Unreachable => "unreachable",
        }
    }

    /// The state with this name in the API.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Ready, Self::Drained, Self::Stopped, Self::Down, Self::Unreachable];
        all.into_iter().find(|state| state.name() == name)
    }

    /// Whether a node in this state can carry traffic.
    #[must_use]
    pub fn forwards(self) -> bool {
        match self {
            Self::Ready | Self::Drained | Self::Stopped => true,
            Self::Down | Self::Unreachable => false,
        }
    }
}

/// A compiled LoadBalancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balancer {
    pub spec: Arc<LoadBalancerSpec>,
    /// Its usable addresses.
    pub frontends: Vec<Frontend>,
}

/// An address of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frontend {
    pub address: IpAddr,
    /// The network whose subnet has it, or that intercepts it; `None` if it is external.
    pub network: Option<NetworkName>,
    /// The networks of its clients and backends.
    pub scope: BTreeSet<NetworkName>,
    /// The clients' host, if only its backends may be used.
    pub only_host: Option<NodeId>,
    /// The clients' host; `None` if it is external.
    pub client_host: Option<NodeId>,
}

/// An attached endpoint's NAT and load balancing state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EdgeEndpoint {
    pub network: NetworkName,
    /// The endpoint's FDB key.
    pub station: (Vni, Mac),
    pub host: NodeId,
    /// The endpoint's own addresses, and the allowed or learned host addresses that it holds.
    pub addresses: Vec<IpAddr>,
    /// Those of them that are at an additional MAC address.
    pub macs: BTreeMap<IpAddr, Mac>,
    /// Floating IPs by inner address.
    pub floating: BTreeMap<IpAddr, IpAddr>,
    /// The endpoint's SNAT port blocks.
    pub blocks: Vec<PortBlock>,
    /// The load balancers that the endpoint is a backend of, each with the backend's IP and MAC address.
    pub serves: Vec<(Label, IpAddr, Mac)>,
    /// The labels of a host port.
    pub host_labels: Option<Labels>,
}

/// A NAT entry, as transferred when its endpoint migrates. Tuples are as in [`super::TrackedConnection`].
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

/// A closed SNAT connection that the server may hold in TIME-WAIT, as transferred when its endpoint migrates.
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
    /// The FIN's TCP timestamp, or 0.
    pub timestamp: u32,
}

impl Edge {
    /// Whether there are no gateways and no load balancers.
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

    /// The own addresses of all load balancers.
    pub fn frontends(&self) -> impl Iterator<Item = &Frontend> {
        self.balancers.values().flat_map(Balancer::own_frontends)
    }

    /// The frontends that a load balancer's backends serve.
    pub(crate) fn frontends_of<'a>(&'a self, balancer: &'a Balancer) -> &'a [Frontend] {
        let base = balancer.spec.extends.as_ref().and_then(|name| self.balancers.get(name));
        &base.unwrap_or(balancer).frontends
    }

    /// The gateway nodes other than this host.
    pub fn gateway_hosts(&self) -> impl Iterator<Item = NodeId> {
        self.gateways
            .values()
            .flat_map(|it| &it.nodes)
            .filter_map(|node| match node {
                Some(Location::Host(host)) => Some(*host),
                _ => None,
            })
    }

    /// The addresses that a gateway answers for.
    #[must_use]
    pub fn announced(&self, gateway: &GatewaySpec) -> BTreeSet<IpAddr> {
        let floating = self
            .members
            .values()
            .flat_map(|member| member.floating.values().copied());
        let pooled = floating
            .chain(self.frontends().map(|it| it.address))
            .filter(|it| gateway.pool_contains(*it));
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
    /// This host's index among the gateway's nodes.
    #[must_use]
    pub fn position(&self) -> Option<usize> {
        self.nodes.iter().position(|node| *node == Some(Location::Here))
    }

    /// A hash of the gateway's nodes, interface and next hops. Gateways with the same hash share probes and fail over
    /// together.
    #[must_use]
    pub fn failover_group(&self) -> u64 {
        let hops: Vec<String> = self.spec.next_hops.iter().map(ToString::to_string).collect();
        let device = self.spec.device();
        let parts = self
            .spec
            .nodes
            .iter()
            .map(Label::as_str)
            .chain(device.iter().chain(&hops).map(String::as_str));
        Hash::of("uplink", &Vec::from_iter(parts)).to_u64()
    }
}

impl Balancer {
    /// Its frontends without the intercepted addresses, for which nothing in the domain answers.
    pub fn own_frontends(&self) -> impl Iterator<Item = &Frontend> {
        self.frontends
            .iter()
            .filter(|it| !self.spec.intercept.contains(&it.address))
    }
}

impl Frontend {
    /// Whether an address in a network can be its backend.
    #[must_use]
    pub fn reaches(&self, network: &NetworkName, address: IpAddr) -> bool {
        self.address.is_ipv4() == address.is_ipv4() && self.scope.contains(network)
    }
}
