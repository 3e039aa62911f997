//! The parts of [`super::Forwarding`] for DHCP, DNS, migration and shared addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::chain::PortChains;
use super::host_service::{HostService, Listener};
use super::{FdbEntry, Forwarding};
use crate::object::kinds::dhcp_options::EndpointDhcp;
use crate::object::kinds::load_balancer::ServiceProtocol;
use crate::object::kinds::metadata::{InstanceMetadata, MetadataService};
use crate::object::kinds::network::PacketRate;
use crate::object::kinds::services::{Dhcp, Dns, DnsName, Record};
use crate::object::vlan::Provider;
use crate::types::name::{EndpointName, Mac, Vni};
use crate::types::subnet::Subnet;

/// The source of router advertisements and DHCPv6 replies on every host.
pub const SERVICE_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
/// Where DHCP and DNS answer in IPv4, also without a router address. RFC 3927 keeps hosts from choosing it.
pub(crate) const SERVICE_LINK_LOCAL_V4: Ipv4Addr = Ipv4Addr::new(169, 254, 255, 1);

/// The services of a segment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Services {
    pub subnets: Vec<Subnet>,
    /// The subnets without a router address.
    pub unrouted_subnets: Vec<Subnet>,
    /// The router addresses that replace a subnet's default.
    pub router_addresses: Vec<IpAddr>,
    /// Set if enabled.
    pub dhcp: Option<Dhcp>,
    /// Set if enabled.
    pub dns: Option<Dns>,
    /// Set if enabled.
    pub metadata: Option<MetadataService>,
    /// The limit on each endpoint's BUM frames, unless it is the default.
    pub multicast_rate: Option<PacketRate>,
    /// Whether the domain's names are answered in queries to other DNS servers.
    pub intercept_dns: bool,
    /// Set on a provider network.
    pub provider: Option<Provider>,
}

impl Services {
    /// The source of router advertisements and DHCPv6 replies. A site's router often has [`SERVICE_LINK_LOCAL`] itself.
    #[must_use]
    pub fn link_local(&self) -> Ipv6Addr {
        match self.provider {
            Some(_) => Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0xfab, 1),
            None => SERVICE_LINK_LOCAL,
        }
    }

    /// Where DHCP and DNS answer in one of the subnets: at its router address, or else at a link-local one.
    #[must_use]
    pub fn address(&self, subnet: Subnet) -> IpAddr {
        match (self.unrouted_subnets.contains(&subnet), subnet.net()) {
            (false, _) => subnet.router_address_among(&self.router_addresses),
            (true, IpNet::V4(_)) => SERVICE_LINK_LOCAL_V4.into(),
            (true, IpNet::V6(_)) => self.link_local().into(),
        }
    }

    /// The addresses of the metadata service, if it is enabled.
    #[must_use]
    pub fn metadata_addresses(&self) -> &[IpAddr] {
        self.metadata.as_ref().map_or(&[], MetadataService::addresses)
    }
}

/// A domain's DNS names besides those of its endpoints and load balancers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Zone {
    /// The static records of all networks.
    pub records: Vec<Record>,
    /// The endpoints that have aliases, including their `hostname`.
    pub aliases: BTreeMap<EndpointName, Vec<DnsName>>,
    /// The endpoints that have a `hostname`.
    pub hostnames: BTreeMap<EndpointName, DnsName>,
}

/// A port's routes, migration state, MAC permissions, chains and metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PortOptions {
    /// The prefixes reachable through the network's router, except default routes.
    pub routes: Arc<BTreeSet<IpNet>>,
    /// If set, the workload gets only `routes` and no default route.
    pub no_default_route: bool,
    /// The endpoint is still elsewhere. The port forwards nothing, and its first frame triggers the move.
    pub standby: bool,
    /// The endpoint migrated here, so it may be the responder of connections that this host has not tracked.
    pub moved: bool,
    /// The additional MAC addresses that the endpoint may use.
    pub allowed_macs: Vec<Mac>,
    /// Whether the endpoint may use any unassigned MAC address.
    pub any_mac: bool,
    /// The one of its addresses that the site's DHCP server has leased to it.
    pub leased: Option<IpAddr>,
    /// A container plugin created the endpoint, so the inner end belongs to the runtime once it is set up.
    pub is_container: bool,
    pub chains: PortChains,
    pub metadata: Option<Box<InstanceMetadata>>,
    pub hostname: Option<DnsName>,
    pub dhcp: Option<Box<EndpointDhcp>>,
    /// Set on the host port.
    pub host: Option<Arc<HostOptions>>,
}

/// What a host does for the domain of its host port.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostOptions {
    /// The host's own addresses, which the domain routes to the port.
    pub addresses: Vec<IpAddr>,
    /// The load balancer behind each node port.
    pub node_ports: BTreeMap<NodePort, SocketAddr>,
    /// See `binding.transparent`.
    pub is_transparent: bool,
    /// See `binding.forwardFrom`.
    pub forward_from: Vec<IpNet>,
    /// The ports of load balancers with `nodes`. They take precedence over `node_ports`.
    pub services: BTreeMap<Listener, HostService>,
    /// The backends on this host that may see the addresses of forwarded clients.
    pub local_backends: BTreeSet<IpAddr>,
    /// The number of backends on this host, by `nodes.healthPort`.
    pub health_ports: BTreeMap<u16, usize>,
}

/// A port on all of a host's addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodePort {
    pub ipv4: bool,
    pub protocol: ServiceProtocol,
    pub port: u16,
}

impl PortOptions {
    /// Whether the endpoint may use MAC addresses besides its own.
    #[must_use]
    pub fn has_extra_macs(&self) -> bool {
        self.any_mac || !self.allowed_macs.is_empty()
    }
}

/// A conntrack entry, as transferred when its endpoint migrates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedConnection {
    /// Initiator, responder, conntrack zone << 8 | protocol, and the initiator's port << 16 | the responder's.
    pub tuple: (IpAddr, IpAddr, u32, u32),
    /// The datapath's numeric conntrack state.
    pub state: u32,
    /// Seconds since its last packet.
    pub idle: u32,
}

/// How an FDB entry shares addresses with others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Sharing {
    /// The entry is for one of the endpoint's additional MAC addresses.
    pub secondary: bool,
    /// The endpoint's port security is off.
    pub unrestricted: bool,
    /// Prefixes that the entry may send from even if another one holds them, except for addresses that a longer prefix
    /// reserves for others.
    pub sources: BTreeSet<IpNet>,
    /// The IP addresses that this FDB entry learned from ARP or ND. Each maps to the size, in host bits, of the allowed
    /// prefix that contains the address.
    pub learned: BTreeMap<IpAddr, u8>,
}

impl Forwarding {
    /// Whether an endpoint may send DHCP replies and router advertisements: only without port security, in a network
    /// without `dhcp`.
    #[must_use]
    pub fn may_serve_dhcp(&self, vni: Vni, station: &FdbEntry) -> bool {
        station.sharing.as_ref().is_some_and(|it| it.unrestricted)
            && self
                .networks
                .values()
                .any(|it| it.vni == vni && it.services.dhcp.is_none())
    }
}

impl Sharing {
    /// Whether a prefix that the entry holds is a learned address.
    #[must_use]
    pub fn is_learned(&self, prefix: IpNet) -> bool {
        host_bits(prefix) == 0 && self.learned.contains_key(&prefix.addr())
    }

    /// For a prefix that the entry holds and shares: the most host bits that another entry's source prefix may have to
    /// send from it too.
    #[must_use]
    pub fn scope(&self, prefix: IpNet) -> Option<u8> {
        match self.is_learned(prefix) {
            true => self.learned.get(&prefix.addr()).copied(),
            false => self.sources.contains(&prefix).then(|| host_bits(prefix)),
        }
    }
}

/// The number of host bits in a prefix.
#[must_use]
pub fn host_bits(prefix: IpNet) -> u8 {
    prefix.max_prefix_len() - prefix.prefix_len()
}
