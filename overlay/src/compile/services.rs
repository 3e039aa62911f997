//! The addresses at which DHCP, DNS and the metadata service answer, and the names that DNS resolves.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::endpoints::CompiledEndpoint;
use crate::forwarding::Route;
use crate::forwarding::edge::Edge;
use crate::forwarding::{Router, SERVICE_LINK_LOCAL_V4, Segment, Zone};
use crate::types::address::router_mac;
use crate::types::name::{DomainName, EndpointName, NetworkName, RouterName};
use crate::view::View;

/// Makes each network with a service answer ARP and ND for the service addresses. A network without a Router gets a
/// router without routes for that.
pub(super) fn add_addresses(
    domain: &DomainName,
    edge: &Edge,
    networks: &mut BTreeMap<NetworkName, Segment>,
    routers: &mut BTreeMap<RouterName, Router>,
) {
    for (network, segment) in networks {
        let balanced: Vec<_> = edge
            .frontends()
            .filter(|it| it.network.as_ref() == Some(network))
            .map(|it| it.address)
            .collect();
        let services = &segment.services;
        if services.dhcp.is_none() && services.dns.is_none() && services.metadata.is_none() && balanced.is_empty() {
            continue;
        }
        let mut names = (0_u32..).filter_map(|attempt| format!("services-{}-{attempt}", segment.vni).parse().ok());
        let Some(name) = segment
            .router
            .clone()
            .or_else(|| names.find(|name| !routers.contains_key(name)))
        else {
            continue;
        };
        let router = routers.entry(name.clone()).or_insert_with(|| Router {
            mac: router_mac(domain, &name),
            addresses: BTreeMap::new(),
            routes: BTreeMap::new(),
        });
        let addresses = router.addresses.entry(network.clone()).or_default();
        // The router also answers for load balancers, and routes their packets back into the network.
        let link_local = [services.link_local().into(), SERVICE_LINK_LOCAL_V4.into()];
        let single = link_local.iter().chain(services.metadata_addresses()).chain(&balanced);
        addresses.extend(single.map(|it| (*it, IpNet::from(*it).prefix_len())));
        let routed = services
            .subnets
            .iter()
            .filter(|it| !services.unrouted_subnets.contains(it));
        addresses.extend(routed.map(|it| (services.address(*it), it.net().prefix_len())));
        if segment.router.is_none() && !balanced.is_empty() {
            router.routes.extend(
                segment
                    .services
                    .subnets
                    .iter()
                    .map(|it| (it.net(), Route::Connected(network.clone()))),
            );
        }
        segment.router = Some(name);
    }
}

fn resolves_names(segment: &Segment) -> bool {
    segment.services.dns.is_some() || segment.services.intercept_dns
}

/// The addresses of all endpoints, if a network on this host has a resolver.
pub(super) fn names(
    networks: &BTreeMap<NetworkName, Segment>,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
) -> BTreeMap<EndpointName, Box<[IpAddr]>> {
    if !networks.values().any(resolves_names) {
        return BTreeMap::new();
    }
    admitted
        .iter()
        .map(|(name, endpoint)| (name.clone(), endpoint.own_addresses().collect()))
        .collect()
}

/// The domain's static DNS records and aliases, if a network on this host has a resolver.
pub(super) fn zone(
    view: &View,
    networks: &BTreeMap<NetworkName, Segment>,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
) -> Zone {
    if !networks.values().any(resolves_names) {
        return Zone::default();
    }
    let resolvers = view
        .networks
        .values()
        .filter_map(|it| it.spec.dns.as_ref())
        .filter(|dns| dns.enabled);
    let specs = admitted
        .iter()
        .map(|(name, endpoint)| (name, &endpoint.endpoint_view.spec));
    let named = specs.filter(|(_, spec)| spec.dns_names().next().is_some());
    Zone {
        records: resolvers.flat_map(|dns| dns.records.iter().cloned()).collect(),
        aliases: named
            .clone()
            .map(|(name, spec)| (name.clone(), spec.dns_names().cloned().collect()))
            .collect(),
        hostnames: named
            .filter_map(|(name, spec)| Some((name.clone(), spec.hostname.clone()?)))
            .collect(),
    }
}
