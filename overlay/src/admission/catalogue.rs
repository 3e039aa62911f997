//! All objects of all domains, against which admission checks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::{Label, Scope};
use membership::record::{Fact, Intent, Key};
use membership::replica::Replica;

pub use crate::admission::contents::Contents;
use crate::object::GatewaySpec;
use crate::object::age::acquired_at;
use crate::object::{Kind, Object, Spec};
use crate::types::name::{DomainName, EndpointName, NetworkName};
use crate::view::claims;
use crate::view::fact::FactKind;
use crate::view::vni::{Owner, Owners};

/// The objects of all domains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalogue {
    domains: BTreeMap<DomainName, Contents>,
    /// The cluster is too old for endpoints to share allowed addresses.
    pub exclusive_sources: bool,
    /// The cluster is too old for more than 1,024 rules or 256 selectors in a domain.
    pub small_policies: bool,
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
        let contents = self.domains.entry(object.domain).or_default();
        contents.insert(object.name, object.spec, stamp);
    }

    /// Removes an object, but keeps its claimed addresses.
    pub fn remove(&mut self, domain: &DomainName, kind: Kind, name: &Label) {
        if let Some(contents) = self.domains.get_mut(domain) {
            contents.forget(kind, name);
        }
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
        let held = &mut self.domains.entry(domain.clone()).or_default().claimed;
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
        self.domains.remove(domain);
        replica
            .intents(&scope)
            .for_each(|(_, siblings)| self.add_version(siblings.visible()));
        self.add_claims(domain, &replica.facts(&scope).collect::<Vec<_>>(), verify);
    }

    /// Updates a domain incrementally, given all keys that changed. If an address claim changed, does nothing and
    /// returns false: the caller must reload the whole domain.
    #[must_use]
    pub fn update(&mut self, replica: &Replica, domain: &DomainName, touched: &BTreeSet<Key>) -> bool {
        if touched.iter().any(|key| FactKind::AddressClaim.matches(key)) {
            return false;
        }
        let scope = Scope::Domain(domain.clone());
        let contents = self.domains.entry(domain.clone()).or_default();
        for (kind, name) in touched.iter().filter_map(Kind::of_key) {
            contents.forget(kind, &name);
        }
        for siblings in touched.iter().filter_map(|key| replica.intent(&scope, key)) {
            self.add_version(siblings.visible());
        }
        true
    }

    /// The objects of a domain.
    #[must_use]
    pub fn domain(&self, domain: &DomainName) -> Option<&Contents> {
        self.domains.get(domain)
    }

    /// The network that owns each VNI.
    #[must_use]
    pub fn vnis(&self) -> Owners {
        let networks = self.domains.iter().flat_map(|(domain, contents)| {
            contents.networks.iter().filter_map(move |(network, (spec, stamp))| {
                Some((
                    spec.vni?,
                    Owner {
                        stamp: *stamp,
                        domain: domain.clone(),
                        network: network.clone(),
                    },
                ))
            })
        });
        Owners::of(networks)
    }

    pub(super) fn gateways(&self) -> impl Iterator<Item = ((&DomainName, &Label), &GatewaySpec)> {
        self.domains
            .iter()
            .flat_map(|(domain, it)| it.gateways.iter().map(move |(name, spec)| ((domain, name), spec)))
    }
}
