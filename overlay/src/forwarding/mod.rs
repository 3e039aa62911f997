//! The desired forwarding state of one domain on one host, independent of any datapath. [`crate::compile()`] derives it
//! from a [`crate::view::View`]. The datapath applies it, and the reference model forwards packets by it.

pub mod backends;
pub mod chain;
pub mod condition;
mod condition_reason;
pub mod edge;
pub mod host_service;
mod recording;
pub mod targets;
mod workload;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;
use membership::id::NodeId;
use serde::{Deserialize, Serialize};

use self::condition::Conditions;
pub use self::condition_reason::ConditionReason;
use self::edge::Edge;
pub use self::recording::{RecordedEndpoint, Recording};
pub(crate) use self::workload::SERVICE_LINK_LOCAL_V4;
pub use self::workload::{
    HostOptions, NodePort, PortOptions, SERVICE_LINK_LOCAL, Services, Sharing, TrackedConnection, Zone, host_bits,
};
pub use crate::compat::forwarding::*;
use crate::object::Kind;
use crate::object::address_set::PrefixSet;
use crate::object::dscp::Dscp;
use crate::object::kinds::domain::{DefaultPolicy, Encapsulation, Encryption};
use crate::object::kinds::evpn::Evpn;
pub use crate::object::kinds::policy::Action;
use crate::object::policy::DnsNames;
use crate::types::name::{DomainName, EndpointName, Mac, NetworkName, PolicyName, RouterName, Vni};
use crate::view::fact::{Binding, Vtep};

/// One domain's forwarding state on one host. Empty except for conditions if no endpoint of the domain is attached
/// here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forwarding {
    pub domain: DomainName,
    /// The action for connections that match no rule.
    pub default_policy: DefaultPolicy,
    /// The tunnel protocol between hosts.
    pub encapsulation: Encapsulation,
    /// Whether the tunnels are encrypted.
    pub encryption: Encryption,
    /// The networks with a local port, and those that share a router with one of them.
    pub networks: BTreeMap<NetworkName, Segment>,
    /// The routers of these networks.
    pub routers: BTreeMap<RouterName, Router>,
    /// The domain's rules in evaluation order: protected policies first, then by descending priority, policy name,
    /// version and position. Empty groups and unmatchable rules are omitted only where that changes no verdict.
    ///
    /// Each run of rules is evaluated separately ([`Rule::is_in_same_run`]). A policy whose versions differ in
    /// priority has several runs. If [`RULES_MAX`] or [`GROUPS_MAX`] is exceeded, the list is empty and the default
    /// policy is deny.
    pub rules: Vec<Rule>,
    /// Endpoints attached on this host.
    pub ports: BTreeMap<EndpointName, Port>,
    /// The forwarding database (FDB) of these networks, including local ports.
    pub stations: BTreeMap<(Vni, Mac), FdbEntry>,
    /// The tunnel endpoints of the remote hosts that have FDB entries or are gateway nodes.
    pub hosts: BTreeMap<NodeId, Vtep>,
    /// The conditions of the domain's objects, as computed on this host.
    pub conditions: Conditions,
    /// The endpoints' addresses, if a segment has a resolver. In a [`Change`], only those of [`Change::endpoints`].
    pub names: BTreeMap<EndpointName, Box<[IpAddr]>>,
    /// Static DNS records and aliases, if a segment has a resolver.
    pub zone: Zone,
    /// Gateways, floating IPs and load balancers. It is complete in a [`Change`] too.
    pub edge: Edge,
    /// All chains, in a [`Change`] too.
    pub chains: chain::Chains,
    /// The most established connections that the domain may have on this host.
    pub connection_quota: Option<u32>,
    /// The DSCP of its tunnels' outer headers.
    pub dscp: Option<Dscp>,
    /// Set if the domain keeps a traffic history.
    pub recording: Option<Recording>,
}

impl Forwarding {
    /// A copy without ports, FDB entries, names and conditions.
    #[must_use]
    pub fn without_endpoints(&self) -> Self {
        Self {
            edge: self.edge.clone(),
            ..self.without_endpoints_and_edge()
        }
    }

    /// Like [`Self::without_endpoints`], but with an empty edge.
    #[must_use]
    pub fn without_endpoints_and_edge(&self) -> Self {
        Self {
            ports: BTreeMap::new(),
            stations: BTreeMap::new(),
            conditions: BTreeMap::new(),
            names: BTreeMap::new(),
            zone: Default::default(),
            default_policy: self.default_policy,
            encapsulation: self.encapsulation,
            encryption: self.encryption,
            connection_quota: self.connection_quota,
            dscp: self.dscp,
            recording: self.recording.as_ref().map(|_| Recording::default()),
            domain: self.domain.clone(),
            networks: self.networks.clone(),
            routers: self.routers.clone(),
            rules: self.rules.clone(),
            hosts: self.hosts.clone(),
            edge: Default::default(),
            chains: self.chains.clone(),
        }
    }
}

/// An incremental update of a [`Forwarding`], after a change of endpoints or policies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The new state, without FDB entries. Endpoint conditions are included only for [`Self::endpoints`]. VNIs,
    /// the encapsulation and the encryption are unchanged.
    pub forwarding: Forwarding,
    /// The endpoints that were recompiled.
    pub endpoints: BTreeSet<EndpointName>,
    /// The FDB entries that may have changed: the new value, or `None` for a removal.
    pub stations: BTreeMap<(Vni, Mac), Option<FdbEntry>>,
    /// The rules before the change, if it replaces them or their selectors.
    pub previous_rules: Option<Vec<Rule>>,
    /// `None` for each identity that has lost its last FDB entry. With `previous_rules`, also the new groups of every
    /// other identity, which replace [`FdbEntry::groups`] of the entries that are not in this change.
    pub identities: BTreeMap<Identity, Option<BTreeSet<Group>>>,
}

impl Change {
    /// Applies this change's conditions to `known`.
    pub fn update_conditions(&self, known: &mut Conditions) {
        let endpoints = self.endpoints.iter().map(|name| (Kind::Endpoint, name.to_string()));
        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Endpoint);
        let of = |kind| {
            known
                .range((kind, String::new())..)
                .take_while(move |((of, _), _)| *of == kind)
        };
        let stale: Vec<_> = kinds.flat_map(of).map(|(about, _)| about.clone()).collect();
        for about in stale.into_iter().chain(endpoints) {
            known.remove(&about);
        }
        let current = self.forwarding.conditions.iter();
        known.extend(current.map(|(about, conditions)| (about.clone(), conditions.clone())));
    }
}

/// An L2 segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub vni: Vni,
    /// The MTU of the segment's interfaces, in bytes.
    pub mtu: u16,
    /// The router that the segment is connected to, if any.
    pub router: Option<RouterName>,
    /// Whether to flood frames to unknown MAC addresses, and ARP or ND requests for unknown IP addresses. Otherwise
    /// they are dropped.
    pub flood: bool,
    /// The remote hosts with an FDB entry in the segment. BUM frames are replicated to them.
    pub members: BTreeSet<NodeId>,
    /// Separates the connections of networks with overlapping subnets. It is 0 or a VNI, and is the same for all
    /// networks of a router and on all hosts.
    pub conntrack_zone: u32,
    /// DHCP, DNS, metadata and rate limits.
    pub services: Arc<Services>,
    /// Set if the segment uses EVPN.
    pub stretch: Option<Arc<Stretch>>,
}

/// A segment's part behind external VTEPs. Its machines are FDB entries at [`Location::External`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stretch {
    pub spec: Evpn,
    /// The external VTEPs to which BUM frames are replicated.
    pub flood: BTreeSet<Ipv4Addr>,
    /// The same, and those that have FDB entries.
    pub vteps: BTreeSet<Ipv4Addr>,
    /// The accepted addresses of the endpoints that have no FDB entry. Machines may not use them either.
    pub reserved: BTreeMap<EndpointName, Vec<IpAddr>>,
}

/// A distributed router. It has the same MAC and IP addresses on every host (anycast), so each packet is routed on its
/// source host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Router {
    /// Derived from the domain and router names.
    pub mac: Mac,
    /// The router's addresses in each segment, with prefix lengths: each subnet's router address, and the link-local
    /// address of its MAC (/128).
    pub addresses: BTreeMap<NetworkName, BTreeMap<IpAddr, u8>>,
    /// The routing table, including connected subnets. The longest prefix wins.
    pub routes: BTreeMap<IpNet, Route>,
}

impl Router {
    /// The router addresses of a network's subnets, in order. It omits the addresses of services and load balancers.
    pub fn subnet_addresses(&self, network: &NetworkName) -> impl Iterator<Item = IpAddr> + use<'_> {
        let all = self.addresses.get(network).into_iter().flatten();
        all.filter_map(|(address, length)| (*length < IpNet::from(*address).prefix_len()).then_some(*address))
    }
}

/// The target of a route.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    /// The destination is on-link in this segment.
    Connected(NetworkName),
    /// Next hops by segment and address, chosen by flow hash (ECMP). If the set is empty, the packet is rejected rather
    /// than falling through to a shorter prefix.
    Via(BTreeSet<(NetworkName, IpAddr)>),
    /// Drop silently.
    Blackhole,
    /// Send to the outside through the router's gateway.
    Gateway,
}

/// The index of a selector in the domain's rules, below [`GROUPS_MAX`]. Indexes are not stable between compiles.
pub type Group = u16;

/// A hash of an endpoint's labels. Endpoints with the same identity are in the same groups, whatever the policies. 0
/// stands for a sender or receiver that is no endpoint.
pub type Identity = u64;

/// Maximum number of distinct selectors in a domain's rules.
pub const GROUPS_MAX: usize = 32_768;

/// Maximum number of compiled rules in a domain, in both directions together.
pub const RULES_MAX: usize = 131_072;

/// A compiled SecurityPolicy rule. Selectors are replaced by group indexes, and each FDB entry lists its groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub policy: PolicyName,
    /// The index in the policy's `ingress` or `egress` list, as reported to users.
    pub number: u16,
    /// The index of the concurrent policy version that the rule comes from. A policy denies if the first match of any
    /// version denies, and allows only if the first match of every version allows.
    pub version: u16,
    /// How many concurrent versions the policy has; 1 unless there is a conflict.
    pub versions: u16,
    pub direction: Direction,
    /// The endpoints that the rule applies to; `None` means all in the domain.
    pub subject: Option<Group>,
    pub peer: Peer,
    pub protocol: Protocol,
    pub action: Action,
}

impl Rule {
    /// Whether the next rule of this direction belongs to the same run: the same policy, and the same or a later
    /// version. A lower version starts a new run, so each version's rules are contiguous within a run.
    #[must_use]
    pub fn is_in_same_run(&self, next: &Self) -> bool {
        self.policy == next.policy && self.version <= next.version
    }
}

/// The direction of a connection, as seen from the endpoint that a rule applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Direction {
    /// The endpoint accepts the connection.
    Ingress,
    /// The endpoint opens the connection.
    Egress,
}

/// The remote side of the connections that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    Any,
    /// The endpoints in a group. It matches the frame's actual sender or receiver, whatever the packet's IP addresses.
    Group(Group),
    /// Any address in the prefix.
    Prefix(IpNet),
    /// Any address in the set.
    AddressSet(PrefixSet),
    /// The addresses that the resolver has given the local endpoint for these names.
    DnsNames(DnsNames),
}

/// The protocol that a rule matches. `Tcp`, `Udp` and `Sctp` hold destination ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Protocol {
    /// Every protocol.
    Any,
    /// TCP to these ports.
    Tcp(RangeInclusive<u16>),
    /// UDP to these ports.
    Udp(RangeInclusive<u16>),
    /// SCTP to these ports.
    Sctp(RangeInclusive<u16>),
    /// ICMP for IPv4, ICMPv6 for IPv6: of this type and code, if given.
    Icmp(Option<u8>, Option<u8>),
    /// This protocol number.
    Number(u8),
}

/// A workload's port on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    pub network: NetworkName,
    pub vni: Vni,
    pub mac: Mac,
    /// Its addresses, each with the prefix length of its subnet, for setting up a namespace.
    pub addresses: BTreeMap<IpAddr, u8>,
    /// The router addresses of the port's subnets, for setting up a namespace; empty without a router.
    pub gateways: BTreeSet<IpAddr>,
    /// The interface that connects the workload.
    pub binding: Binding,
    /// Routes, migration state and MAC learning.
    pub options: PortOptions,
}

/// An FDB entry: the endpoint behind a MAC address, its location and its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FdbEntry {
    pub endpoint: EndpointName,
    pub place: Location,
    /// The addresses that the endpoint may send from and that resolve to this MAC address: its own, and the link-local
    /// one derived from the MAC (RFC 4291 appendix A).
    pub addresses: BTreeSet<IpAddr>,
    /// The allowed addresses and prefixes that the entry currently holds. The workload itself answers ARP and ND for
    /// them.
    pub prefixes: BTreeSet<IpNet>,
    pub identity: Identity,
    /// The rule selectors that match the endpoint.
    pub groups: BTreeSet<Group>,
    /// Set if the entry shares addresses with other FDB entries.
    pub sharing: Option<Box<Sharing>>,
}

/// The location of an FDB entry or gateway node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Location {
    /// On this host.
    Here,
    /// On a remote host, reached through a tunnel.
    Host(NodeId),
    /// Behind this external VTEP.
    External(Ipv4Addr),
    /// Anywhere on a provider network's VLAN, or behind any external VTEP. Only the entry [`Mac::MACHINES`] has it.
    Unknown,
}

/// Why an object is not fully applied.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Condition {
    /// The name of a [`ConditionReason`].
    pub reason: &'static str,
    /// What is wrong and what to do.
    pub message: Cow<'static, str>,
}

impl Condition {
    /// Whether the condition has this reason.
    #[must_use]
    pub fn is(&self, reason: ConditionReason) -> bool {
        self.reason == reason.name()
    }
}
