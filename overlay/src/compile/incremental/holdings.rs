//! Indexes endpoints by the exclusive resources (MAC and IP addresses) that they hold or request. Resources are stored
//! as hashes. A collision only causes extra endpoints to be recompiled.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use membership::record::{Intent, Key};

use super::Records;
use crate::object::{EndpointSpec, Kind, Spec};
use crate::types::name::{EndpointName, NetworkName};
use crate::view::claims;
use crate::view::fact::Content as _;
use crate::view::workload::Learned;

/// The hash of an exclusive resource in a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Thing(u64);

#[derive(Hash)]
enum What {
    Mac([u8; 6]),
    Address(IpAddr),
    /// Prefixes nest, so all endpoints of a network that may share addresses are compiled together.
    Shared,
}

impl Thing {
    fn of(network: &str, what: What) -> Self {
        let mut hasher = DefaultHasher::new();
        (network, what).hash(&mut hasher);
        Self(hasher.finish())
    }

    /// An address of a network.
    pub(super) fn address(network: &NetworkName, address: IpAddr) -> Self {
        Self::of(network.as_str(), What::Address(address))
    }
}

/// The resources that an endpoint holds or requests, according to its object and facts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Holds {
    pub(super) things: BTreeSet<Thing>,
    /// The keys of the address claims that hosts published for the endpoint.
    pub(super) claims: BTreeSet<Key>,
}

impl Holds {
    /// Adds the resources of one version of the endpoint, and its learned addresses.
    pub(super) fn object(&mut self, name: &EndpointName, version: &Intent, records: &dyn Records) {
        let body = version.body.as_ref();
        if let Some(Ok(Spec::Endpoint(spec))) = body.map(|body| Spec::decode(Kind::Endpoint, body)) {
            self.things.extend(things(&spec));
            if !spec.shares() {
                return;
            }
            let key = Learned::key(name);
            let facts = records
                .said(&key)
                .filter_map(|fact| Learned::decode(fact.body.as_ref()?).ok());
            for announced in facts.flat_map(|learned| learned.0) {
                self.things
                    .insert(Thing::of(spec.network.as_str(), What::Mac(announced.mac)));
                self.things
                    .extend(announced.address.map(|address| Thing::address(&spec.network, address)));
            }
        }
    }

    /// Adds an address claim for the endpoint.
    pub(super) fn claim(&mut self, key: &Key) {
        self.things.extend(claimed(key));
        self.claims.insert(key.clone());
    }

    fn is_empty(&self) -> bool {
        self.things.is_empty() && self.claims.is_empty()
    }
}

/// The address that a claim's key names.
pub(super) fn claimed(key: &Key) -> Option<Thing> {
    let (network, address) = key.name.split_once('/')?;
    Some(Thing::of(network, What::Address(address.parse().ok()?)))
}

fn things(spec: &EndpointSpec) -> Vec<Thing> {
    let of = |what| Thing::of(spec.network.as_str(), what);
    let macs = spec
        .mac
        .iter()
        .chain(spec.allowed_macs.iter())
        .map(|mac| of(What::Mac(mac.octets())));
    let allowed = spec.allowed_addresses.iter().filter_map(|prefix| prefix.single());
    let addresses = spec
        .addresses
        .iter()
        .copied()
        .chain(allowed)
        .map(|address| of(What::Address(address)));
    macs.chain(addresses)
        .chain(spec.shares().then(|| of(What::Shared)))
        .collect()
}

/// A two-way index between a domain's endpoints and their resources.
#[derive(Debug, Default)]
pub struct Holdings {
    /// Pairs of a resource and the ID of an endpoint that holds or requests it.
    by_thing: BTreeSet<(Thing, u32)>,
    names: BTreeMap<u32, EndpointName>,
    held: BTreeMap<EndpointName, Held>,
    next: u32,
}

/// One endpoint's ID and resources, stored compactly.
#[derive(Debug)]
struct Held {
    number: u32,
    things: Box<[Thing]>,
    claims: Box<[Key]>,
}

impl Holdings {
    /// Builds the index from a domain's records.
    #[must_use]
    pub fn of(records: &dyn Records) -> Self {
        let mut all: BTreeMap<EndpointName, Holds> = BTreeMap::new();
        for version in records.objects(Kind::Endpoint.as_str()) {
            if let Some((Kind::Endpoint, name)) = Kind::of_key(&version.key) {
                all.entry(name.clone()).or_default().object(&name, version, records);
            }
        }
        for fact in records.facts() {
            if let Some(name) = claims::claimant(fact) {
                all.entry(name).or_default().claim(&fact.key);
            }
        }
        let mut holdings = Self::default();
        holdings.replace(all);
        holdings
    }

    /// Replaces the resources of these endpoints.
    pub(super) fn replace(&mut self, holds: BTreeMap<EndpointName, Holds>) {
        for (name, holds) in holds {
            self.forget(&name);
            if holds.is_empty() {
                continue;
            }
            let number = self.next;
            self.next = self.next.wrapping_add(1);
            self.by_thing.extend(holds.things.iter().map(|thing| (*thing, number)));
            self.names.insert(number, name.clone());
            let held = Held {
                number,
                things: holds.things.into_iter().collect(),
                claims: holds.claims.into_iter().collect(),
            };
            self.held.insert(name, held);
        }
    }

    fn forget(&mut self, name: &EndpointName) {
        if let Some(held) = self.held.remove(name) {
            self.names.remove(&held.number);
            for thing in held.things {
                self.by_thing.remove(&(thing, held.number));
            }
        }
    }

    /// The endpoints that hold or request a resource.
    pub(super) fn holders(&self, thing: Thing) -> impl Iterator<Item = &EndpointName> {
        let found = self.by_thing.range((thing, 0)..=(thing, u32::MAX));
        found.filter_map(|(_, number)| self.names.get(number))
    }

    /// The resources that an endpoint holds or requests.
    pub(super) fn things(&self, name: &EndpointName) -> &[Thing] {
        self.held.get(name).map_or(&[], |held| &held.things)
    }

    /// The keys of the claims for an endpoint.
    pub(super) fn claims(&self, name: &EndpointName) -> &[Key] {
        self.held.get(name).map_or(&[], |held| &held.claims)
    }
}
