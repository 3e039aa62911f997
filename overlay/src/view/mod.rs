//! Builds a domain's view from the replica: its objects, the endpoints' locations and the hosts.
//!
//! Facts are validated first. An attachment counts only if the endpoint exists and allows that host, and an address
//! claim only if the anchors signed it. Of an object's concurrent versions, the *shown* one is the one with the latest
//! timestamp.

pub(crate) mod claims;
pub mod cluster;
pub mod edge;
pub mod evpn;
pub mod fact;
mod fact_kind;
pub mod keys;
pub mod ownership;
mod vlan;
pub mod vni;
pub mod workload;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Fact, Intent, Key};
use membership::replica::Replica;

use self::cluster::Cluster;
use self::edge::{EdgeView, GatewayView};
use self::evpn::EvpnRoutes;
use self::fact::{Attachment, Binding, Content, Detachment, FactKind, Vtep};
use self::vni::Owner;
use self::workload::Learned;
pub use crate::compat::view::*;
use crate::object::address_set::PrefixSet;
use crate::object::age::acquired_at;
use crate::object::chain::ChainDirection;
use crate::object::kinds::domain::DefaultPolicy;
use crate::object::kinds::endpoint::Labels;
use crate::object::{
    ChainSpec, DomainSpec, EndpointSpec, FunctionSpec, Kind, NetworkSpec, RouterSpec, SecurityPolicySpec, Spec,
};
use crate::types::name::{DomainName, EndpointName, NetworkName, PolicyName, RouterName, Vni};
use crate::types::subnet::Subnet;

/// The state of one domain. Nodes with the same replica have the same view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub domain: DomainName,
    /// The spec of the Domain object.
    pub spec: DomainSpec,
    /// The timestamp of the Domain object's shown version.
    pub stamp: Stamp,
    pub networks: BTreeMap<NetworkName, NetworkView>,
    pub endpoints: BTreeMap<EndpointName, EndpointView>,
    pub routers: BTreeMap<RouterName, RouterView>,
    /// All concurrent versions of each policy, the shown one first.
    pub policies: BTreeMap<PolicyName, Vec<PolicyVersion>>,
    pub address_sets: AddressSets,
    /// Every host's tunnel endpoint.
    pub hosts: BTreeMap<NodeId, Vtep>,
    /// The objects that this release cannot decode, with the error.
    pub unreadable: BTreeMap<(Kind, String), String>,
    /// Gateways, floating IPs and load balancers.
    pub edge: EdgeView,
    pub functions: BTreeMap<Label, FunctionSpec>,
    pub chains: BTreeMap<Label, ChainSpec>,
    /// What this host has learned by EVPN. It is not in the replica, so the caller adds it.
    pub evpn: BTreeMap<Vni, EvpnRoutes>,
}

/// The prefixes of each AddressSet.
pub type AddressSets = BTreeMap<Label, PrefixSet>;

/// A network in a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkView {
    pub spec: NetworkSpec,
    /// When the network acquired its VNI and subnets.
    pub stamp: Stamp,
    /// An older network with the same VNI. If set, this network is not applied.
    pub vni_taken_by: Option<(DomainName, NetworkName, Vni)>,
    /// The same for its VLAN.
    pub vlan_taken_by: Option<Owner>,
}

/// Ranks competing attachments of an endpoint: the higher counter wins, then the lower node ID.
pub type Precedence = (u64, Reverse<NodeId>);

/// The precedence of a host's attachment or detachment with this counter.
#[must_use]
pub const fn precedence(counter: u64, host: NodeId) -> Precedence {
    (counter, Reverse(host))
}

/// An endpoint in a view, with the facts about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointView {
    pub spec: EndpointSpec,
    /// When the endpoint acquired its MAC address, static addresses and allowed addresses.
    pub stamp: Stamp,
    /// Allocated addresses that the anchors confirmed: at most one in each subnet without a static address.
    pub claimed: Vec<IpAddr>,
    /// The address that a DHCP server on its provider network has given it.
    pub leased: Option<IpAddr>,
    /// The attachment with the highest [`Precedence`], and its host.
    pub attachment: Option<(NodeId, Attachment)>,
    /// The precedence of the highest detachment. Attachments below it are ignored.
    pub detached: Option<Precedence>,
    /// Hosts that published an attachment, but are not in `allowedHosts`.
    pub refused: BTreeSet<NodeId>,
    /// The hosts with a standby port, waiting for the endpoint to migrate to them.
    pub standby: BTreeMap<NodeId, Binding>,
    /// The addresses that the endpoint's host learned from its traffic.
    pub learned: Learned,
}

/// A router in a view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterView {
    pub spec: RouterSpec,
    /// The timestamp of the shown version.
    pub stamp: Stamp,
    /// The number of concurrent versions.
    pub versions: usize,
}

/// One of the concurrent versions of a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyVersion {
    /// A valid spec.
    Says(SecurityPolicySpec),
    /// A deletion that was concurrent with an edit.
    Deleted,
    /// It was written by a later release, or is damaged.
    Unreadable,
}

impl View {
    /// Builds a view from all versions of a domain's objects and from its facts. Returns `None` without a Domain
    /// object.
    ///
    /// Most kinds use only the shown version. A Domain defaults to deny if any of its versions does, and a
    /// SecurityPolicy keeps all versions. `verify` checks a claim's signatures and returns the version of the anchor
    /// list that signed it.
    pub fn of<'a>(
        domain: &DomainName,
        intents: impl IntoIterator<Item = &'a Intent>,
        facts: impl IntoIterator<Item = &'a Fact>,
        cluster: &Cluster,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Option<Self> {
        let scope = Scope::Domain(domain.clone());
        let mut objects: BTreeMap<&Key, Vec<&Intent>> = BTreeMap::new();
        for intent in intents.into_iter().filter(|intent| intent.scope == scope) {
            objects.entry(&intent.key).or_default().push(intent);
        }
        let mut view = Self::empty(domain, cluster);
        let mut spec = None;
        for (key, mut versions) in objects {
            versions.sort_by(|a, b| rank(b).cmp(&rank(a)));
            match Kind::of_key(key) {
                Some((Kind::SecurityPolicy, name)) => view.add_policy(name, &versions),
                Some((Kind::Domain, name)) if name == *domain => spec = view.read_domain(&versions),
                Some((Kind::Domain, _)) | None => {}
                Some((kind, name)) => view.add_object(kind, name, &versions, cluster),
            }
        }
        view.spec = spec?;
        let facts: Vec<&Fact> = facts.into_iter().filter(|fact| fact.scope == scope).collect();
        for fact in &facts {
            view.read_attachment(fact, cluster);
        }
        for endpoint in view.endpoints.values_mut() {
            let detached = endpoint.detached;
            endpoint
                .attachment
                .take_if(|(host, attachment)| Some(precedence(attachment.counter, *host)) < detached);
        }
        for fact in &facts {
            view.read_workload_fact(fact, cluster);
            view.edge.read_fact(fact);
        }
        view.edge.drop_superseded_blocks();
        let may_have = |endpoint: &_, network: &_| claims::is_in_network(&view, endpoint, network);
        let held = claims::winning_claims(domain, &facts, &may_have, verify);
        claims::assign(&mut view, held);
        view.assign_leases();
        Some(view)
    }

    /// Like [`Self::of`], but reads the records from the replica.
    pub fn from_replica(
        replica: &Replica,
        domain: &DomainName,
        cluster: &Cluster,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Option<Self> {
        let scope = Scope::Domain(domain.clone());
        let versions = replica.intents(&scope).flat_map(|(_, siblings)| siblings.all());
        Self::of(domain, versions, replica.facts(&scope), cluster, verify)
    }

    fn empty(domain: &DomainName, cluster: &Cluster) -> Self {
        Self {
            domain: domain.clone(),
            spec: DomainSpec::default(),
            stamp: Stamp::default(),
            networks: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            routers: BTreeMap::new(),
            policies: BTreeMap::new(),
            address_sets: BTreeMap::new(),
            hosts: cluster.hosts.clone(),
            unreadable: BTreeMap::new(),
            functions: BTreeMap::new(),
            chains: BTreeMap::new(),
            evpn: BTreeMap::new(),
            edge: EdgeView {
                node_addresses: cluster.addresses.clone(),
                ..EdgeView::default()
            },
        }
    }

    /// Reads the Domain's shown version. Of concurrent versions, the strictest default policy, encryption and signers
    /// apply, so that an editor's write on another node cannot undo an admin's.
    fn read_domain(&mut self, versions: &[&Intent]) -> Option<DomainSpec> {
        let shown = versions.first()?;
        match self.decode_version(Kind::Domain, &self.domain.clone(), shown)? {
            Spec::Domain(mut spec) => {
                self.stamp = shown.stamp;
                if versions.iter().any(|version| denies(version)) {
                    spec.default_policy = DefaultPolicy::Deny;
                }
                for body in versions[1..].iter().filter_map(|it| it.body.as_ref()) {
                    if let Ok(Spec::Domain(other)) = Spec::decode(Kind::Domain, body) {
                        if other.encryption > spec.encryption {
                            (spec.encryption, spec.encapsulation) = (other.encryption, other.encapsulation);
                        }
                        spec.trusted_signers.retain(|it| other.trusted_signers.contains(it));
                    }
                }
                Some(spec)
            }
            _ => None,
        }
    }

    /// Adds an object of a kind that uses only its shown version.
    fn add_object(&mut self, kind: Kind, name: Label, versions: &[&Intent], cluster: &Cluster) {
        // An editor's concurrent write on another node must not replace a protected chain.
        let protected = versions.iter().find(|it| kind == Kind::Chain && is_protected_chain(it));
        let Some(shown) = protected.or(versions.first()) else {
            return;
        };
        let stamp = acquired_at(shown);
        match self.decode_version(kind, &name, shown) {
            Some(Spec::Network(spec)) => {
                let vni_taken_by = spec.vni.and_then(|vni| {
                    let owner = cluster.vnis.other_owner(vni, &self.domain, &name)?;
                    Some((owner.domain.clone(), owner.network.clone(), vni))
                });
                let vlan_owner = spec.vlan().and_then(|vlan| cluster.vlans.get(&vlan));
                let seen = NetworkView {
                    vlan_taken_by: vlan_owner
                        .filter(|owner| (&owner.domain, &owner.network) != (&self.domain, &name))
                        .cloned(),
                    spec,
                    stamp,
                    vni_taken_by,
                };
                self.networks.insert(name, seen);
            }
            Some(Spec::Endpoint(spec)) => {
                let seen = EndpointView {
                    spec,
                    stamp,
                    claimed: Vec::new(),
                    leased: None,
                    attachment: None,
                    detached: None,
                    refused: BTreeSet::new(),
                    standby: BTreeMap::new(),
                    learned: Learned::default(),
                };
                self.endpoints.insert(name, seen);
            }
            Some(Spec::Router(spec)) => {
                let versions = versions.len();
                self.routers.insert(name, RouterView { spec, stamp, versions });
            }
            Some(Spec::Gateway(spec)) => {
                let id = |name| {
                    cluster
                        .hosts
                        .keys()
                        .copied()
                        .find(|id| cluster.names.get(id) == Some(name))
                };
                let nodes = spec.nodes.iter().map(id).collect();
                let conflict = cluster
                    .gateway_conflicts
                    .get(&(self.domain.clone(), name.clone()))
                    .cloned();
                self.edge
                    .gateways
                    .insert((stamp, name), GatewayView { spec, nodes, conflict });
            }
            Some(Spec::FloatingIP(spec)) => drop(self.edge.floating_ips.insert((stamp, name), spec)),
            Some(Spec::LoadBalancer(spec)) => drop(self.edge.balancers.insert((stamp, name), spec.into())),
            Some(Spec::AddressSet(spec)) => drop(self.address_sets.insert(name, spec.cidrs)),
            Some(Spec::Function(spec)) => drop(self.functions.insert(name, spec)),
            Some(Spec::Chain(spec)) => drop(self.chains.insert(name, spec)),
            None if kind == Kind::Chain && shown.body.is_some() => drop(self.chains.insert(name, blocking_chain())),
            Some(Spec::Domain(_) | Spec::SecurityPolicy(_)) | None => {}
        }
    }

    /// Adds a policy with all its versions, unless all are deletions.
    fn add_policy(&mut self, name: PolicyName, versions: &[&Intent]) {
        let version = |intent: &&Intent| match (&intent.body, self.decode_version(Kind::SecurityPolicy, &name, intent))
        {
            (None, _) => PolicyVersion::Deleted,
            (Some(_), Some(Spec::SecurityPolicy(spec))) => PolicyVersion::Says(spec),
            (Some(_), _) => PolicyVersion::Unreadable,
        };
        let versions: Vec<PolicyVersion> = versions.iter().map(version).collect();
        if versions.iter().any(|version| *version != PolicyVersion::Deleted) {
            self.policies.insert(name, versions);
        }
    }

    /// Decodes a version, recording any error in `unreadable`. Returns `None` for an error or a deletion.
    fn decode_version(&mut self, kind: Kind, name: &Label, version: &Intent) -> Option<Spec> {
        match Spec::decode(kind, version.body.as_ref()?) {
            Ok(spec) => Some(spec),
            Err(error) => {
                self.unreadable.insert((kind, name.to_string()), error.to_string());
                None
            }
        }
    }

    fn read_attachment(&mut self, fact: &Fact, cluster: &Cluster) {
        if !FactKind::Attachment.matches(&fact.key) {
            return;
        }
        let name = fact.key.name.parse::<EndpointName>().ok();
        let Some(endpoint) = name.and_then(|name| self.endpoints.get_mut(&name)) else {
            return;
        };
        let Some(body) = &fact.body else { return };
        let may_have = endpoint.spec.allowed_hosts.allow(cluster.names.get(&fact.origin));
        if let Ok(detachment) = Detachment::decode(body) {
            if may_have {
                endpoint.detached = endpoint.detached.max(Some(precedence(detachment.counter, fact.origin)));
            }
            return;
        }
        let Ok(detachment) = Attachment::decode(body) else {
            return;
        };
        if !may_have {
            endpoint.refused.insert(fact.origin);
            return;
        }
        let rank = |node: &NodeId, attachment: &Attachment| precedence(attachment.counter, *node);
        let stronger = endpoint
            .attachment
            .as_ref()
            .is_none_or(|(node, other)| rank(&fact.origin, &detachment) > rank(node, other));
        if stronger {
            endpoint.attachment = Some((fact.origin, detachment));
        }
    }

    /// The chains that select these labels and are not restricted to the `opposite` direction, in their order.
    pub(crate) fn chains_of<'a>(
        &'a self,
        labels: &'a Labels,
        opposite: ChainDirection,
    ) -> impl Iterator<Item = (&'a Label, &'a ChainSpec)> + Clone {
        let of_class = move |protected| self.chains.iter().filter(move |(_, it)| it.protected == protected);
        let all = of_class(true).chain(of_class(false));
        all.filter(move |(_, it)| it.direction != opposite && it.applies_to.selects(labels))
    }

    /// The hosts that have an attached endpoint of the domain or are its gateway nodes.
    #[must_use]
    pub fn involved_hosts(&self) -> BTreeSet<NodeId> {
        let gateways = self
            .edge
            .gateways
            .values()
            .flat_map(|it| it.nodes.iter().flatten().copied());
        self.endpoints
            .values()
            .filter_map(|it| Some(it.attachment.as_ref()?.0))
            .chain(gateways)
            .collect()
    }

    /// The IPv4 subnets in which an endpoint has neither a static nor a claimed address. The attaching host must claim
    /// one in each.
    #[must_use]
    pub fn subnets_without_address(&self, endpoint: &EndpointName) -> Vec<Ipv4Net> {
        let Some(seen) = self.endpoints.get(endpoint) else {
            return Vec::new();
        };
        let Some(network) = self.networks.get(&seen.spec.network) else {
            return Vec::new();
        };
        let subnets = network.spec.automatic_subnets().filter_map(Subnet::ipv4);
        subnets
            .filter(|net| !seen.addresses().any(|a| ipnet::IpNet::V4(*net).contains(&a)))
            .collect()
    }

    /// Candidate addresses to claim for an endpoint, starting with its previous addresses (`had`). Skips addresses
    /// known to be in use in the network; the anchors decide whether a candidate is really free.
    pub fn candidates<'a>(
        &'a self,
        endpoint: &'a EndpointName,
        subnet: Ipv4Net,
        had: &[IpAddr],
    ) -> impl Iterator<Item = Ipv4Addr> + 'a {
        self.free_addresses(
            self.endpoints.get(endpoint).map(|seen| &seen.spec.network),
            endpoint,
            subnet,
            had,
        )
    }

    /// The IPv4 subnets of a network in which no address is left to allocate.
    #[must_use]
    pub fn full_subnets(&self, network: &NetworkName) -> Vec<Ipv4Net> {
        let subnets = self
            .networks
            .get(network)
            .into_iter()
            .flat_map(|it| it.spec.automatic_subnets());
        let subnets = subnets.filter_map(Subnet::ipv4);
        subnets
            .filter(|subnet| {
                self.free_addresses(Some(network), network, *subnet, &[])
                    .next()
                    .is_none()
            })
            .collect()
    }

    /// The unused addresses of a subnet. `endpoint` only seeds their order.
    fn free_addresses<'a>(
        &'a self,
        network: Option<&'a NetworkName>,
        endpoint: &'a EndpointName,
        subnet: Ipv4Net,
        had: &[IpAddr],
    ) -> impl Iterator<Item = Ipv4Addr> + use<'a> {
        let others = self
            .endpoints
            .values()
            .filter(move |other| Some(&other.spec.network) == network);
        // Virtual and bridged addresses are in use although no endpoint owns them.
        let allowed = others
            .clone()
            .flat_map(|other| other.spec.allowed_addresses.iter().map(|prefix| prefix.net()));
        let reserved: Vec<_> = allowed
            .filter(|prefix| prefix.prefix_len() > subnet.prefix_len())
            .collect();
        let learned = others
            .clone()
            .filter(|other| other.spec.may_share_addresses())
            .flat_map(|other| &other.learned.0)
            .filter_map(|it| it.address);
        let services = self.edge.balancers.values().flat_map(|it| it.addresses.iter().copied());
        let taken: BTreeSet<IpAddr> = others
            .flat_map(EndpointView::addresses)
            .chain(learned)
            .chain(services)
            .collect();
        let spec = network.and_then(|it| self.networks.get(it)).map(|it| &it.spec);
        let place = spec.zip(Subnet::try_from(ipnet::IpNet::V4(subnet)).ok());
        // A previous address is still usable after the allocation ranges have changed.
        let is_usable = |had: &IpAddr| place.is_some_and(|(spec, it)| spec.check_assignable(it, *had).is_ok());
        let again = Vec::from_iter(had.iter().copied().filter(|it| is_usable(it) && !taken.contains(it)));
        let others = place
            .into_iter()
            .flat_map(move |(spec, subnet)| spec.candidates(&self.domain, endpoint, subnet))
            .filter(move |it| !taken.contains(it) && !reserved.iter().any(|prefix| prefix.contains(it)));
        again.into_iter().chain(others).filter_map(|address| match address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        })
    }
}

impl EndpointView {
    /// The endpoint's static, claimed and leased addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.spec
            .addresses
            .iter()
            .chain(&self.claimed)
            .chain(&self.leased)
            .copied()
    }
}

/// Orders the versions of one object; the highest is shown.
fn rank(version: &Intent) -> impl Ord {
    let body = version.body.as_ref().map(|body| (body.version, body.bytes.clone()));
    (version.stamp, version.dot, body)
}

/// Stands in for a chain that cannot be decoded. Any endpoint may depend on it, so it drops the traffic of all.
fn blocking_chain() -> ChainSpec {
    let spec = serde_json::json!({"protected": true, "appliesTo": {}, "steps": [{"appliance": {"instances": []}}]});
    serde_json::from_value(spec).expect("a valid chain")
}

fn is_protected_chain(version: &Intent) -> bool {
    let spec = version.body.as_ref().map(|body| Spec::decode(Kind::Chain, body));
    matches!(spec, Some(Ok(Spec::Chain(ChainSpec { protected: true, .. }))))
}

fn denies(version: &Intent) -> bool {
    let spec = version.body.as_ref().map(|body| Spec::decode(Kind::Domain, body));
    !matches!(
        spec,
        Some(Ok(Spec::Domain(DomainSpec {
            default_policy: DefaultPolicy::Allow,
            ..
        })))
    )
}
