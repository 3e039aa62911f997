//! The switching, routing and tunnel steps of a trace.

use std::net::IpAddr;

use membership::id::NodeId;

use super::{Path, Stage, Tracer, Workload};
use crate::forwarding::{Direction, Route, Router};
use crate::model::stage::owner::{is_link_local, is_martian, longest_match};
use crate::object::Kind;
use crate::object::kinds::domain::Encapsulation;
use crate::types::name::{NetworkName, RouterName};

impl Tracer {
    /// Forwards a workload's packet, assuming that the workload has the routes that Fabric offers.
    pub(super) fn forward(&self, path: Path, from: Workload<'_>) -> Vec<Path> {
        let (to, segment) = (path.tuple.destination.ip(), from.segment);
        let router = segment
            .router
            .as_ref()
            .and_then(|it| self.domain.routers.get_key_value(it));
        if path.tuples.len() == 1 && path.tuple.source.ip() == to {
            return path.end(
                Some((Kind::Endpoint, &from.station.endpoint)),
                "never leaves the workload".into(),
            );
        }
        if path.tuples.len() == 1 && is_martian(path.tuple.source.ip(), to, false) {
            return path.dropped("martian", None, format!("{to} is not a valid unicast address"));
        }
        if router.is_some_and(|(_, router)| router.addresses.values().any(|own| own.contains_key(&to))) {
            return self.local(path, from);
        }
        if let Some(provider) = &segment.services.provider {
            return self.send_on_vlan(path, from, provider);
        }
        match router {
            _ if is_link_local(to) || segment.services.subnets.iter().any(|it| it.contains(to)) => {
                self.switch(path, Some(from), from.network, to)
            }
            Some(router) if self.view.routers.contains_key(router.0) => self.route(path, Some(from), router),
            _ => path.dropped(
                "unroutable",
                Some((Kind::Network, from.network)),
                "the network has no router".into(),
            ),
        }
    }

    /// Handles a packet to an address of the router, the resolver or a load balancer.
    fn local(&self, path: Path, from: Workload<'_>) -> Vec<Path> {
        let (to, services) = (path.tuple.destination, &from.segment.services);
        let is_service = services.subnets.iter().any(|it| services.address(*it) == to.ip())
            || services.metadata_addresses().contains(&to.ip())
            || is_link_local(to.ip());
        let balancer = self.names.get(&to.ip()).map(|it| (Kind::LoadBalancer, it));
        match (path.tuple.protocol, to.port()) {
            (1 | 58, _) => path.end(balancer, "answered on this host".into()),
            (6, 80) if is_service && services.metadata.is_some() => path.end(
                Some((Kind::Network, from.network)),
                "answered by the metadata service".into(),
            ),
            (6 | 17, 53) if is_service && services.dns.is_some() => {
                path.end(Some((Kind::Network, from.network)), "answered by the resolver".into())
            }
            _ => path.dropped("router_port", balancer, format!("{} does not serve this port", to.ip())),
        }
    }

    pub(super) fn route(
        &self,
        path: Path,
        from: Option<Workload<'_>>,
        (name, router): (&RouterName, &Router),
    ) -> Vec<Path> {
        let (to, object) = (path.tuple.destination.ip(), Some((Kind::Router, name)));
        let Some((prefix, route)) = longest_match(router.routes.iter().map(|it| (it.0, it)), to) else {
            return path.dropped("unroutable", object, format!("no route to {to}"));
        };
        let taking = |how: &str| {
            let mut path = path.clone();
            path.step(Stage::Route, object, format!("{prefix} {how}"));
            path
        };
        match (route, from) {
            (Route::Connected(network), _) => self.switch(taking("is connected"), from, network, to),
            (Route::Blackhole, _) => path.dropped("blackhole", object, format!("{prefix} is a blackhole route")),
            (Route::Gateway, Some(from)) => self.outbound(taking("via the gateway"), from),
            (Route::Via(hops), _) if !hops.is_empty() => hops
                .iter()
                .flat_map(|(network, hop)| self.switch(taking(&format!("via {hop}")), from, network, *hop))
                .collect(),
            _ => path.dropped(
                "unknown_neighbour",
                object,
                format!("{prefix} has no attached next hop"),
            ),
        }
    }

    fn switch(&self, mut path: Path, from: Option<Workload<'_>>, network: &NetworkName, address: IpAddr) -> Vec<Path> {
        if self.is_machine(network, address) {
            return self.send_to_machine(path, from, network, address);
        }
        let Some(to) = self.workload(address, self.domain.networks.get(network).map(|it| it.vni)) else {
            return self.drop_unowned(path, address, "unknown_neighbour");
        };
        let name = &to.station.endpoint;
        path.step(
            Stage::Switch,
            Some((Kind::Network, network)),
            format!("{address} is at {name}, VNI {}", to.segment.vni),
        );
        if let Some(from) = from {
            self.filter(&mut path, Direction::Egress, from, Some(to));
        }
        self.tunnel(&mut path, to.host);
        self.filter(&mut path, Direction::Ingress, to, from);
        if let Some(paths) = self.filter_in_host(&path, to) {
            return paths;
        }
        let role = if address == path.tuple.destination.ip() {
            ""
        } else {
            " as the next hop"
        };
        path.end(Some((Kind::Endpoint, name)), format!("delivered to {name}{role}"))
    }

    pub(super) fn tunnel(&self, path: &mut Path, to: NodeId) {
        if let Some(from) = path.hosts.last().filter(|it| **it != to) {
            let ends = self
                .view
                .hosts
                .get(from)
                .zip(self.view.hosts.get(&to))
                .filter(|(a, b)| a.port == b.port);
            let kind = if self.domain.encapsulation == Encapsulation::Vxlan {
                "VXLAN"
            } else {
                "Geneve"
            };
            match ends.and_then(|(a, b)| a.path_to(b)) {
                Some((a, b)) => _ = path.step(Stage::Tunnel, None, format!("{kind} from {a} to {b}")),
                None => path.deny(
                    "no_route",
                    None,
                    "the hosts share no tunnel address family or port".into(),
                ),
            }
        }
        path.arrive(to);
    }
}
