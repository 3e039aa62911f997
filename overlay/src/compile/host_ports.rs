//! Compiles host ports: the routes to the hosts' own addresses, and the node ports.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;

use super::endpoints::CompiledEndpoint;
use super::segments::Segments;
use crate::forwarding::edge::Edge;
use crate::forwarding::{HostOptions, NodePort, Port, Route, Router};
use crate::types::name::{EndpointName, RouterName};
use crate::view::fact::Binding;

type Endpoints<'a> = BTreeMap<EndpointName, CompiledEndpoint<'a>>;

/// Routes the single allowed addresses of each host port to it. Call it after the ports have their routes: no workload
/// needs one route for each host, and no host may reach another through the domain.
pub(super) fn add_routes(admitted: &Endpoints<'_>, segments: &Segments, routers: &mut BTreeMap<RouterName, Router>) {
    let is_host_port = |it: &&CompiledEndpoint<'_>| it.attachment.is_some_and(|(_, it)| it.binding == Binding::Host);
    for endpoint in admitted.values().filter(is_host_port) {
        let name = segments.applied.get(endpoint.network).and_then(|it| it.router.as_ref());
        let Some(router) = name.and_then(|it| routers.get_mut(it)) else {
            continue;
        };
        for address in host_addresses(endpoint) {
            let hop = (endpoint.network.clone(), endpoint.resolvable_address(address));
            router.routes.entry(address.into()).or_insert(Route::Via([hop].into()));
        }
    }
}

/// Completes this host's own host port, if it has one.
pub(super) fn configure(ports: &mut BTreeMap<EndpointName, Port>, admitted: &Endpoints<'_>, edge: &Edge) {
    for (name, port) in ports.iter_mut().filter(|(_, it)| it.binding == Binding::Host) {
        let binding = admitted[name].endpoint_view.spec.binding.as_ref();
        let mut host = HostOptions {
            addresses: host_addresses(&admitted[name]).collect(),
            is_transparent: binding.is_some_and(|binding| binding.transparent),
            forward_from: binding
                .iter()
                .flat_map(|binding| binding.forward_from.iter().map(|prefix| prefix.net()))
                .collect(),
            ..HostOptions::default()
        };
        for balancer in edge.balancers.values() {
            for frontend in balancer.own_frontends().filter(|it| it.scope.contains(&port.network)) {
                // A gateway would refuse the host's address as an inner one.
                if frontend.network.is_none() {
                    Arc::make_mut(&mut port.options.routes).insert(frontend.address.into());
                }
                for (service, number) in balancer.spec.ports.iter().filter_map(|it| Some((it, it.node_port?))) {
                    let key = NodePort {
                        ipv4: frontend.address.is_ipv4(),
                        protocol: service.protocol,
                        port: number.get(),
                    };
                    let target = SocketAddr::new(frontend.address, service.port.get());
                    host.node_ports.entry(key).or_insert(target);
                }
            }
        }
        (port.options.no_default_route, port.options.host) = (true, Some(host.into()));
    }
}

fn host_addresses<'a>(endpoint: &'a CompiledEndpoint<'_>) -> impl Iterator<Item = IpAddr> + 'a {
    let prefixes = endpoint.prefixes.iter();
    prefixes
        .filter(|it| it.prefix_len() == it.max_prefix_len())
        .map(IpNet::addr)
}
