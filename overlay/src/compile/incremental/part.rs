//! Finds the endpoints that a change affects.

use std::collections::{BTreeMap, BTreeSet};

use membership::claim::Claim;
use membership::record::{Intent, Key};

use super::holdings::{EndpointResources, Holdings, Resource, claimed_resource};
use super::{IncrementalState, Records};
use crate::object::kinds::router::Target;
use crate::object::{Kind, Spec};
use crate::types::name::{DomainName, EndpointName, PolicyName};
use crate::view::cluster::Cluster;
use crate::view::edge::PortBlocks;
use crate::view::fact::{Attachment, FactKind, Subject};
use crate::view::workload::{Learned, Standby};
use crate::view::{PolicyVersion, View, claims};

/// Above this many affected endpoints, the domain is compiled in full. It must exceed the number that a large apply
/// writes during a full compile, or each full compile would cause another.
const PART_MAX: usize = 16_384;

/// The endpoints that a change affects, and a view of the domain with only those endpoints.
#[derive(Debug)]
pub struct Part {
    pub(super) names: BTreeSet<EndpointName>,
    pub(super) view: View,
    /// The policies that `view` replaces or lacks because they are deleted.
    pub(super) policies: BTreeSet<PolicyName>,
    pub(super) resources: BTreeMap<EndpointName, EndpointResources>,
}

impl Part {
    /// The affected endpoints.
    #[must_use]
    pub fn names(&self) -> &BTreeSet<EndpointName> {
        &self.names
    }

    /// The domain's view, restricted to the affected endpoints and to the changed policies and load balancers.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }
}

impl IncrementalState {
    /// Collects the endpoints to recompile after the `touched` keys changed. `cluster` must be the one used for the
    /// last full compile. `verify` checks a claim's signatures.
    ///
    /// Returns `None` if a full compile is needed: something other than endpoints, policies or backends changed, or the
    /// domain was deleted.
    pub fn affected_part(
        &self,
        touched: &BTreeSet<Key>,
        records: &dyn Records,
        cluster: &Cluster,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Option<Part> {
        let mut search = AffectedSearch::new(&self.holdings, records);
        let mut balancers = Vec::new();
        for key in touched {
            let Some((Kind::LoadBalancer, name)) = Kind::of_key(key) else {
                search.add_changed_key(key)?;
                continue;
            };
            for address in self.changed_backends(&name, records)? {
                search.add_holders(self.forwarding.networks.keys().map(|it| Resource::address(it, address)));
            }
            balancers.extend(records.object(key));
        }
        let policies = self.policies_to_read(touched);
        let changed = policies
            .iter()
            .flat_map(|name| records.object(&Kind::SecurityPolicy.key(name)));
        search.add_next_hops();
        search.add_chain_targets();
        let view = search.view(self.domain(), changed.chain(balancers), cluster, verify)?;
        let names = search.visited.keys().cloned().collect();
        Some(Part {
            names,
            view,
            policies,
            resources: search.visited,
        })
    }

    /// The changed policies. With any of them come the undecodable ones, whose errors only a view has.
    fn policies_to_read(&self, touched: &BTreeSet<Key>) -> BTreeSet<PolicyName> {
        let changed = touched.iter().filter_map(Kind::of_key);
        let mut names = BTreeSet::from_iter(
            changed
                .filter(|(kind, _)| *kind == Kind::SecurityPolicy)
                .map(|(_, name)| name),
        );
        if !names.is_empty() {
            let undecodable = self
                .decoded_policies
                .iter()
                .filter(|(_, it)| it.contains(&PolicyVersion::Unreadable));
            names.extend(undecodable.map(|(name, _)| name.clone()));
        }
        names
    }
}

/// A worklist search for the endpoints that a change affects.
pub(super) struct AffectedSearch<'a> {
    holdings: &'a Holdings,
    records: &'a dyn Records,
    /// The endpoints visited so far, with their current resources.
    pub(super) visited: BTreeMap<EndpointName, EndpointResources>,
    /// Affected endpoints that are not yet visited.
    pub(super) worklist: Vec<EndpointName>,
    /// The resources whose holders have been added.
    followed: BTreeSet<Resource>,
    /// The claims that were made or changed for each endpoint.
    claims: BTreeMap<EndpointName, Vec<&'a Key>>,
}

impl<'a> AffectedSearch<'a> {
    pub(super) fn new(holdings: &'a Holdings, records: &'a dyn Records) -> Self {
        Self {
            holdings,
            records,
            visited: BTreeMap::new(),
            worklist: Vec::new(),
            followed: BTreeSet::new(),
            claims: BTreeMap::new(),
        }
    }

    /// Completes the search, and builds a view with the endpoints found. Its only policies and load balancers are `extra`.
    pub(super) fn view(
        &mut self,
        domain: &DomainName,
        extra: impl Iterator<Item = &'a Intent>,
        cluster: &Cluster,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Option<View> {
        self.compute_closure()?;
        let records = self.records;
        let common = Kind::ALL
            .into_iter()
            .filter(|kind| {
                !matches!(
                    kind,
                    Kind::Endpoint | Kind::LoadBalancer | Kind::SecurityPolicy | Kind::AddressSet
                )
            })
            .flat_map(|kind| records.objects(kind.as_str()));
        let endpoints = self
            .visited
            .keys()
            .flat_map(|name| records.object(&Kind::Endpoint.key(name)));
        let objects = Vec::from_iter(common.chain(extra).chain(endpoints));
        let fact_keys = self.fact_keys();
        View::of(
            domain,
            objects,
            fact_keys.iter().flat_map(|key| records.said(key)),
            cluster,
            verify,
        )
    }

    /// Returns `None` if the change may alter how any endpoint is compiled.
    pub(super) fn add_changed_key(&mut self, key: &'a Key) -> Option<()> {
        match FactKind::of(key).map(FactKind::subject) {
            Some(Subject::Endpoint) => self.worklist.extend(key.name.parse::<EndpointName>()),
            Some(Subject::Address) => {
                for claimant in self.records.said(key).filter_map(claims::claimant) {
                    self.claims.entry(claimant.clone()).or_default().push(key);
                    self.worklist.push(claimant);
                }
                self.add_holders(claimed_resource(key));
            }
            Some(Subject::Host | Subject::LoadBalancer) => {}
            None => match Kind::of_key(key) {
                Some((Kind::Endpoint, name)) => self.worklist.push(name),
                // Keys of unknown kinds do not affect the view.
                Some((Kind::SecurityPolicy, _)) | None => {}
                Some(_) => return None,
            },
        }
        Some(())
    }

    pub(super) fn add_holders(&mut self, resources: impl IntoIterator<Item = Resource>) {
        for resource in resources.into_iter().filter(|resource| self.followed.insert(*resource)) {
            self.worklist.extend(self.holdings.holders(resource).cloned());
        }
    }

    /// Adds all next hop endpoints and host ports, because routes are recompiled on every change.
    fn add_next_hops(&mut self) {
        self.add_holders([Resource::host_port()]);
        for version in self.records.objects(Kind::Router.as_str()) {
            let Some(Ok(Spec::Router(router))) = version.body.as_ref().map(|it| Spec::decode(Kind::Router, it)) else {
                continue;
            };
            for target in router.routes.values() {
                let Target::Via(hops) = target else { continue };
                for network in router.networks.iter() {
                    self.add_holders(hops.iter().map(|hop| Resource::address(network, *hop)));
                }
            }
        }
    }

    /// Adds all appliance ports and mirror targets, because chains are recompiled on every change.
    fn add_chain_targets(&mut self) {
        for body in self
            .records
            .objects(Kind::Chain.as_str())
            .filter_map(|it| it.body.as_ref())
        {
            if let Ok(Spec::Chain(chain)) = Spec::decode(Kind::Chain, body) {
                self.worklist.extend(chain.targets().cloned());
            }
        }
    }

    /// Computes the transitive closure: adds every endpoint that shares an old or new resource with an affected one.
    fn compute_closure(&mut self) -> Option<()> {
        while let Some(name) = self.worklist.pop() {
            if self.visited.contains_key(&name) {
                continue;
            }
            if self.visited.len() == PART_MAX {
                return None;
            }
            let holds = self.read_resources(&name);
            self.add_holders(self.holdings.resources(&name).iter().copied());
            self.add_holders(holds.resources.iter().copied());
            self.visited.insert(name, holds);
        }
        Some(())
    }

    /// Reads an endpoint's current resources from the records.
    fn read_resources(&self, name: &EndpointName) -> EndpointResources {
        let mut holds = EndpointResources::default();
        for version in self.records.object(&Kind::Endpoint.key(name)) {
            holds.add_version(name, version, self.records);
        }
        for fact in self.records.said(&PortBlocks::key(name)) {
            holds.add_port_blocks(fact);
        }
        let changed = self.claims.get(name).into_iter().flatten().copied();
        for key in self.holdings.claims(name).iter().chain(changed) {
            let mut claimants = self.records.said(key).filter_map(claims::claimant);
            if claimants.any(|claimant| claimant == *name) {
                holds.add_claim(key);
            }
        }
        holds
    }

    /// The keys of the facts about the affected endpoints.
    fn fact_keys(&self) -> BTreeSet<Key> {
        let attachments = self.visited.keys().flat_map(|name| {
            [
                Attachment::key(name),
                Standby::key(name),
                Learned::key(name),
                PortBlocks::key(name),
            ]
        });
        let claims = self.visited.values().flat_map(|holds| holds.claims.iter().cloned());
        attachments.chain(claims).collect()
    }
}
