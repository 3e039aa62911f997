//! The simulated network configuration: a few domains on this host, and the peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use membership::id::NodeId;
use overlay::fact::Vtep;
use overlay::forwarding::Forwarding;
use overlay::model::{Host, Ingress, Model};

use super::change::{self, Changed};
use super::hosts::{self, HERE, node, tunnel_ends};
use super::plan::{Endpoint, Plan};
use super::rng::Rng;

/// The configuration under test.
#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) plans: Vec<Plan>,
    /// The VTEPs of all hosts.
    pub(crate) hosts: BTreeMap<NodeId, Vtep>,
    /// Hosts to which there is no route.
    pub(crate) unrouted: BTreeSet<NodeId>,
    /// Whether this host drops VXLAN packets with reserved bits set.
    pub(crate) strict: bool,
    /// The compiled plans.
    pub(crate) domains: Vec<Forwarding>,
}

/// Where a packet enters the datapath.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entrance {
    /// From an endpoint's port, by domain and endpoint index. The endpoint need not be local.
    Port(usize, usize),
    /// Like `Port`, with an empty slow-path token bucket and an empty flow cache.
    Exhausted(usize, usize),
    /// Sent out of the host side of an endpoint's link, with or without Fabric's mark.
    Stack(usize, usize, bool),
    /// From the underlay.
    Underlay,
}

/// One end of a flow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct End {
    pub(crate) address: IpAddr,
    /// The index of the endpoint that owns or routes the address.
    pub(crate) endpoint: Option<usize>,
}

impl World {
    pub(crate) fn random(rng: &mut Rng) -> Self {
        let plans = (0..rng.between(1, 3)).map(|number| Plan::random(rng, number));
        let plans = plans.collect();
        Self {
            strict: rng.percent(50),
            ..Self::of(plans)
        }
    }

    pub(crate) fn of(plans: Vec<Plan>) -> Self {
        let hosts = hosts::all();
        Self {
            domains: plans.iter().map(|plan| plan.forwarding(&hosts)).collect(),
            plans,
            hosts,
            unrouted: BTreeSet::new(),
            strict: false,
        }
    }

    pub(crate) fn host(&self) -> Host {
        let domains = self.domains.iter().cloned();
        Host {
            vtep: self.hosts.get(&node(HERE)).cloned(),
            domains: domains.map(|domain| (domain.domain.clone(), domain)).collect(),
            unrouted: self.unrouted.clone(),
            strict: self.strict,
        }
    }

    pub(crate) fn model(&self) -> Model {
        Model::of([(node(HERE), self.host())])
    }

    /// Makes a random change and recompiles the affected domains.
    pub(crate) fn change(&mut self, rng: &mut Rng) -> Changed {
        let changed = change::one(rng, self);
        self.compile(&changed.domains);
        changed
    }

    /// The forwarding state of a domain without attached endpoints.
    pub(crate) fn empty_domain(number: usize) -> Forwarding {
        let plan = Plan {
            removed: true,
            ..Plan::random(&mut Rng::from_seed(0), number)
        };
        plan.forwarding(&hosts::all())
    }

    /// Recompiles these domains from their plans.
    pub(crate) fn compile(&mut self, domains: &[usize]) {
        for number in domains {
            self.domains[*number] = self.plans[*number].forwarding(&self.hosts);
        }
    }

    pub(crate) fn endpoint(&self, domain: usize, endpoint: usize) -> &Endpoint {
        &self.plans[domain].endpoints[endpoint]
    }

    pub(crate) fn ingress(&self, domain: usize, endpoint: usize) -> Ingress {
        let endpoint = self.endpoint(domain, endpoint);
        Ingress {
            host: node(HERE),
            domain: self.plans[domain].domain(),
            endpoint: endpoint.name(),
            host_mac: endpoint.host_mac(),
        }
    }

    /// The local and remote tunnel address for a host. Falls back to its default IPv4 address if there is no tunnel.
    pub(crate) fn tunnel(&self, host: u8) -> (IpAddr, IpAddr) {
        let ours = &self.hosts[&node(HERE)];
        let path = self.hosts.get(&node(host)).and_then(|theirs| ours.path_to(theirs));
        path.unwrap_or((tunnel_ends(HERE)[0], tunnel_ends(host)[0]))
    }
}
