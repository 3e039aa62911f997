//! Reads a few endpoints through the compiler's indexes, at a cost that does not depend on the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use membership::claim::Claim;
use membership::id::NodeId;
use membership::record::Key;

use super::holdings::Resource;
use super::part::AffectedSearch;
use super::{IncrementalState, Records};
use crate::object::Kind;
use crate::types::name::{EndpointName, NetworkName};
use crate::view::View;
use crate::view::cluster::Cluster;

/// What an [`Excerpt`] must cover.
#[derive(Debug, Clone, Copy, Default)]
pub struct Selection<'a> {
    pub endpoints: &'a [EndpointName],
    /// The network for which [`Excerpt::candidates`] is needed.
    pub allocates_in: Option<&'a NetworkName>,
}

/// A view with some of a domain's endpoints, and an index of the others.
#[expect(missing_debug_implementations, reason = "`Records` has none")]
pub struct Excerpt<'a> {
    /// Its endpoints are as in the whole view. It may lack policies and load balancers.
    pub view: View,
    rest: Option<Rest<'a>>,
}

/// The endpoints that are not `covered` are unchanged since `state` was compiled.
struct Rest<'a> {
    covered: BTreeSet<EndpointName>,
    state: &'a IncrementalState,
    records: &'a dyn Records,
}

impl IncrementalState {
    /// `changed` has the keys that changed since the last compile. Returns `None` if the domain was deleted, or if too
    /// many endpoints are involved.
    pub fn excerpt<'a>(
        &'a self,
        selection: Selection<'_>,
        changed: &BTreeSet<Key>,
        records: &'a dyn Records,
        cluster: &Cluster,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Option<Excerpt<'a>> {
        let mut search = AffectedSearch::new(&self.holdings, records);
        search.worklist.extend_from_slice(selection.endpoints);
        search.add_holders(selection.allocates_in.map(Resource::shared));
        for key in changed {
            search.add_changed_key(key);
        }
        let balancers = changed.iter().filter(|key| &*key.kind == Kind::LoadBalancer.as_str());
        let view = search.view(
            self.domain(),
            balancers.flat_map(|key| records.object(key)),
            cluster,
            verify,
        )?;
        let rest = Some(Rest {
            covered: search.visited.into_keys().collect(),
            state: self,
            records,
        });
        Some(Excerpt { view, rest })
    }
}

impl Excerpt<'_> {
    /// An excerpt from a view with all endpoints and load balancers.
    #[must_use]
    pub fn whole(view: View) -> Self {
        Self { view, rest: None }
    }

    /// [`View::involved_hosts`] of the whole domain.
    #[must_use]
    pub fn involved_hosts(&self) -> BTreeSet<NodeId> {
        let others = self
            .rest
            .iter()
            .flat_map(|rest| rest.state.locations.hosts_without(&rest.covered));
        others.chain(self.view.involved_hosts()).collect()
    }

    /// [`View::candidates`] of the whole domain. It may also skip an address that is claimed for an endpoint which does not
    /// use it.
    pub fn candidates<'a>(
        &'a self,
        endpoint: &'a EndpointName,
        subnet: Ipv4Net,
        previous: &[IpAddr],
    ) -> impl Iterator<Item = Ipv4Addr> {
        let rest = self.rest.as_ref().zip(self.view.endpoints.get(endpoint));
        let candidates = self.view.candidates(endpoint, subnet, previous);
        candidates.filter(move |&address| rest.is_none_or(|(rest, own)| !rest.uses(&own.spec.network, address.into())))
    }
}

impl Rest<'_> {
    fn uses(&self, network: &NetworkName, address: IpAddr) -> bool {
        let holders = self.state.holdings.holders(Resource::address(network, address));
        let others = holders.filter(|name| !self.covered.contains(*name));
        let mut objects = others.filter_map(|name| self.records.object(&Kind::Endpoint.key(name)).next());
        objects.any(|object| object.body.is_some()) || self.state.balancer_addresses.contains(&address)
    }
}

/// The host of each attached endpoint, and the number of endpoints on each host.
#[derive(Debug, Default)]
pub(super) struct Locations {
    hosts: BTreeMap<EndpointName, NodeId>,
    counts: BTreeMap<NodeId, usize>,
}

impl Locations {
    pub(super) fn update<'a>(&mut self, names: impl IntoIterator<Item = &'a EndpointName>, view: &View) {
        for name in names {
            if let Some(host) = self.hosts.remove(name) {
                self.counts.entry(host).and_modify(|count| *count -= 1);
            }
            if let Some((host, _)) = view
                .endpoints
                .get(name)
                .and_then(|endpoint| endpoint.attachment.as_ref())
            {
                self.hosts.insert(name.clone(), *host);
                *self.counts.entry(*host).or_default() += 1;
            }
        }
    }

    fn hosts_without(&self, names: &BTreeSet<EndpointName>) -> impl Iterator<Item = NodeId> {
        let mut counts = self.counts.clone();
        for host in names.iter().filter_map(|name| self.hosts.get(name)) {
            counts.entry(*host).and_modify(|count| *count -= 1);
        }
        counts
            .into_iter()
            .filter_map(|(host, count)| (count > 0).then_some(host))
    }
}
