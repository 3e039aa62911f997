//! Compiles gateways, floating IPs and load balancers. Where concurrent writes clash, the older object wins.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use membership::id::{Label, NodeId};

use super::endpoints::CompiledEndpoint;
use super::segments::Segments;
use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::edge::{Balancer, Edge, EdgeEndpoint, Frontend, Gateway};
use crate::forwarding::{Location, Route, Router};
use crate::object::policy::Selector;
use crate::object::{FloatingIPSpec, Kind, LoadBalancerSpec};
use crate::types::name::{EndpointName, Mac, NetworkName, RouterName};
use crate::view::View;
use crate::view::fact::Binding;

pub(super) type Balancers = BTreeMap<Label, Balancer>;
type FloatingIPs<'a> = BTreeMap<IpAddr, (&'a Label, &'a FloatingIPSpec)>;

/// Compiles all gateways, floating IPs and load balancers. `members` lists only endpoints that are in the view.
/// Load balancers that are already `compiled` replace those of the view.
pub(super) fn compile(
    view: &View,
    here: NodeId,
    segments: &Segments,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
    compiled: Option<Balancers>,
    report: &mut Report,
) -> Edge {
    let mut edge = Edge {
        gateways: gateways(view, here, segments, report),
        ..Edge::default()
    };
    let floating = floating_ips(view, &edge, report);
    edge.balancers = compiled.unwrap_or_else(|| balancers(view, here, segments, &edge, &floating, report));
    if !edge.is_empty() {
        let index = Index::new(&edge, segments, &floating);
        edge.members = admitted
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), index.member(view, name, it)?)))
            .collect();
        edge.node_addresses = view.edge.node_addresses.clone();
    }
    edge
}

/// Gives each gateway's router its default routes. The domain's other subnets get blackhole routes, so that they never
/// count as outside.
pub(super) fn add_routes(view: &View, edge: &Edge, routers: &mut BTreeMap<RouterName, Router>, report: &mut Report) {
    for (name, gateway) in &edge.gateways {
        let Some(Router { routes, .. }) = routers.get_mut(&gateway.spec.router) else {
            continue;
        };
        // Provider networks are reached through the outside.
        let tunnelled = view.networks.values().filter(|network| network.spec.provider.is_none());
        for subnet in tunnelled.flat_map(|network| network.spec.subnets.iter()) {
            if !std::iter::successors(Some(subnet.net()), IpNet::supernet).any(|it| routes.contains_key(&it)) {
                routes.insert(subnet.net(), Route::Blackhole);
            }
        }
        for route in gateway
            .spec
            .routes
            .iter()
            .filter(|route| route.prefix.net().prefix_len() != 0)
        {
            routes.entry(route.prefix.net()).or_insert(Route::Gateway);
        }
        for default in [IpNet::V4(Default::default()), IpNet::V6(Default::default())] {
            if gateway.spec.supports_family(default.addr())
                && *routes.entry(default).or_insert(Route::Gateway) != Route::Gateway
            {
                report.add(Kind::Gateway, name.as_str(), &Cause::DefaultRouteTaken(default));
            }
        }
    }
}

fn gateways(view: &View, here: NodeId, segments: &Segments, report: &mut Report) -> BTreeMap<Label, Gateway> {
    let (mut gateways, mut routers) = (BTreeMap::new(), BTreeSet::new());
    for ((_, name), seen) in &view.edge.gateways {
        let mut report = |cause| report.add(Kind::Gateway, name.as_str(), &cause);
        let networks = connected_networks(segments, &seen.spec.router);
        if let Some((prefix, domain, other)) = &seen.conflict {
            report(Cause::AddressConflict(*prefix, format!("Gateway {domain}/{other}")));
        } else if networks.is_empty() || !routers.insert(&seen.spec.router) {
            report(Cause::NoRouter(seen.spec.router.clone()));
        } else {
            let unknown = seen.spec.nodes.iter().zip(&seen.nodes).filter(|(_, id)| id.is_none());
            unknown.for_each(|(node, _)| report(Cause::UnknownNode(node.clone())));
            let nodes = seen
                .nodes
                .iter()
                .map(|id| id.map(|id| if id == here { Location::Here } else { Location::Host(id) }))
                .collect();
            gateways.insert(
                name.clone(),
                Gateway {
                    spec: seen.spec.clone(),
                    nodes,
                    networks,
                },
            );
        }
    }
    gateways
}

fn floating_ips<'a>(view: &'a View, edge: &Edge, report: &mut Report) -> FloatingIPs<'a> {
    let mut floating = FloatingIPs::new();
    for ((_, name), spec) in &view.edge.floating_ips {
        let mut report = |cause| report.add(Kind::FloatingIP, name.as_str(), &cause);
        if !edge
            .gateways
            .get(&spec.gateway)
            .is_some_and(|it| it.spec.pool_contains(spec.address))
        {
            report(Cause::NoSubnetOrPool(spec.address));
        } else if let Some((other, _)) = floating.get(&spec.address) {
            report(Cause::AddressConflict(
                spec.address.into(),
                format!("FloatingIP {other}"),
            ));
        } else {
            floating.insert(spec.address, (name, spec));
        }
    }
    floating
}

fn balancers(
    view: &View,
    here: NodeId,
    segments: &Segments,
    edge: &Edge,
    floating: &FloatingIPs<'_>,
    report: &mut Report,
) -> Balancers {
    let (mut balancers, mut taken) = (BTreeMap::new(), BTreeMap::new());
    let by_inner: BTreeMap<_, _> = floating
        .values()
        .filter_map(|(_, spec)| Some(((&spec.gateway, spec.inner_address?), spec.address)))
        .collect();
    for ((_, name), spec) in &view.edge.balancers {
        let mut frontends = Vec::new();
        for address in spec.all_addresses() {
            let ports = || spec.ports.iter().map(|it| (address, it.protocol, it.port));
            let other = floating.get(&address).map(|(other, _)| format!("FloatingIP {other}"));
            let other = other.or_else(|| ports().find_map(|port| Some(format!("LoadBalancer {}", taken.get(&port)?))));
            match other.map_or_else(
                || frontend(spec, address, here, segments, edge),
                |other| Err(Cause::AddressConflict(address.into(), other)),
            ) {
                Ok(frontend) => {
                    taken.extend(ports().map(|port| (port, name)));
                    frontends.push(frontend);
                }
                Err(cause) => report.add(Kind::LoadBalancer, name.as_str(), &cause),
            }
        }
        let public = frontends.iter().filter_map(|internal| {
            let (name, gateway) = edge.gateway_of(internal.network.as_ref()?)?;
            Some(external_frontend(*by_inner.get(&(name, internal.address))?, gateway))
        });
        frontends.extend(Vec::from_iter(public));
        balancers.insert(
            name.clone(),
            Balancer {
                spec: spec.clone(),
                frontends,
            },
        );
    }
    balancers
}

fn frontend(
    spec: &LoadBalancerSpec,
    address: IpAddr,
    here: NodeId,
    segments: &Segments,
    edge: &Edge,
) -> Result<Frontend, Cause> {
    let intercepts = spec.intercept.contains(&address);
    if let Some(gateway) = edge.gateways.values().find(|it| it.spec.pool_contains(address)) {
        return Ok(external_frontend(address, gateway));
    }
    let has_it = |network| {
        let routers = segments.router_addresses(network);
        segments
            .subnets(network)
            .any(|it| it.check_assignable_beside(routers, address).is_ok())
    };
    let (network, segment) = segments
        .applied
        .iter()
        .find(|(network, _)| spec.may_use(network) && (intercepts || has_it(network)))
        .ok_or(Cause::NoSubnetOrPool(address))?;
    let scope = segment.router.as_ref().map_or_else(
        || [network.clone()].into(),
        |router| connected_networks(segments, router),
    );
    Ok(Frontend {
        address,
        network: Some(network.clone()),
        scope,
        only_host: (spec.backends.same_host && !(intercepts && spec.nodes.is_some())).then_some(here),
        client_host: Some(here),
    })
}

fn external_frontend(address: IpAddr, gateway: &Gateway) -> Frontend {
    Frontend {
        address,
        network: None,
        scope: gateway.networks.clone(),
        only_host: None,
        client_host: None,
    }
}

fn connected_networks(segments: &Segments, router: &RouterName) -> BTreeSet<NetworkName> {
    segments
        .applied
        .iter()
        .filter(|(_, it)| it.router.as_ref() == Some(router))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Finds the objects that refer to an endpoint.
struct Index<'a> {
    edge: &'a Edge,
    segments: &'a Segments,
    floating: BTreeMap<&'a EndpointName, Vec<&'a FloatingIPSpec>>,
    /// By gateway and inner address.
    floating_by_inner: BTreeMap<(&'a Label, IpAddr), &'a FloatingIPSpec>,
    listed: BTreeMap<IpAddr, Vec<(&'a Label, &'a Balancer)>>,
    /// The load balancers that have each selector.
    selecting: BTreeMap<&'a Selector, Vec<(&'a Label, &'a Balancer)>>,
}

impl<'a> Index<'a> {
    fn new(edge: &'a Edge, segments: &'a Segments, floating: &FloatingIPs<'a>) -> Self {
        let mut index = Self {
            edge,
            segments,
            floating: BTreeMap::new(),
            floating_by_inner: floating
                .values()
                .filter_map(|(_, it)| Some(((&it.gateway, it.inner_address?), *it)))
                .collect(),
            listed: BTreeMap::new(),
            selecting: BTreeMap::new(),
        };
        for (endpoint, spec) in floating
            .values()
            .filter_map(|(_, spec)| Some((spec.endpoint.as_ref()?, *spec)))
        {
            index.floating.entry(endpoint).or_default().push(spec);
        }
        for (name, balancer) in &edge.balancers {
            for address in balancer.spec.backends.addresses.iter() {
                index.listed.entry(*address).or_default().push((name, balancer));
            }
            if let Some(selector) = &balancer.spec.backends.selector {
                index.selecting.entry(selector).or_default().push((name, balancer));
            }
        }
        index
    }

    fn member(&self, view: &View, name: &EndpointName, endpoint: &CompiledEndpoint<'_>) -> Option<Arc<EdgeEndpoint>> {
        let mut member = EdgeEndpoint {
            host: endpoint.attachment?.0,
            network: endpoint.network.clone(),
            station: (endpoint.vni, endpoint.mac),
            addresses: endpoint.own_addresses().chain(endpoint.held_host_addresses()).collect(),
            macs: BTreeMap::new(),
            floating: BTreeMap::new(),
            blocks: Vec::new(),
            serves: self.serves(endpoint),
            host_labels: (endpoint.attachment?.1.binding == Binding::Host).then(|| endpoint.labels.clone()),
        };
        let macs = member
            .addresses
            .iter()
            .map(|address| (*address, endpoint.mac_of(*address)));
        member.macs.extend(macs.filter(|(_, mac)| *mac != endpoint.mac));
        let Some((gateway, Gateway { spec, .. })) = self.edge.gateway_of(endpoint.network) else {
            return Some(member.into());
        };
        let floating = self
            .floating
            .get(name)
            .into_iter()
            .flatten()
            .filter(|it| it.gateway == *gateway);
        member
            .floating
            .extend(floating.filter_map(|it| Some((self.first_address(endpoint, it.address.is_ipv4())?, it.address))));
        for inner in &member.addresses {
            if let Some(spec) = self.floating_by_inner.get(&(gateway, *inner)) {
                member.floating.entry(*inner).or_insert(spec.address);
            }
        }
        let blocks = view.edge.blocks.get(name).into_iter().flat_map(|(_, blocks)| &blocks.0);
        member.blocks.extend(blocks.filter(|block| block.belongs_to(spec)));
        Some(member.into())
    }

    fn serves(&self, endpoint: &CompiledEndpoint<'_>) -> Vec<(Label, IpAddr, Mac)> {
        let firsts = [true, false].map(|v4| self.first_address(endpoint, v4));
        let selected = self
            .selecting
            .iter()
            .filter(|(selector, _)| selector.selects(endpoint.labels))
            .flat_map(|(_, balancers)| balancers.iter().copied())
            .flat_map(|it| firsts.into_iter().flatten().map(move |address| (it, address)));
        let listed = endpoint
            .own_addresses()
            .chain(endpoint.held_host_addresses())
            .flat_map(|address| {
                self.listed
                    .get(&address)
                    .into_iter()
                    .flatten()
                    .map(move |it| (*it, address))
            });
        let usable = selected.chain(listed).filter(|((_, balancer), address)| {
            let mut frontends = self.edge.frontends_of(balancer).iter();
            frontends.any(|frontend| frontend.reaches(endpoint.network, *address))
        });
        let mut serves: Vec<_> = usable
            .map(|((name, _), address)| (name.clone(), address, endpoint.mac_of(address)))
            .collect();
        serves.sort();
        serves.dedup();
        serves
    }

    /// The endpoint's first routable address of a family.
    fn first_address(&self, endpoint: &CompiledEndpoint<'_>, v4: bool) -> Option<IpAddr> {
        let is_routable = |address| self.segments.subnets(endpoint.network).any(|it| it.contains(address));
        endpoint
            .own_addresses()
            .find(|it| it.is_ipv4() == v4 && is_routable(*it))
    }
}
