//! Indexes endpoints by the exclusive resources (addresses and port blocks) that they hold or request. Resources are stored
//! as hashes. A collision only causes extra endpoints to be recompiled.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use membership::record::{Fact, Intent, Key};

use super::Records;
use crate::object::{EndpointSpec, Kind, Spec};
use crate::types::name::{EndpointName, NetworkName};
use crate::view::claims;
use crate::view::edge::PortBlocks;
use crate::view::fact::{Attachment, Binding, Content as _, FactKind};
use crate::view::workload::Learned;

/// The hash of an exclusive resource in a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Resource(u64);

#[derive(Hash)]
enum ResourceKind {
    Mac([u8; 6]),
    Address(IpAddr),
    /// Prefixes nest, so all endpoints of a network that may share addresses are compiled together.
    Shared,
    PortBlock(IpAddr, u16),
    /// Not exclusive: it only lists the host ports that have routes.
    HostPort,
}

impl Resource {
    fn of(network: &str, what: ResourceKind) -> Self {
        let mut hasher = DefaultHasher::new();
        (network, what).hash(&mut hasher);
        Self(hasher.finish())
    }

    pub(super) fn host_port() -> Self {
        Self::of("", ResourceKind::HostPort)
    }

    /// Held by the endpoints of a network that may use addresses besides their own.
    pub(super) fn shared(network: &NetworkName) -> Self {
        Self::of(network.as_str(), ResourceKind::Shared)
    }

    /// An address of a network.
    pub(super) fn address(network: &NetworkName, address: IpAddr) -> Self {
        Self::of(network.as_str(), ResourceKind::Address(address))
    }
}

/// The resources that an endpoint holds or requests, according to its object and facts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct EndpointResources {
    pub(super) resources: BTreeSet<Resource>,
    /// The keys of the address claims that hosts published for the endpoint.
    pub(super) claims: BTreeSet<Key>,
}

impl EndpointResources {
    /// Adds the resources of one version of the endpoint, and its learned addresses.
    pub(super) fn add_version(&mut self, name: &EndpointName, version: &Intent, records: &dyn Records) {
        let body = version.body.as_ref();
        if let Some(Ok(Spec::Endpoint(spec))) = body.map(|body| Spec::decode(Kind::Endpoint, body)) {
            self.resources.extend(spec_resources(&spec));
            let key = Learned::key(name);
            let learned = Vec::from_iter(
                records
                    .said(&key)
                    .filter_map(|fact| Learned::decode(fact.body.as_ref()?).ok()),
            );
            let leases = learned.iter().filter_map(|learned| learned.lease()?.address);
            self.resources
                .extend(leases.map(|address| Resource::address(&spec.network, address)));
            if !spec.may_share_addresses() {
                return;
            }
            let key = Attachment::key(name);
            let mut attachments = records
                .said(&key)
                .filter_map(|it| Attachment::decode(it.body.as_ref()?).ok());
            if attachments.any(|it| it.binding == Binding::Host) {
                self.resources.insert(Resource::host_port());
            }
            for announced in learned.into_iter().flat_map(|learned| learned.0) {
                self.resources
                    .insert(Resource::of(spec.network.as_str(), ResourceKind::Mac(announced.mac)));
                self.resources.extend(
                    announced
                        .address
                        .map(|address| Resource::address(&spec.network, address)),
                );
            }
        }
    }

    /// Adds an address claim for the endpoint.
    pub(super) fn add_claim(&mut self, key: &Key) {
        self.resources.extend(claimed_resource(key));
        self.claims.insert(key.clone());
    }

    /// Adds the SNAT port blocks that a fact lists for the endpoint.
    pub(super) fn add_port_blocks(&mut self, fact: &Fact) {
        let blocks = fact.body.iter().flat_map(PortBlocks::decode).flat_map(|it| it.0);
        self.resources
            .extend(blocks.map(|it| Resource::of("", ResourceKind::PortBlock(it.address, it.first))));
    }

    fn is_empty(&self) -> bool {
        self.resources.is_empty() && self.claims.is_empty()
    }
}

/// The address that a claim's key names.
pub(super) fn claimed_resource(key: &Key) -> Option<Resource> {
    claims::claimed_address(key).map(|(network, address)| Resource::address(&network, address))
}

fn spec_resources(spec: &EndpointSpec) -> Vec<Resource> {
    let of = |what| Resource::of(spec.network.as_str(), what);
    let macs = spec
        .mac
        .iter()
        .chain(spec.allowed_macs.iter())
        .map(|mac| of(ResourceKind::Mac(mac.octets())));
    let allowed = spec.allowed_addresses.iter().filter_map(|prefix| prefix.host_address());
    let addresses = spec
        .addresses
        .iter()
        .copied()
        .chain(allowed)
        .map(|address| of(ResourceKind::Address(address)));
    macs.chain(addresses)
        .chain(spec.may_share_addresses().then(|| of(ResourceKind::Shared)))
        .collect()
}

/// A two-way index between a domain's endpoints and their resources.
#[derive(Debug, Default)]
pub struct Holdings {
    /// Pairs of a resource and the ID of an endpoint that holds or requests it.
    by_resource: BTreeSet<(Resource, u32)>,
    names: BTreeMap<u32, EndpointName>,
    by_endpoint: BTreeMap<EndpointName, IndexEntry>,
    next: u32,
}

/// One endpoint's ID and resources, stored compactly.
#[derive(Debug)]
struct IndexEntry {
    id: u32,
    resources: Box<[Resource]>,
    claims: Box<[Key]>,
}

impl Holdings {
    /// Builds the index from a domain's records.
    #[must_use]
    pub fn of(records: &dyn Records) -> Self {
        let mut all: BTreeMap<EndpointName, EndpointResources> = BTreeMap::new();
        for version in records.objects(Kind::Endpoint.as_str()) {
            if let Some((Kind::Endpoint, name)) = Kind::of_key(&version.key) {
                all.entry(name.clone())
                    .or_default()
                    .add_version(&name, version, records);
            }
        }
        for fact in records.facts() {
            if let Some(name) = claims::claimant(fact) {
                all.entry(name).or_default().add_claim(&fact.key);
            } else if FactKind::PortBlocks.matches(&fact.key)
                && let Ok(name) = fact.key.name.parse()
            {
                all.entry(name).or_default().add_port_blocks(fact);
            }
        }
        let mut holdings = Self::default();
        holdings.replace(all);
        holdings
    }

    /// Replaces the resources of these endpoints.
    pub(super) fn replace(&mut self, holds: BTreeMap<EndpointName, EndpointResources>) {
        for (name, holds) in holds {
            self.remove(&name);
            if holds.is_empty() {
                continue;
            }
            let number = self.next;
            self.next = self.next.wrapping_add(1);
            self.by_resource
                .extend(holds.resources.iter().map(|resource| (*resource, number)));
            self.names.insert(number, name.clone());
            let held = IndexEntry {
                id: number,
                resources: holds.resources.into_iter().collect(),
                claims: holds.claims.into_iter().collect(),
            };
            self.by_endpoint.insert(name, held);
        }
    }

    fn remove(&mut self, name: &EndpointName) {
        if let Some(held) = self.by_endpoint.remove(name) {
            self.names.remove(&held.id);
            for resource in held.resources {
                self.by_resource.remove(&(resource, held.id));
            }
        }
    }

    /// The endpoints that hold or request a resource.
    pub(super) fn holders(&self, resource: Resource) -> impl Iterator<Item = &EndpointName> {
        let found = self.by_resource.range((resource, 0)..=(resource, u32::MAX));
        found.filter_map(|(_, number)| self.names.get(number))
    }

    /// The resources that an endpoint holds or requests.
    pub(super) fn resources(&self, name: &EndpointName) -> &[Resource] {
        self.by_endpoint.get(name).map_or(&[], |held| &held.resources)
    }

    /// The keys of the claims for an endpoint.
    pub(super) fn claims(&self, name: &EndpointName) -> &[Key] {
        self.by_endpoint.get(name).map_or(&[], |held| &held.claims)
    }
}
