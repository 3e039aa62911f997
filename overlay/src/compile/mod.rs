//! Compiles a view into one host's forwarding state, deterministically. An object that cannot be fully applied gets a
//! condition. If two objects want the same resource, the older one wins on every host, then the lower name.
//!
//! The passes are `segments` (networks), `routers`, `endpoints`, `sources` (allowed addresses) and `policies`. This
//! module trims their results to what the host needs: the networks with a local port, those routed to from them, and
//! their FDB entries.

mod chains;
pub mod dependencies;
mod edge;
mod endpoints;
mod evpn;
mod host_ports;
mod host_services;
pub mod incremental;
mod overlaps;
pub(crate) mod policies;
mod provider;
mod recording;
mod routers;
pub(crate) mod ruleset;
mod segments;
mod services;
mod sharing;
mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use membership::id::NodeId;

use self::endpoints::CompiledEndpoint;
use self::policies::Policies;
use self::ruleset::Selectors;
use self::segments::Segments;
use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::edge::Edge;
use crate::forwarding::{FdbEntry, Forwarding, Group, Identity, Location, Port, Route, Router, Segment};
use crate::object::kinds::endpoint::Labels;
use crate::types::name::{EndpointName, Mac, NetworkName, RouterName, Vni};
use crate::types::subnet::Subnet;
use crate::view::View;
use crate::view::fact::Vtep;

/// Compiles the domain for the host `here`.
#[must_use]
pub fn compile(view: &View, here: NodeId) -> Forwarding {
    compile_all(view, here, &BTreeSet::new()).0
}

/// Compiles the whole domain, with the networks in `elsewhere` even if they have no local port.
pub(crate) fn compile_all(view: &View, here: NodeId, elsewhere: &BTreeSet<NetworkName>) -> (Forwarding, Policies) {
    let (policies, rules) = policies::compile(view, &view.policies);
    let mut forwarding = compile_part(view, here, elsewhere, &policies, None);
    if !forwarding.networks.is_empty() {
        forwarding.rules = rules;
    }
    (forwarding, policies)
}

/// Compiles a view that has only some of a domain's endpoints. It must include all that can conflict with them, and all
/// next hops and host ports. `elsewhere` lists the networks in which the omitted endpoints have local ports. The result has no rules.
fn compile_part(
    view: &View,
    here: NodeId,
    elsewhere: &BTreeSet<NetworkName>,
    policies: &Policies,
    balancers: Option<edge::Balancers>,
) -> Forwarding {
    let mut report = policies.report.clone();
    for ((kind, name), why) in &view.unreadable {
        report.add(*kind, name, &Cause::Unreadable(why.clone()));
    }
    let segments = connected_segments(view, &mut report);
    let admitted = endpoints::compile(view, &segments, &mut report);
    let mut routers = routers::compile(view, here, &segments, &admitted, &mut report);
    let mut edge = edge::compile(view, here, &segments, &admitted, balancers, &mut report);
    edge::add_routes(view, &edge, &mut routers, &mut report);
    let mut ports = ports(&admitted, &segments, &routers, here);
    host_ports::configure(&mut ports, &admitted, &edge);
    host_services::configure(&mut ports, &edge, here);
    host_ports::add_routes(&admitted, &segments, &mut routers);
    chains::select(view, &admitted, &mut ports, &mut report);
    let steered = edge
        .gateways
        .values()
        .filter(|it| it.position().is_some())
        .flat_map(|it| &it.networks);
    let mut local: BTreeSet<&NetworkName> = ports
        .values()
        .map(|port| &port.network)
        .chain(elsewhere)
        .chain(steered)
        .collect();
    // Appliances and mirror targets exchange packets with hosts of any network.
    if !local.is_empty() && view.chains.values().any(|it| it.targets().next().is_some()) {
        local.extend(segments.applied.keys());
    }
    let mut networks = needed_segments(&segments, &local);
    routers.retain(|name, _| networks.values().any(|segment| segment.router.as_ref() == Some(name)));
    edge.gateways.retain(|_, it| routers.contains_key(&it.spec.router));
    edge.members.retain(|_, it| networks.contains_key(&it.network));
    services::add_addresses(&view.domain, &edge, &mut networks, &mut routers);
    let stations = fdb_entries(view, &admitted, &networks, &policies.selectors, here, &mut report);
    fill_members(&mut networks, &stations);
    let mut forwarding = Forwarding {
        domain: view.domain.clone(),
        default_policy: policies.default,
        connection_quota: view.spec.quota.connections,
        dscp: view.spec.dscp,
        recording: recording::compile(view, &networks, &admitted),
        encapsulation: view.spec.encapsulation,
        encryption: view.spec.encryption,
        routers,
        rules: Vec::new(),
        hosts: hosts(view, &stations, &edge),
        edge,
        chains: chains::resolve(view, &admitted, &mut report),
        names: services::names(&networks, &admitted),
        zone: services::zone(view, &networks, &admitted),
        networks,
        ports,
        stations,
        conditions: report.finish(),
    };
    provider::add_machines(&policies.selectors, &mut forwarding);
    evpn::add(view, &admitted, &policies.selectors, &mut forwarding);
    forwarding
}

/// The domain's usable networks with their VNI and MTU, which are the same on every host. `members` is left empty.
#[must_use]
pub fn networks(view: &View) -> BTreeMap<NetworkName, Segment> {
    connected_segments(view, &mut Report::default()).applied
}

/// All of the domain's gateways, floating IPs and load balancers, including those that this host does not need.
#[must_use]
pub fn edge(view: &View, here: NodeId) -> Edge {
    let mut report = Report::default();
    let segments = connected_segments(view, &mut report);
    let admitted = endpoints::compile(view, &segments, &mut report);
    edge::compile(view, here, &segments, &admitted, None, &mut report)
}

fn connected_segments(view: &View, report: &mut Report) -> Segments {
    let mut segments = segments::compile(view, report);
    routers::connect_networks(view, &mut segments, report);
    overlaps::separate(view, &mut segments, report);
    segments
}

fn ports(
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
    segments: &Segments,
    routers: &BTreeMap<RouterName, Router>,
    here: NodeId,
) -> BTreeMap<EndpointName, Port> {
    let mut routes = BTreeMap::new();
    let local = admitted.iter().filter_map(|(name, endpoint)| {
        let mut port = endpoint.port(here)?;
        port.gateways = router_addresses(endpoint, segments);
        let segment = segments.applied.get(endpoint.network)?;
        port.gateways.extend(provider::gateways(&segment.services, &port));
        port.options.no_default_route = segment.services.dhcp.as_ref().is_some_and(|it| !it.default_route);
        if let Some(router) = &segment.router {
            let router = routers.get(router)?;
            port.options.routes = Arc::clone(
                routes
                    .entry(endpoint.network)
                    .or_insert_with(|| routed_prefixes(router, endpoint.network).into()),
            );
        }
        Some((name.clone(), port))
    });
    local.collect()
}

/// The prefixes that a network reaches through its router.
fn routed_prefixes(router: &Router, network: &NetworkName) -> BTreeSet<IpNet> {
    let on_link = Route::Connected(network.clone());
    let routes = router
        .routes
        .iter()
        .filter(|(prefix, route)| prefix.prefix_len() > 0 && **route != on_link && **route != Route::Blackhole);
    routes.map(|(prefix, _)| *prefix).collect()
}

/// The router addresses of the subnets in which an endpoint has an address.
fn router_addresses(endpoint: &CompiledEndpoint<'_>, segments: &Segments) -> BTreeSet<IpAddr> {
    let segment = segments.applied.get(endpoint.network);
    if segment.is_none_or(|segment| segment.router.is_none()) {
        return BTreeSet::new();
    }
    let used = |subnet: &Subnet| endpoint.own_addresses().any(|address| subnet.contains(address));
    let subnets = segments.subnets(endpoint.network).filter(used);
    let chosen = segments.router_addresses(endpoint.network);
    subnets.map(|it| it.router_address_among(chosen)).collect()
}

/// The segments with a local port, and those that share a router with one of them.
fn needed_segments(segments: &Segments, local: &BTreeSet<&NetworkName>) -> BTreeMap<NetworkName, Segment> {
    let router = |name: &&NetworkName| segments.applied.get(*name)?.router.as_ref();
    let routers: BTreeSet<&RouterName> = local.iter().filter_map(router).collect();
    let needed = segments.applied.iter().filter(|(name, segment)| {
        let routed = segment.router.as_ref().is_some_and(|router| routers.contains(router));
        routed || local.contains(name)
    });
    needed.map(|(name, segment)| (name.clone(), segment.clone())).collect()
}

fn fdb_entries(
    view: &View,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
    networks: &BTreeMap<NetworkName, Segment>,
    selectors: &Selectors,
    here: NodeId,
    report: &mut Report,
) -> BTreeMap<(Vni, Mac), FdbEntry> {
    // Most endpoints share their labels with others.
    let mut identities: BTreeMap<&Labels, (Identity, BTreeSet<Group>)> = BTreeMap::new();
    let mut stations = BTreeMap::new();
    for (name, endpoint) in admitted
        .iter()
        .filter(|(_, endpoint)| networks.contains_key(endpoint.network))
    {
        let Some((host, _)) = endpoint.attachment else { continue };
        let place = if host == here {
            Location::Here
        } else {
            Location::Host(host)
        };
        if place != Location::Here && !reachable(view, name, host, here, report) {
            continue;
        }
        let labels = endpoint.labels;
        let (identity, groups) = identities
            .entry(labels)
            .or_insert_with(|| (labels.identity(), selectors.groups(labels)));
        for &mac in endpoint.held.macs.iter().chain([&endpoint.mac]) {
            stations.insert(
                (endpoint.vni, mac),
                endpoint.fdb_entry(name, mac, place, *identity, groups.clone()),
            );
        }
    }
    stations
}

/// Sets each segment's `members` to the remote hosts with an FDB entry in it.
fn fill_members(networks: &mut BTreeMap<NetworkName, Segment>, stations: &BTreeMap<(Vni, Mac), FdbEntry>) {
    let mut members: BTreeMap<Vni, BTreeSet<NodeId>> = BTreeMap::new();
    for ((vni, _), station) in stations {
        if let Location::Host(host) = station.place {
            members.entry(*vni).or_default().insert(host);
        }
    }
    for segment in networks.values_mut() {
        segment.members = members.remove(&segment.vni).unwrap_or_default();
    }
}

/// Whether the host has a tunnel endpoint. A missing common address family only adds a condition; the FDB entry stays.
fn reachable(view: &View, endpoint: &EndpointName, host: NodeId, here: NodeId, report: &mut Report) -> bool {
    let Some(theirs) = view.hosts.get(&host) else {
        return false;
    };
    if view.hosts.get(&here).is_some_and(|ours| ours.path_to(theirs).is_none()) {
        report.endpoint(endpoint, &Cause::NoTunnelFamily { host, here });
    }
    true
}

fn hosts(view: &View, stations: &BTreeMap<(Vni, Mac), FdbEntry>, edge: &Edge) -> BTreeMap<NodeId, Vtep> {
    let there = stations.values().filter_map(|station| match station.place {
        Location::Host(host) => Some((host, view.hosts.get(&host)?.clone())),
        Location::Here | Location::External(_) | Location::Unknown => None,
    });
    there
        .chain(
            edge.gateway_hosts()
                .filter_map(|host| Some((host, view.hosts.get(&host)?.clone()))),
        )
        .collect()
}
