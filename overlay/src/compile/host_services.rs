//! Compiles the parts of this host's host port that depend on where the backends are.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use membership::id::NodeId;

use crate::forwarding::edge::{Balancer, Edge, Frontend};
use crate::forwarding::host_service::{HostService, Listener};
use crate::forwarding::targets::{Target, Targets};
use crate::forwarding::{HostOptions, NodePort, Port};
use crate::object::load_balancer::{Affinity, AffinityTimeout, NodeService, PortNumber, ServicePort};
use crate::types::name::EndpointName;

pub(super) fn configure(ports: &mut BTreeMap<EndpointName, Port>, edge: &Edge, here: NodeId) {
    let Some((host, network)) = ports
        .values_mut()
        .find_map(|port| Some((port.options.host.as_mut()?, &port.network)))
    else {
        return;
    };
    let host = Arc::make_mut(host);
    let members = Vec::from_iter(edge.members.values().filter(|member| member.host == here));
    let served = members.iter().flat_map(|member| &member.serves);
    // Another program on the host, such as portmap, may forward an intercepted address.
    let intercepted = served.filter(|(name, ..)| {
        edge.balancers
            .get(name)
            .is_some_and(|Balancer { spec, .. }| spec.nodes.is_none() && !spec.intercept.is_empty())
    });
    host.local_backends = intercepted.map(|(_, address, _)| *address).collect();
    (host.services, host.health_ports) = Default::default();
    let local = BTreeSet::from_iter(members.iter().flat_map(|member| member.addresses.iter().copied()));
    let targets = LazyCell::new(|| Targets::new(edge));
    for (name, balancer) in &edge.balancers {
        let Some(nodes) = &balancer.spec.nodes else { continue };
        for ipv4 in [true, false] {
            let mut frontends = balancer.frontends.iter();
            let Some(first) =
                frontends.find(|frontend| frontend.address.is_ipv4() == ipv4 && frontend.scope.contains(network))
            else {
                continue;
            };
            let anywhere = Frontend {
                only_host: None,
                client_host: None,
                ..first.clone()
            };
            let mut backends = targets.of(name, &anywhere);
            backends.retain(|backend| backend.is_active);
            Family {
                balancer,
                first,
                backends,
                local: &local,
            }
            .add_to(host, nodes);
        }
    }
}

/// One address family of a load balancer.
struct Family<'a> {
    balancer: &'a Balancer,
    first: &'a Frontend,
    backends: Vec<Target<'a>>,
    /// The addresses of this host's endpoints.
    local: &'a BTreeSet<IpAddr>,
}

impl Family<'_> {
    fn add_to(&self, host: &mut HostOptions, nodes: &NodeService) {
        let (spec, ipv4) = (&self.balancer.spec, self.first.address.is_ipv4());
        if let Some(port) = nodes.health_port {
            let count = host.health_ports.entry(port.get()).or_default();
            *count = self.local_backends().count().max(*count);
        }
        let ranges = Vec::from_iter(
            spec.source_ranges
                .iter()
                .map(|range| range.net())
                .filter(|range| range.addr().is_ipv4() == ipv4),
        );
        for port in spec.ports.iter() {
            let service = HostService {
                source_ranges: (!spec.source_ranges.is_empty()).then(|| IpNet::aggregate(&ranges)),
                // Without any backend, all clients are refused alike.
                local: (nodes.local && !self.backends.is_empty()).then(|| self.local_targets(port)),
                targets: self.targets(port),
                affinity_seconds: (spec.affinity == Some(Affinity::ClientAddress))
                    .then(|| spec.affinity_timeout.map_or(0, AffinityTimeout::seconds)),
            };
            host.local_backends
                .extend(service.local.iter().flatten().map(SocketAddr::ip));
            let listener = |address, number: PortNumber| Listener {
                address,
                port: NodePort {
                    ipv4,
                    protocol: port.protocol,
                    port: number.get(),
                },
            };
            let addresses = self.balancer.frontends.iter().map(|frontend| frontend.address);
            let intercepted = addresses.filter(|address| address.is_ipv4() == ipv4 && spec.intercept.contains(address));
            let listeners = intercepted
                .map(|address| listener(Some(address), port.port))
                .chain(port.node_port.map(|number| listener(None, number)));
            host.services
                .extend(listeners.map(|listener| (listener, service.clone())));
        }
    }

    fn local_backends(&self) -> impl Iterator<Item = &Target<'_>> {
        let terminating = &self.balancer.spec.backends.terminating;
        self.backends
            .iter()
            .filter(|backend| self.local.contains(&backend.address) && !terminating.contains(&backend.address))
    }

    fn local_targets(&self, port: &ServicePort) -> Vec<SocketAddr> {
        let mut targets = weighted(self.local_backends(), port);
        if targets.is_empty() {
            let terminating = self.balancer.spec.backends.terminating.iter();
            let usable = terminating
                .filter(|address| self.local.contains(address) && address.is_ipv4() == self.first.address.is_ipv4());
            targets.extend(usable.map(|address| SocketAddr::new(*address, port.target())));
        }
        targets
    }

    /// The datapath balances if its choice does not depend on the client, whom the host hides.
    fn targets(&self, port: &ServicePort) -> Vec<SocketAddr> {
        let spec = &self.balancer.spec;
        let depends_on_client =
            spec.backends.same_host || !spec.source_ranges.is_empty() || spec.affinity == Some(Affinity::ClientAddress);
        match depends_on_client || spec.intercept.contains(&self.first.address) {
            true => weighted(self.backends.iter(), port),
            false => vec![(self.first.address, port.port.get()).into()],
        }
    }
}

fn weighted<'a>(backends: impl Iterator<Item = &'a Target<'a>>, port: &ServicePort) -> Vec<SocketAddr> {
    backends
        .flat_map(|backend| repeat_n((backend.address, backend.port(port)).into(), backend.weight().into()))
        .collect()
}
