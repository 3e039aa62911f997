//! Combines the backends of a load balancer and of those that extend it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use membership::id::{Label, NodeId};

use super::backends::{BACKENDS_MAX, Backend, BackendState};
use super::edge::{Edge, Frontend};
use crate::object::LoadBalancerSpec;
use crate::object::kinds::endpoint::Labels;
use crate::object::load_balancer::ServicePort;

/// A backend of a frontend.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    pub address: IpAddr,
    /// Whether it gets new connections.
    pub is_active: bool,
    /// The load balancer that lists it.
    spec: &'a LoadBalancerSpec,
}

impl Target<'_> {
    #[must_use]
    pub fn weight(&self) -> u16 {
        self.spec.backends.weight.map_or(1, |weight| weight.get())
    }

    /// Where it serves one of the frontend's ports.
    #[must_use]
    pub fn port(&self, service: &ServicePort) -> u16 {
        self.spec.port_like(service).unwrap_or(service).target()
    }
}

/// The backends of all load balancers of a domain.
#[derive(Debug)]
pub struct Targets<'a> {
    edge: &'a Edge,
    backends: BTreeMap<&'a Label, Vec<Backend<'a>>>,
    extensions: BTreeMap<&'a Label, Vec<&'a Label>>,
    host_labels: BTreeMap<NodeId, &'a Labels>,
}

impl<'a> Targets<'a> {
    #[must_use]
    pub fn new(edge: &'a Edge) -> Self {
        let mut extensions = BTreeMap::<_, Vec<_>>::new();
        for (name, balancer) in &edge.balancers {
            if let Some(base) = &balancer.spec.extends {
                extensions.entry(base).or_default().push(name);
            }
        }
        let members = edge.members.values();
        Self {
            edge,
            backends: edge.health.backends(edge),
            extensions,
            host_labels: members
                .filter_map(|member| Some((member.host, member.host_labels.as_ref()?)))
                .collect(),
        }
    }

    /// The spec and the attached backends of a load balancer, and then those of its extensions.
    pub fn parts<'b>(&'b self, name: &'b Label) -> impl Iterator<Item = (&'a LoadBalancerSpec, &'b [Backend<'a>])> {
        let extensions = self.extensions.get(name).into_iter().flatten().copied();
        let names = std::iter::once(name).chain(extensions);
        names.filter_map(|name| Some((&*self.edge.balancers.get(name)?.spec, &self.backends.get(name)?[..])))
    }

    /// A frontend's backends, sorted. An address that several parts list belongs to the last one.
    #[must_use]
    pub fn of(&self, name: &Label, frontend: &Frontend) -> Vec<Target<'a>> {
        let (mut attached, mut external) = (BTreeMap::new(), Vec::new());
        let has_family = |address: &IpAddr| address.is_ipv4() == frontend.address.is_ipv4();
        for (spec, backends) in self.parts(name) {
            let usable = backends.iter().filter(|backend| has_family(&backend.address));
            attached.extend(usable.map(|backend| ((backend.address, backend.endpoint), (*backend, spec))));
            // Connection state needs an endpoint at one end, which an outside client and server lack.
            if frontend.network.is_some() && frontend.only_host.is_none() {
                let addresses = spec.backends.external.iter().copied().filter(has_family);
                external.extend(addresses.map(|address| (address, spec)));
            }
        }
        let mut candidates = Vec::from_iter(attached.values().map(|(backend, _)| *backend));
        candidates.retain(|backend| external.is_empty() || backend.state == BackendState::Healthy);
        let pool = self.nearest(name, frontend, &candidates).unwrap_or_else(|| {
            let mut pool = frontend.pool(&candidates);
            pool.extend(external.iter().map(|(address, _)| *address));
            pool.sort();
            pool.truncate(BACKENDS_MAX);
            pool
        });
        let attached = attached.into_values().map(|(backend, spec)| (backend.address, spec));
        let target = |(address, spec)| Target {
            address,
            is_active: pool.binary_search(&address).is_ok(),
            spec,
        };
        BTreeMap::from_iter(attached.chain(external))
            .into_iter()
            .map(target)
            .collect()
    }

    /// Where new connections to a port go.
    pub(crate) fn destinations(&self, name: &Label, frontend: &Frontend, port: &ServicePort) -> Vec<SocketAddr> {
        let active = self.of(name, frontend).into_iter().filter(|target| target.is_active);
        active
            .map(|target| (target.address, target.port(port)).into())
            .collect()
    }

    /// The healthy backends that `topologyKeys` prefers, if there are any.
    fn nearest(&self, name: &Label, frontend: &Frontend, backends: &[Backend<'_>]) -> Option<Vec<IpAddr>> {
        self.edge.balancers[name]
            .spec
            .backends
            .topology_keys
            .iter()
            .find_map(|key| {
                let value = |host| self.host_labels.get(&host)?.get(key.as_str());
                let own = value(frontend.client_host?)?;
                let is_near = |backend: &Backend<'_>| {
                    backend.state == BackendState::Healthy && value(backend.member.host) == Some(own)
                };
                let near = Vec::from_iter(backends.iter().copied().filter(is_near));
                Some(frontend.pool(&near)).filter(|pool| !pool.is_empty())
            })
    }
}
