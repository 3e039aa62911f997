//! Connects networks to routers, and compiles the routing tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use membership::id::NodeId;

use super::endpoints::CompiledEndpoint;
use super::segments::Segments;
use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::{Route, Router};
use crate::object::kinds::router::Target;
use crate::types::address::router_mac;
use crate::types::name::{EndpointName, Mac, NetworkName, RouterName};
use crate::types::prefix::Prefix;
use crate::view::{RouterView, View};

/// Assigns each network its router. If several list it, the oldest wins.
pub(super) fn connect_networks(view: &View, segments: &mut Segments, report: &mut Report) {
    let mut by_age: Vec<(&RouterName, &RouterView)> = view.routers.iter().collect();
    by_age.sort_by_key(|(name, router)| (router.stamp, *name));
    for (name, router) in by_age {
        if router.versions > 1 {
            report.router(name, &Cause::RouterConflict(router.versions));
        }
        for network in router.spec.networks.iter() {
            let Some(segment) = segments.applied.get_mut(network) else {
                let cause = match view.networks.contains_key(network) {
                    true => Cause::NetworkDenied(network.clone()),
                    false => Cause::NothingToJoin(network.clone()),
                };
                report.router(name, &cause);
                continue;
            };
            match &segment.router {
                Some(other) => {
                    let (network, other) = (network.clone(), other.clone());
                    report.router(name, &Cause::NetworkJoined { network, other });
                }
                None if segment.services.provider.is_some() => {
                    report.router(name, &Cause::RoutedProvider(network.clone()))
                }
                None => segment.router = Some(name.clone()),
            }
        }
    }
}

/// Maps each usable next hop, by network and address, to an address that resolves to its endpoint's MAC address.
type Hops<'a> = BTreeMap<(&'a NetworkName, IpAddr), IpAddr>;

/// Compiles all routers with their addresses and routes.
pub(super) fn compile(
    view: &View,
    here: NodeId,
    segments: &Segments,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
    report: &mut Report,
) -> BTreeMap<RouterName, Router> {
    let hops = hops(view, here, admitted);
    let routers = view.routers.iter().map(|(name, seen)| {
        let mac = router_mac(&view.domain, name);
        let mut joining = RouterBuilder {
            name,
            view,
            segments,
            hops: &hops,
            connected_networks: connected_networks(name, seen, segments),
            report,
        };
        let router = Router {
            mac,
            addresses: joining.addresses(mac),
            routes: joining.routes(seen),
        };
        (name.clone(), router)
    });
    routers.collect()
}

fn connected_networks<'a>(name: &RouterName, seen: &'a RouterView, segments: &Segments) -> BTreeSet<&'a NetworkName> {
    let of_this = |network: &&NetworkName| {
        let segment = segments.applied.get(*network);
        segment.is_some_and(|segment| segment.router.as_ref() == Some(name))
    };
    seen.spec.networks.iter().filter(of_this).collect()
}

/// Builds one router's addresses and routes.
struct RouterBuilder<'a> {
    name: &'a RouterName,
    view: &'a View,
    segments: &'a Segments,
    hops: &'a Hops<'a>,
    connected_networks: BTreeSet<&'a NetworkName>,
    report: &'a mut Report,
}

impl RouterBuilder<'_> {
    /// The router's addresses in each connected network.
    fn addresses(&self, mac: Mac) -> BTreeMap<NetworkName, BTreeMap<IpAddr, u8>> {
        let link_local = IpAddr::V6(mac.link_local());
        let of = |network: &NetworkName| {
            let subnets = self.segments.subnets(network);
            let chosen = self.segments.router_addresses(network);
            let gateways = subnets.map(|subnet| (subnet.router_address_among(chosen), subnet.net().prefix_len()));
            gateways.chain([(link_local, 128)]).collect()
        };
        let networks = self.connected_networks.iter().copied();
        networks.map(|network| (network.clone(), of(network))).collect()
    }

    /// Connected subnets first, then static routes. Unusable subnets and routes without a next hop become unreachable
    /// routes, so that their packets do not fall through to a shorter prefix.
    fn routes(&mut self, seen: &RouterView) -> BTreeMap<IpNet, Route> {
        let mut routes = self.connected();
        let lost = self.unconnected_subnets(seen, &routes);
        routes.extend(lost.into_iter().map(|net| (net, Route::Via(BTreeSet::new()))));
        for (&prefix, target) in seen.spec.routes.iter() {
            if routes.contains_key(&prefix.net()) {
                self.report.router(self.name, &Cause::RouteShadowed(prefix));
                continue;
            }
            let route = match target {
                Target::Blackhole => Route::Blackhole,
                Target::Via(hops) => Route::Via(self.resolve_next_hops(prefix, hops)),
            };
            routes.insert(prefix.net(), route);
        }
        routes
    }

    fn connected(&self) -> BTreeMap<IpNet, Route> {
        let networks = self.connected_networks.iter().copied();
        let connected = networks.flat_map(|network| {
            let subnets = self.segments.subnets(network);
            subnets.map(|subnet| (subnet.net(), Route::Connected(network.clone())))
        });
        connected.collect()
    }

    /// The subnets of the router's listed networks that no connected route covers.
    fn unconnected_subnets(&self, seen: &RouterView, connected: &BTreeMap<IpNet, Route>) -> Vec<IpNet> {
        let named = seen.spec.networks.iter();
        let subnets = named.flat_map(|network| {
            let network = self.view.networks.get(network);
            network.into_iter().flat_map(|network| network.spec.routed_subnets())
        });
        let apart = |net: &IpNet| !connected.keys().any(|connected| connected.contains(net));
        subnets.map(|subnet| subnet.net()).filter(apart).collect()
    }

    /// Resolves a route's next hops, and reports the missing ones.
    fn resolve_next_hops(&mut self, prefix: Prefix, named: &BTreeSet<IpAddr>) -> BTreeSet<(NetworkName, IpAddr)> {
        let mut reached = BTreeSet::new();
        for &hop in named {
            match self.resolve_next_hop(hop) {
                Some(found) => {
                    reached.insert(found);
                }
                None => self.report.router(self.name, &Cause::HopMissing { prefix, hop }),
            }
        }
        if reached.is_empty() {
            self.report.router(self.name, &Cause::RouteUnreachable(prefix));
        }
        reached
    }

    fn resolve_next_hop(&self, hop: IpAddr) -> Option<(NetworkName, IpAddr)> {
        let holds = |network: &NetworkName| self.segments.subnets(network).any(|subnet| subnet.contains(hop));
        let network = self.connected_networks.iter().copied().find(|network| holds(network))?;
        let address = self.hops.get(&(network, hop))?;
        Some((network.clone(), *address))
    }
}

/// Collects the addresses of reachable endpoints as possible next hops. An allowed address maps to one of the
/// endpoint's own, for which Fabric knows the MAC address.
fn hops<'a>(view: &View, here: NodeId, admitted: &BTreeMap<EndpointName, CompiledEndpoint<'a>>) -> Hops<'a> {
    let mut hops = Hops::new();
    if view.routers.values().all(|router| router.spec.routes.is_empty()) {
        return hops;
    }
    let reachable = |host: NodeId| host == here || view.hosts.contains_key(&host);
    for endpoint in admitted.values() {
        if !endpoint.attachment.is_some_and(|(host, _)| reachable(host)) {
            continue;
        }
        for hop in endpoint.held_host_addresses() {
            hops.entry((endpoint.network, hop))
                .or_insert(endpoint.resolvable_address(hop));
        }
        hops.extend(endpoint.own_addresses().map(|own| ((endpoint.network, own), own)));
    }
    hops
}
