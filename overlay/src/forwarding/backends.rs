//! Which backends get new connections. Health is an input here and not of `compile`, so a change of it recompiles
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use membership::id::{Label, NodeId, Scope};
use membership::replica::Replica;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::edge::{Edge, EdgeEndpoint, Frontend};
use crate::types::name::{DomainName, EndpointName};
use crate::view::edge::Checks;
use crate::view::fact::Content as _;

/// Maximum number of backends per frontend.
pub const BACKENDS_MAX: usize = 8192;

/// What is known of the backends' health.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Health {
    /// Results by load balancer and by the host that checked.
    pub checks: BTreeMap<Label, BTreeMap<NodeId, Checks>>,
    /// Hosts whose path is down.
    pub unreachable: BTreeSet<NodeId>,
    /// The unreachable hosts that gossip also considers dead. Connections to their backends are reset.
    pub lost: BTreeSet<NodeId>,
}

/// A backend's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BackendState {
    /// The backend passes its health checks, or has none.
    Healthy,
    /// The backend has not been checked yet.
    Pending,
    /// The backend fails its health checks.
    Unhealthy,
    /// The path to the backend's host is down.
    Unreachable,
    /// The backend is listed in `backends.draining`.
    Draining,
}

/// A backend of a load balancer.
#[derive(Debug, Clone, Copy)]
pub struct Backend<'a> {
    pub endpoint: &'a EndpointName,
    /// The endpoint's location.
    pub member: &'a EdgeEndpoint,
    pub address: IpAddr,
    pub state: BackendState,
}

impl BackendState {
    /// All states.
    pub const ALL: [Self; 5] = [
        Self::Healthy,
        Self::Pending,
        Self::Unhealthy,
        Self::Unreachable,
        Self::Draining,
    ];

    /// Its name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        ["healthy", "pending", "unhealthy", "unreachable", "draining"][self as usize]
    }
}

impl Health {
    /// Reads the results of an edge's health checks.
    #[must_use]
    pub fn read(replica: &Replica, domain: &DomainName, edge: &Edge, unreachable: BTreeSet<NodeId>) -> Self {
        let scope = Scope::Domain(domain.clone());
        let checked = edge.balancers.iter().filter(|(_, it)| it.spec.health_check.is_some());
        let checks = checked.map(|(name, _)| {
            let key = Checks::key(name);
            let facts = replica.facts_with_key(&scope, &key);
            (
                name.clone(),
                facts
                    .filter_map(|fact| Some((fact.origin, Checks::decode(fact.body.as_ref()?).ok()?)))
                    .collect(),
            )
        });
        Self {
            checks: checks.collect(),
            unreachable,
            lost: BTreeSet::new(),
        }
    }

    /// The backends of each load balancer.
    #[must_use]
    pub fn backends<'a>(&self, edge: &'a Edge) -> BTreeMap<&'a Label, Vec<Backend<'a>>> {
        let mut all: BTreeMap<_, _> = edge
            .balancers
            .iter()
            .map(|(name, it)| (name, (&it.spec, Vec::new())))
            .collect();
        for (endpoint, member) in &edge.members {
            for (name, address, _) in &member.serves {
                let Some((spec, backends)) = all.get_mut(name) else {
                    continue;
                };
                let state = match spec
                    .health_check
                    .as_ref()
                    .map(|_| self.passes(name, member.host, *address))
                {
                    _ if spec.backends.draining.contains(endpoint) => BackendState::Draining,
                    _ if self.unreachable.contains(&member.host) => BackendState::Unreachable,
                    None | Some(Some(true)) => BackendState::Healthy,
                    Some(Some(false)) => BackendState::Unhealthy,
                    Some(None) => BackendState::Pending,
                };
                backends.push(Backend {
                    endpoint,
                    member,
                    address: *address,
                    state,
                });
            }
        }
        all.into_iter().map(|(name, (_, backends))| (name, backends)).collect()
    }

    fn passes(&self, balancer: &Label, host: NodeId, address: IpAddr) -> Option<bool> {
        self.checks.get(balancer)?.get(&host)?.0.get(&address).copied()
    }
}

impl Frontend {
    /// The addresses that get new connections, sorted: the healthy backends, else the reachable ones, else all that do
    /// not drain.
    #[must_use]
    pub fn pool(&self, backends: &[Backend<'_>]) -> Vec<IpAddr> {
        let own = backends
            .iter()
            .filter(|it| self.reaches(&it.member.network, it.address))
            .filter(|it| self.only_host.is_none_or(|host| host == it.member.host));
        let up_to = |worst| {
            own.clone()
                .filter(|it| it.state <= worst)
                .map(|it| it.address)
                .collect::<BTreeSet<_>>()
        };
        let mut pools = [
            BackendState::Healthy,
            BackendState::Unhealthy,
            BackendState::Unreachable,
        ]
        .into_iter()
        .map(up_to);
        pools
            .find(|pool| !pool.is_empty())
            .into_iter()
            .flatten()
            .take(BACKENDS_MAX)
            .collect()
    }
}
