//! The load balancer, NAT and gateway steps of a trace.

use std::net::{IpAddr, SocketAddr};

use membership::id::Label;

use super::{Path, Stage, Tracer, Workload};
use crate::forwarding::edge::Gateway;
use crate::forwarding::targets::Targets;
use crate::forwarding::{Direction, Location, Route};
use crate::model::nat::{TUNNEL_PORTS, UDP, is_routed};
use crate::model::stage::owner::longest_match;
use crate::object::Kind;
use crate::object::gateway::GatewayMode;

const PROTECTED: &str = "gateways never send to the addresses of nodes, or to tunnel ports";

impl Tracer {
    /// Calls `next` once for each backend, or once with the path unchanged if the destination is not a load balancer.
    pub(super) fn balance(
        &self,
        path: Path,
        client: Option<Workload<'_>>,
        next: &dyn Fn(Path) -> Vec<Path>,
    ) -> Vec<Path> {
        let (edge, to) = (&self.domain.edge, path.tuple.destination);
        let service = edge.balancers.iter().find_map(|(name, it)| {
            let frontend = it.frontends.iter().find(|it| {
                it.address == to.ip() && client.map_or(it.network.is_none(), |client| it.scope.contains(client.network))
            })?;
            let port = it
                .spec
                .ports
                .iter()
                .find(|it| (it.protocol as u8, it.port.get()) == (path.tuple.protocol, to.port()))?;
            let mut frontend = frontend.clone();
            frontend.only_host = frontend.only_host.and(client).map(|it| it.host);
            frontend.client_host = frontend.client_host.and(client).map(|client| client.host);
            Some((name, frontend, port))
        });
        let Some((name, frontend, port)) = service else {
            return next(path);
        };
        let backends: Vec<SocketAddr> = match path.backend {
            Some(backend) => vec![backend],
            None => Targets::new(edge).destinations(name, &frontend, port),
        };
        let object = Some((Kind::LoadBalancer, name));
        let source = path.tuple.source.ip();
        if path.backend.is_none() && !edge.balancers[name].spec.admits(source) {
            return path.dropped("source_range", object, format!("{source} is not in sourceRanges"));
        }
        if backends.is_empty() {
            let place = frontend.only_host.map_or("", |_| " on the client's host");
            return path.dropped("no_backend", object, format!("no backend is attached{place}"));
        }
        let paths = backends.into_iter().flat_map(|backend| {
            let mut path = path.clone();
            path.step(Stage::LoadBalancer, object, format!("{to} to backend {backend}"));
            path.translate(|it| it.destination = backend);
            next(path)
        });
        paths.collect()
    }

    pub(super) fn outbound(&self, mut path: Path, from: Workload<'_>) -> Vec<Path> {
        let Some((name, gateway)) = self.domain.edge.gateway_of(from.network) else {
            return path.dropped("no_gateway", None, "the router has no gateway".into());
        };
        let (to, object, masquerades) = (
            path.tuple.destination,
            Some((Kind::Gateway, name)),
            gateway.spec.mode == GatewayMode::Host,
        );
        self.filter(&mut path, Direction::Egress, from, None);
        let routing = self.routing_at(from.host, to.ip());
        let is_tunnel_port = routing.map_or(path.tuple.protocol == UDP && TUNNEL_PORTS.contains(&to.port()), |it| {
            it.is_tunnel_port
        });
        if self.is_protected(&path) || masquerades && is_tunnel_port {
            return path.dropped("gateway_destination", None, PROTECTED.into());
        }
        let route = routing.filter(|_| masquerades).map(|it| {
            let is_allowed = |name: &String| gateway.spec.interface.as_ref().is_none_or(|it| it == name);
            it.masquerading.as_ref().filter(|(interface, _)| is_allowed(interface))
        });
        if route == Some(None) {
            let why = format!("the host has no route to {} that the gateway may use", to.ip());
            return path.dropped("unroutable", object, why);
        }
        let route = route.flatten();
        if self
            .snat(&mut path, from, (name, gateway), route.map(|(_, source)| *source))
            .is_none()
        {
            return path.dropped(
                "gateway_source",
                object,
                "it cannot translate this source or protocol".into(),
            );
        }
        if !masquerades {
            self.reach_gateway(&mut path, (name, gateway));
            if self.is_protected(&path) {
                return path.dropped("gateway_destination", None, PROTECTED.into());
            }
        }
        if self.gateway_for(to.ip()).is_some() {
            return self.inbound(path);
        }
        let Some(exit) = route
            .map(|(interface, _)| format!("out of {interface}"))
            .or_else(|| self.exit(&path, gateway))
        else {
            let why = format!("the node has learned no route to {}; check its BGP sessions", to.ip());
            return path.dropped("no_gateway", object, why);
        };
        path.step(Stage::Gateway, object, exit);
        path.end(object, "sent to the outside".into())
    }

    /// Whether the last host of a path refuses to send to its destination.
    fn is_protected(&self, path: &Path) -> bool {
        let to = path.tuple.destination.ip();
        let routing = path.hosts.last().and_then(|host| self.routing_at(*host, to));
        self.domain.edge.node_addresses.contains(&to) || routing.is_some_and(|it| it.is_protected)
    }

    /// The gateway that makes an address reachable from outside.
    pub(super) fn gateway_for(&self, address: IpAddr) -> Option<(&Label, &Gateway)> {
        let is_external = |it: &Gateway| it.spec.external_prefixes().any(|(_, prefix)| prefix.contains(&address));
        self.domain.edge.gateways.iter().find(|(_, it)| is_external(it))
    }

    /// Describes how a packet leaves the last host of its path, if it can.
    fn exit(&self, path: &Path, gateway: &Gateway) -> Option<String> {
        if gateway.spec.bgp.is_none() {
            let interface = gateway.spec.interface.as_deref();
            let routes = gateway
                .spec
                .routes
                .iter()
                .filter(|route| route.prefix.contains(path.tuple.destination.ip()));
            let route = routes.max_by_key(|route| route.prefix.net().prefix_len());
            let via = route.map(|route| format!(" via {}", route.via)).unwrap_or_default();
            return Some(format!("out of {}{via}", interface.unwrap_or("the host's uplink")));
        }
        let Some(routes) = path.hosts.last().and_then(|it| self.learned.get(it)) else {
            return Some("out by a learned route".into());
        };
        let (prefix, hops) = longest_match(routes.iter().map(|it| (&it.0, it)), path.tuple.destination.ip())?;
        Some(format!(
            "out by the learned route {prefix} {hops}; flows spread over all ready nodes"
        ))
    }

    fn snat(
        &self,
        path: &mut Path,
        from: Workload<'_>,
        (name, gateway): (&Label, &Gateway),
        host_address: Option<IpAddr>,
    ) -> Option<()> {
        let (source, member) = (
            path.tuple.source.ip(),
            self.domain.edge.members.get(&from.station.endpoint),
        );
        let (object, external) = match member.and_then(|it| it.floating.get(&source)) {
            _ if is_routed(gateway, source) => return Some(()),
            Some(floating) => (self.floating_ip(*floating), Some(*floating)),
            None if !matches!(path.tuple.protocol, 1 | 6 | 17 | 58) => return None,
            None if gateway.spec.mode == GatewayMode::Host => (Some((Kind::Gateway, name)), host_address),
            None => {
                let blocks = member
                    .iter()
                    .flat_map(|it| &it.blocks)
                    .filter(|it| !it.retiring)
                    .map(|it| it.address);
                let mut addresses = blocks
                    .chain(gateway.spec.snat_addresses.iter().copied())
                    .filter(|it| it.is_ipv4() == source.is_ipv4());
                let first = addresses.next()?;
                addresses.for_each(|other| path.translate(|it| it.source.set_ip(other)));
                (Some((Kind::Gateway, name)), Some(first))
            }
        };
        path.step(
            Stage::Nat,
            object,
            format!(
                "SNAT {source} to {}",
                external.map_or("the host's address".into(), |it| it.to_string())
            ),
        );
        path.translate(|it| it.source.set_ip(external.unwrap_or(source)));
        Some(())
    }

    pub(super) fn inbound(&self, mut path: Path) -> Vec<Path> {
        let to = path.tuple.destination.ip();
        let Some((name, gateway)) = self.gateway_for(to) else {
            return path.dropped(
                "no_translation",
                None,
                format!("no gateway makes {to} reachable from outside"),
            );
        };
        let (object, router) = (Some((Kind::Gateway, name)), &gateway.spec.router);
        self.reach_gateway(&mut path, (name, gateway));
        let mut announced = gateway.spec.external_prefixes().filter(|_| gateway.spec.bgp.is_some());
        let message = match announced.find(|(_, it)| it.contains(&to)) {
            Some((_, prefix)) => format!("receives it for {to}; all ready nodes announce {prefix}"),
            None => format!("receives it for {to}"),
        };
        path.step(Stage::Gateway, object, message);
        if longest_match(&self.domain.routers[router].routes, path.tuple.source.ip()) != Some(&Route::Gateway) {
            return path.dropped("gateway_source", None, "the source is not an outside address".into());
        }
        self.balance(path, None, &|mut path| {
            if let Some((inner, vni)) = self.floating.get(&to) {
                if let Some(owner) = self.workload(*inner, Some(*vni)) {
                    self.tunnel(&mut path, owner.host);
                }
                path.step(Stage::Nat, self.floating_ip(to), format!("DNAT {to} to {inner}"));
                path.translate(|it| it.destination.set_ip(*inner));
            } else if path.tuple.destination.ip() == to && !is_routed(gateway, to) {
                return match matches!(path.tuple.protocol, 1 | 58)
                    && self.domain.edge.announced(&gateway.spec).contains(&to)
                {
                    true => path.end(object, "answered on this host".into()),
                    false => path.dropped(
                        "no_translation",
                        None,
                        "no attached floating IP or load balancer has this address and port".into(),
                    ),
                };
            }
            self.route(path, None, (router, &self.domain.routers[router]))
        })
    }

    fn reach_gateway(&self, path: &mut Path, (name, gateway): (&Label, &Gateway)) {
        let first = gateway.nodes.iter().find_map(|it| match it {
            Some(Location::Host(host)) => Some(*host),
            _ => None,
        });
        match self.active.get(name).copied().unwrap_or(first) {
            Some(node) => self.tunnel(path, node),
            None => path.deny(
                "no_gateway",
                Some((Kind::Gateway, name)),
                "none of its nodes is ready".into(),
            ),
        }
    }

    fn floating_ip(&self, address: IpAddr) -> Option<(Kind, &Label)> {
        let ((_, name), _) = self
            .view
            .edge
            .floating_ips
            .iter()
            .find(|(_, it)| it.address == address)?;
        Some((Kind::FloatingIP, name))
    }
}
