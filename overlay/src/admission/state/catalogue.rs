//! All objects of all domains, against which admission checks.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::{Label, Scope};
use membership::record::{Fact, Intent, Key};
use membership::replica::Replica;
use rpds::RedBlackTreeMapSync;

pub use super::contents::Contents;
use super::externals::Externals;
use crate::compile::incremental::Records;
use crate::object::age::acquired_at;
use crate::object::vlan::ProviderVlan;
use crate::object::{Kind, Object, Spec};
use crate::types::name::{DomainName, EndpointName, NetworkName};
use crate::view::claims;
use crate::view::vni::{Owner, Owners};

/// The objects of all domains. It is cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalogue {
    domains: RedBlackTreeMapSync<DomainName, Arc<Contents>>,
    vnis: Owners,
    pub(crate) externals: Externals,
    /// The cluster is too old for endpoints to share allowed addresses.
    pub exclusive_sources: bool,
    /// The cluster is too old for overlapping subnets in a domain, and for allowed prefixes around a router address.
    pub disjoint_subnets: bool,
    /// The cluster is too old for more than 1,024 rules or 256 selectors in a domain.
    pub small_policies: bool,
    /// The apply is a platform's, which may isolate its workloads beyond the domain's limit on rules.
    pub may_isolate: bool,
    /// Pool addresses that another node may be giving to a floating IP. They are chosen only if no other is free.
    pub contested: BTreeSet<IpAddr>,
    /// Tunnel and advertised addresses of all nodes.
    pub node_addresses: Arc<BTreeSet<IpAddr>>,
}

impl Catalogue {
    /// Adds an object from its shown version.
    pub fn add_version(&mut self, intent: &Intent) {
        let Scope::Domain(domain) = &intent.scope else { return };
        let (Some((kind, name)), Some(body)) = (Kind::of_key(&intent.key), &intent.body) else {
            return;
        };
        if let Ok(spec) = Spec::decode(kind, body) {
            self.insert(
                Object {
                    domain: domain.clone(),
                    name,
                    spec,
                },
                acquired_at(intent),
            );
        }
    }

    /// Adds an object.
    pub fn insert(&mut self, object: Object, stamp: Stamp) {
        let (kind, Object { domain, name, spec }) = (object.kind(), object);
        self.index(&domain, kind, &name, false);
        self.contents_mut(&domain).insert(name.clone(), spec, stamp);
        self.index(&domain, kind, &name, true);
    }

    /// Removes an object, but keeps its claimed addresses.
    pub fn remove(&mut self, domain: &DomainName, kind: Kind, name: &Label) {
        self.index(domain, kind, name, false);
        if let Some(contents) = self.domains.get_mut(domain) {
            Arc::make_mut(contents).forget(kind, name);
        }
    }

    fn contents_mut(&mut self, domain: &DomainName) -> &mut Contents {
        if !self.domains.contains_key(domain) {
            self.domains.insert_mut(domain.clone(), Arc::default());
        }
        Arc::make_mut(self.domains.get_mut(domain).expect("just inserted"))
    }

    /// Adds a stored object's VNI or external addresses to the indexes, or removes them.
    fn index(&mut self, domain: &DomainName, kind: Kind, name: &Label, present: bool) -> Option<()> {
        let contents = self.domains.get(domain)?;
        match kind {
            Kind::Gateway => self.externals.set(domain, name, contents.gateways.get(name)?, present),
            Kind::Network => {
                let (spec, stamp) = contents.networks.get(name)?;
                let owner = Owner {
                    stamp: *stamp,
                    domain: domain.clone(),
                    network: name.clone(),
                };
                match present {
                    true => self.vnis.insert(spec.vni?, owner),
                    false => self.vnis.remove(spec.vni?, domain, name),
                }
            }
            _ => {}
        }
        Some(())
    }

    /// Adds the addresses that hosts claimed in a domain. `verify` checks a claim's signatures.
    pub fn add_claims(&mut self, domain: &DomainName, facts: &[&Fact], verify: &dyn Fn(&Claim) -> Option<u64>) {
        // Accept claims for any endpoint, because claims are not read again when endpoints are added or deleted.
        let held = claims::winning_claims(domain, facts, &|_, _| true, verify);
        self.add_claimed_addresses(domain, held.into_iter().map(|(place, held)| (place, held.endpoint)));
    }

    /// Adds claimed addresses without verifying them.
    pub fn add_claimed_addresses(
        &mut self,
        domain: &DomainName,
        claimed: impl IntoIterator<Item = ((NetworkName, IpAddr), EndpointName)>,
    ) {
        let held = &mut self.contents_mut(domain).claimed;
        for (place, endpoint) in claimed {
            held.insert_mut(place, endpoint);
        }
    }

    /// Reads the replica.
    pub fn from_replica(replica: &Replica, verify: &dyn Fn(&Claim) -> Option<u64>) -> Self {
        let mut catalogue = Self::default();
        for scope in replica.scopes() {
            if let Scope::Domain(domain) = scope {
                catalogue.read(replica, domain, verify);
            }
        }
        catalogue
    }

    /// Loads or reloads one domain from the replica.
    pub fn read(&mut self, replica: &Replica, domain: &DomainName, verify: &dyn Fn(&Claim) -> Option<u64>) {
        let scope = Scope::Domain(domain.clone());
        self.remove_domain(domain);
        replica
            .intents(&scope)
            .for_each(|(_, siblings)| self.add_version(siblings.visible()));
        self.add_claims(domain, &replica.facts(&scope).collect::<Vec<_>>(), verify);
    }

    /// Removes all objects and claimed addresses of a domain.
    pub fn remove_domain(&mut self, domain: &DomainName) {
        for kind in [Kind::Network, Kind::Gateway] {
            let names = self.domains.get(domain).map(|it| it.names(kind)).unwrap_or_default();
            for name in Vec::from_iter(names.into_iter().cloned()) {
                self.index(domain, kind, &name, false);
            }
        }
        self.domains.remove_mut(domain);
    }

    /// Reads the objects and address claims under these keys again.
    pub fn refresh<'a>(
        &mut self,
        domain: &DomainName,
        records: &dyn Records,
        keys: impl IntoIterator<Item = &'a Key>,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) {
        self.contents_mut(domain);
        for key in keys {
            if let Some((kind, name)) = Kind::of_key(key) {
                self.remove(domain, kind, &name);
                records.object(key).take(1).for_each(|shown| self.add_version(shown));
            } else if let Some(address) = claims::claimed_address(key) {
                self.contents_mut(domain).claimed.remove_mut(&address);
                self.add_claims(domain, &Vec::from_iter(records.said(key)), verify);
            }
        }
    }

    /// Takes a domain's objects from another catalogue. This one must have the domain's networks and gateways already.
    pub fn complete(&mut self, domain: &DomainName, other: &Self) {
        if let Some(contents) = other.domains.get(domain) {
            self.domains.insert_mut(domain.clone(), contents.clone());
        }
    }

    /// The objects of a domain.
    #[must_use]
    pub fn domain(&self, domain: &DomainName) -> Option<&Contents> {
        self.domains.get(domain).map(Arc::as_ref)
    }

    /// The provider networks on a VLAN.
    pub(crate) fn networks_on<'a>(
        &'a self,
        vlan: &'a ProviderVlan,
    ) -> impl Iterator<Item = (&'a DomainName, &'a NetworkName)> {
        self.domains.iter().flat_map(move |(domain, contents)| {
            let networks = contents
                .networks
                .iter()
                .filter(move |(_, (spec, _))| spec.vlan().as_ref() == Some(vlan));
            networks.map(move |(name, _)| (domain, name))
        })
    }

    /// The network that owns each VNI.
    #[must_use]
    pub fn vnis(&self) -> Owners {
        self.vnis.clone()
    }
}
