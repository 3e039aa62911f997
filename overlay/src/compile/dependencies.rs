//! Decides which domains a change of the cluster-wide state concerns.

use std::collections::BTreeSet;

use membership::id::{Label, NodeId};

use crate::forwarding::Forwarding;
use crate::types::name::{DomainName, Mtu, Vni};
use crate::view::View;
use crate::view::cluster::Cluster;

/// The parts of the [`Cluster`] that a domain's compilation reads, besides the hosts that publish facts in the domain.
/// Only a change that needs a full compilation can alter them.
#[derive(Debug)]
pub struct Dependencies {
    domain: DomainName,
    vnis: Vec<Vni>,
    gateway_nodes: BTreeSet<Label>,
    /// The largest MTU that a network needs, including the overhead of encryption.
    mtu: Option<u16>,
    /// A gateway on this host keeps traffic away from the addresses of all nodes.
    forwards_gateway: bool,
}

/// The difference between two states of the cluster.
#[derive(Debug)]
pub struct ClusterChange<'a> {
    before: &'a Cluster,
    after: &'a Cluster,
    /// The hosts whose name or tunnel endpoint has changed.
    hosts: BTreeSet<NodeId>,
    concerns_all: bool,
}

impl Dependencies {
    #[must_use]
    pub fn of(view: &View, forwarding: &Forwarding) -> Self {
        let (networks, gateways) = (view.networks.values(), view.edge.gateways.values());
        Self {
            domain: view.domain.clone(),
            vnis: networks.clone().filter_map(|it| it.spec.vni).collect(),
            gateway_nodes: gateways.flat_map(|it| it.spec.nodes.iter().cloned()).collect(),
            mtu: networks
                .filter_map(|it| Some(it.spec.mtu?.get() + view.spec.encryption.overhead()))
                .max(),
            forwards_gateway: !forwarding.edge.gateways.is_empty(),
        }
    }
}

impl<'a> ClusterChange<'a> {
    /// Compares two states, as seen by the host `here`.
    #[must_use]
    pub fn between(before: &'a Cluster, after: &'a Cluster, here: NodeId) -> Self {
        let all = [before, after]
            .into_iter()
            .flat_map(|it| it.hosts.keys().chain(it.names.keys()));
        let state = |cluster: &'a Cluster, host| (cluster.hosts.get(host), cluster.names.get(host));
        let hosts = BTreeSet::from_iter(all.filter(|host| state(before, host) != state(after, host)).copied());
        // It determines the default MTU of every network.
        let smallest_mtu = |cluster: &Cluster| cluster.hosts.values().map(|it| it.underlay_mtu).min();
        Self {
            concerns_all: hosts.contains(&here)
                || before.vlans != after.vlans
                || smallest_mtu(before) != smallest_mtu(after),
            before,
            after,
            hosts,
        }
    }

    /// Whether the domain must be compiled again. `publishes` tells whether a host has facts in it.
    pub fn concerns(&self, domain: &Dependencies, publishes: impl Fn(NodeId) -> bool) -> bool {
        let (before, after) = (self.before, self.after);
        let is_used = |cluster: &Cluster, host| {
            let carried = cluster
                .hosts
                .get(host)
                .map(|it| it.underlay_mtu.saturating_sub(Mtu::TUNNEL_OVERHEAD));
            cluster
                .names
                .get(host)
                .is_some_and(|it| domain.gateway_nodes.contains(it))
                || carried.is_some_and(|carried| Some(carried) < domain.mtu)
        };
        let conflicts = |cluster: &'a Cluster| {
            cluster
                .gateway_conflicts
                .iter()
                .filter(|((of, _), _)| *of == domain.domain)
        };
        self.concerns_all
            || domain.forwards_gateway && before.addresses != after.addresses
            || domain
                .vnis
                .iter()
                .any(|vni| before.vnis.get(*vni) != after.vnis.get(*vni))
            || conflicts(before).ne(conflicts(after))
            || self
                .hosts
                .iter()
                .any(|host| publishes(*host) || is_used(before, host) || is_used(after, host))
    }
}
