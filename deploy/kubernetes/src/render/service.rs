//! Renders a Service as one LoadBalancer for each set of ports that have the same backends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use serde_json::{Value, json};

use super::selector::Selector;
use super::{Rendered, Renderer};
use crate::cluster::Name;
use crate::domain::{Id, LOAD_BALANCER};
use crate::{names, pool};

/// Fabric's limits for one load balancer.
pub(super) const PORTS_MAX: usize = 64;
const BACKEND_BYTES_MAX: usize = 8 * 1024;
/// A load balancer needs addresses or a selector, so one without backends selects a label that no endpoint has.
const NO_BACKEND_LABEL: &str = "kube.fabric/no-backend";

type Problems = BTreeSet<String>;

pub(super) fn render(renderer: &Renderer<'_>, name: &Name) -> Option<Rendered> {
    let service = renderer.cluster.services.get(name)?;
    let spec = service.spec.as_ref().filter(|it| !pool::cluster_ips(it).is_empty())?;
    let mut rendered = Rendered::default();
    rendered.problems.extend(unsupported(service, spec));
    let addresses = addresses(renderer, name, spec, &mut rendered.problems);
    let slices = renderer.cluster.slices.get(name).into_iter().flat_map(BTreeMap::values);
    let slices = Vec::from_iter(slices.filter(|it| addresses.iter().any(|address| it.address_type == family(address))));
    let same_host = is_same_host(spec);
    let mut groups = Vec::<(BTreeSet<IpAddr>, Vec<Value>)>::new();
    for port in spec.ports.iter().flatten().filter(|it| !is_sctp(it)) {
        let (target, backends) = backends(renderer, &slices, port, same_host, &mut rendered.problems);
        let protocol = names::protocol(port.protocol.as_deref());
        let mut port_spec = json!({"protocol": protocol, "port": port.port, "targetPort": target});
        if let Some(node_port) = port.node_port {
            port_spec["nodePort"] = node_port.into();
        }
        match groups.iter_mut().find(|it| it.0 == backends && it.1.len() < PORTS_MAX) {
            Some((_, ports)) => ports.push(port_spec),
            None => groups.push((backends, vec![port_spec])),
        }
    }
    let is_sticky = spec.session_affinity.as_deref() == Some("ClientIP");
    for (position, (backends, ports)) in groups.into_iter().enumerate() {
        let mut backends = backend_list(&backends);
        if same_host {
            backends["sameHost"] = true.into();
        }
        let balancer = json!({
            "description": names::description("Service", &name.namespace, &name.name),
            "addresses": addresses,
            "ports": ports,
            "backends": backends,
            "affinity": if is_sticky { "clientAddress" } else { "none" },
        });
        let suffix = if position == 0 {
            String::new()
        } else {
            format!("-{}", position + 1)
        };
        rendered.add(
            Id::new(LOAD_BALANCER, names::object_name(&name.namespace, &name.name) + &suffix),
            balancer,
        );
    }
    Some(rendered)
}

pub(super) fn backend_list(addresses: &BTreeSet<IpAddr>) -> Value {
    match addresses.is_empty() {
        true => json!({"selector": Selector::default().having(NO_BACKEND_LABEL)}),
        false => json!({"addresses": addresses}),
    }
}

fn unsupported(service: &Service, spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let checks = [
        (spec.ports.iter().flatten().any(is_sctp), "SCTP ports are not served"),
        (
            is_local(spec.internal_traffic_policy.as_deref()) && !is_same_host(spec),
            "internalTrafficPolicy Local is treated as Cluster, because the Service has node ports for all backends",
        ),
        (
            is_local(spec.external_traffic_policy.as_deref()) && has_node_ports(spec),
            "externalTrafficPolicy Local: clients keep their addresses at an external address, but not at a node port, and healthCheckNodePort is not served",
        ),
        (
            pool::balanced(service).is_some() && pool::is_restricted(service),
            "loadBalancerSourceRanges is not enforced, so no external address is assigned; use a NetworkPolicy with an ipBlock",
        ),
    ];
    checks.into_iter().filter(|it| it.0).map(|it| it.1.to_owned())
}

/// Node ports lead to the cluster address, so they must agree to local backends.
fn is_same_host(spec: &ServiceSpec) -> bool {
    is_local(spec.internal_traffic_policy.as_deref())
        && (is_local(spec.external_traffic_policy.as_deref()) || !has_node_ports(spec))
}

fn is_local(policy: Option<&str>) -> bool {
    policy == Some("Local")
}

fn has_node_ports(spec: &ServiceSpec) -> bool {
    spec.ports.iter().flatten().any(|it| it.node_port.is_some())
}

/// The cluster addresses come first, because node ports lead to the first address of their family.
fn addresses(renderer: &Renderer<'_>, name: &Name, spec: &ServiceSpec, problems: &mut Problems) -> Vec<IpAddr> {
    let mut addresses = pool::cluster_ips(spec);
    if let Some(assigned) = renderer.cluster.assigned.get(name) {
        for missing in addresses
            .iter()
            .filter(|it| !assigned.iter().any(|other| family(other) == family(it)))
        {
            problems.insert(match &spec.load_balancer_ip {
                Some(wanted) if wanted.contains('.') == missing.is_ipv4() => {
                    format!(
                        "loadBalancerIP {} is not in the gateway's pool, or one of its ports is in use",
                        wanted.escape_default()
                    )
                }
                _ => format!(
                    "the pool of the domain's gateway has no free {} address",
                    family(missing)
                ),
            });
        }
        addresses.extend(assigned);
    }
    let served = renderer.cluster.external_ips.get(name);
    for address in pool::external_ips(spec) {
        if !served.is_some_and(|it| it.contains(&address)) {
            problems.insert(format!(
                "the external IP {address} is not served: it is not in the gateway's pool, or one of its ports is in use"
            ));
        } else if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

/// A port's target port and backends.
fn backends(
    renderer: &Renderer<'_>,
    slices: &[&EndpointSlice],
    port: &ServicePort,
    same_host: bool,
    problems: &mut Problems,
) -> (i32, BTreeSet<IpAddr>) {
    let name = port.name.as_deref().unwrap_or_default();
    let endpoints = slices.iter().filter_map(|slice| {
        let own = slice
            .ports
            .iter()
            .flatten()
            .find(|it| it.name.as_deref().unwrap_or_default() == name)?;
        let target = own.port?;
        Some(
            slice
                .endpoints
                .iter()
                .filter_map(move |it| Some((target, it.addresses.first()?.parse().ok()?, it))),
        )
    });
    let endpoints: Vec<(i32, IpAddr, &Endpoint)> = endpoints.flatten().collect();
    // The backends among which one client chooses.
    let pool_of = |address: &IpAddr, it: &Endpoint| (address.is_ipv4(), it.node_name.clone().filter(|_| same_host));
    let ready_pools = BTreeSet::from_iter(
        endpoints
            .iter()
            .filter(|it| is_ready(it.2))
            .map(|it| pool_of(&it.1, it.2)),
    );
    let mut by_target = BTreeMap::<i32, BTreeSet<IpAddr>>::new();
    for (target, address, endpoint) in &endpoints {
        let backends = by_target.entry(*target).or_default();
        if !renderer.node_addresses.contains(address) && !renderer.subnets.iter().any(|it| it.contains(address)) {
            problems.insert(format!(
                "backends that are neither nodes nor in the domain's subnets get no traffic: {address}"
            ));
        } else if is_ready(endpoint) || is_draining(endpoint) && !ready_pools.contains(&pool_of(address, endpoint)) {
            backends.insert(*address);
        }
    }
    if by_target.values().filter(|it| !it.is_empty()).count() > 1 {
        problems.insert(format!(
            "port {} has several target ports: only that of most backends is used",
            port.port
        ));
    }
    let largest = by_target.into_iter().max_by_key(|(_, it)| it.len());
    let (target, backends) = largest.unwrap_or((port.port, BTreeSet::new()));
    (target, truncate(backends, problems))
}

/// Keeps the same share of each family, if not all addresses fit.
fn truncate(backends: BTreeSet<IpAddr>, problems: &mut Problems) -> BTreeSet<IpAddr> {
    let bytes: usize = backends.iter().map(|it| it.to_string().len() + 2).sum();
    if bytes <= BACKEND_BYTES_MAX {
        return backends;
    }
    problems.insert("the Service has too many backends, and only some get traffic".into());
    // Evenly spaced ones, so that their share of the bytes is about the same.
    let is_kept = |position: usize| position * BACKEND_BYTES_MAX % bytes < BACKEND_BYTES_MAX;
    backends
        .into_iter()
        .enumerate()
        .filter_map(|(position, it)| is_kept(position).then_some(it))
        .collect()
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().is_none_or(|it| it.ready != Some(false))
}

/// A terminating backend that still serves gets new connections only while no other is ready.
fn is_draining(endpoint: &Endpoint) -> bool {
    let conditions = endpoint.conditions.as_ref();
    conditions.is_some_and(|it| it.terminating == Some(true) && it.serving != Some(false))
}

fn is_sctp(port: &ServicePort) -> bool {
    port.protocol.as_deref() == Some("SCTP")
}

fn family(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}
