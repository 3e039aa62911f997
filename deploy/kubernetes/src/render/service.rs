//! Renders a Service as one LoadBalancer for each set of ports that have the same backends. Source ranges apply only to
//! the addresses in its status, so those then get load balancers of their own, as do those beyond the first eight.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::backends::{self, Port};
use super::{Problems, Rendered, Renderer};
use crate::cluster::{Cluster, Name};
use crate::domain::{Id, LOAD_BALANCER};
use crate::{names, pool};

/// Fabric's limits for one load balancer.
pub(super) const PORTS_MAX: usize = 64;
pub(super) const ADDRESSES_MAX: usize = 8;
/// Names another implementation of the Service.
const PROXY_LABEL: &str = "service.kubernetes.io/service-proxy-name";

pub(super) fn render(renderer: &Renderer<'_>, name: &Name) -> Option<Rendered> {
    let cluster = renderer.cluster;
    let service = cluster
        .services
        .get(name)
        .filter(|service| !service.labels().contains_key(PROXY_LABEL))?;
    let spec = service
        .spec
        .as_ref()
        .filter(|spec| !pool::cluster_ips(spec).is_empty())?;
    let mut rendered = Rendered::default();
    rendered.problems.extend(unsupported(cluster, service, spec));
    let addresses = addresses(renderer, name, service, spec, &mut rendered.problems);
    let ranges = pool::source_ranges(service);
    let assigned = cluster
        .assigned
        .get(name)
        .cloned()
        .unwrap_or_else(|| pool::published(service));
    let (restricted, open): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| !ranges.is_empty() && assigned.contains(address));
    let parts = [(open, false), (restricted, true)]
        .into_iter()
        .flat_map(|(addresses, is_restricted)| {
            let parts = Vec::from_iter(addresses.chunks(ADDRESSES_MAX).map(<[_]>::to_vec));
            parts
                .into_iter()
                .enumerate()
                .map(move |(part, addresses)| (part, addresses, is_restricted))
        });
    let mut further = 0;
    for (part, addresses, is_restricted) in parts {
        let is_main = part == 0 && !is_restricted;
        let slices = cluster.slices.get(name).into_iter().flat_map(BTreeMap::values);
        let slices = Vec::from_iter(
            slices.filter(|slice| addresses.iter().any(|address| slice.address_type == family(address))),
        );
        let mut settings = settings(cluster, spec, &slices);
        let (foreign, own): (Vec<_>, Vec<_>) = addresses
            .into_iter()
            .partition(|address| is_foreign(cluster, spec, *address));
        settings["addresses"] = json!(own);
        if !foreign.is_empty() {
            settings["intercept"] = json!(foreign);
            // `network` also confines the cluster addresses.
            let network = own.first().and_then(|address| cluster.domain.network_of(*address));
            settings["network"] = json!(network.unwrap_or(&cluster.domain.network));
        }
        if !foreign.is_empty() || is_main && needs_nodes(spec) && !cluster.is_before_version_8 {
            add_nodes(&mut settings, spec, &slices);
        }
        if is_restricted {
            settings["sourceRanges"] = json!(ranges);
        }
        for (position, ports) in (1..).zip(port_sets(renderer, spec, &slices, &mut rendered.problems)) {
            let suffix = match position {
                _ if !is_main => {
                    further += 1;
                    format!("-r{further}")
                }
                1 => String::new(),
                _ => format!("-{position}"),
            };
            let mut settings = settings.clone();
            if let (Some(port), Some(nodes), "") = (spec.health_check_node_port, settings.get_mut("nodes"), &*suffix) {
                nodes["healthPort"] = port.into();
            }
            add_balancers(renderer, name, &suffix, &settings, &ports, &mut rendered);
        }
    }
    Some(rendered)
}

/// Whether the nodes must do more than forward their node ports to the cluster address.
fn needs_nodes(spec: &ServiceSpec) -> bool {
    let policies = [&spec.internal_traffic_policy, &spec.external_traffic_policy];
    spec.health_check_node_port.is_some()
        || has_node_ports(spec) && spec.session_affinity.as_deref() == Some("ClientIP")
        || has_node_ports(spec) && policies.iter().any(|policy| is_local(policy.as_deref()))
}

fn add_nodes(settings: &mut Value, spec: &ServiceSpec, slices: &[&EndpointSlice]) {
    settings["nodes"] = json!({});
    if is_local(spec.external_traffic_policy.as_deref()) {
        settings["nodes"]["local"] = true.into();
        let terminating = backends::terminating(slices);
        if !terminating.is_empty() {
            settings["backends"]["terminating"] = json!(terminating);
        }
    }
}

/// Whether something other than Fabric brings the address's traffic to the nodes.
fn is_foreign(cluster: &Cluster, spec: &ServiceSpec, address: IpAddr) -> bool {
    !pool::cluster_ips(spec).contains(&address) && !cluster.domain.pool().iter().any(|prefix| prefix.contains(&address))
}

/// The fields that choose among the backends.
fn settings(cluster: &Cluster, spec: &ServiceSpec, slices: &[&EndpointSlice]) -> Value {
    let mut settings = json!({"affinity": "none"});
    if spec.session_affinity.as_deref() == Some("ClientIP") {
        settings["affinity"] = "clientAddress".into();
        let config = spec
            .session_affinity_config
            .as_ref()
            .filter(|_| !cluster.is_before_version_8);
        if let Some(seconds) = config.and_then(|config| config.client_ip.as_ref()?.timeout_seconds) {
            settings["affinityTimeout"] = format!("{seconds}s").into();
        }
    }
    let keys = backends::topology_keys(slices);
    if is_same_host(cluster, spec) {
        settings["backends"]["sameHost"] = true.into();
    } else if !keys.is_empty() && !cluster.is_before_version_8 {
        settings["backends"]["topologyKeys"] = keys.into();
    }
    settings
}

fn port_sets<'a>(
    renderer: &Renderer<'_>,
    spec: &'a ServiceSpec,
    slices: &[&EndpointSlice],
    problems: &mut Problems,
) -> Vec<Vec<Port<'a>>> {
    let mut sets = Vec::<Vec<Port<'_>>>::new();
    for port in spec.ports.iter().flatten().filter(|port| !is_sctp(port)) {
        let port = Port::new(renderer, slices, port, is_same_host(renderer.cluster, spec), problems);
        match sets
            .iter_mut()
            .find(|set| set.len() < PORTS_MAX && set[0].has_same_backends(&port))
        {
            Some(set) => set.push(port),
            None => sets.push(vec![port]),
        }
    }
    sets
}

/// Adds a load balancer with the first group of backends, and an extension for each other.
fn add_balancers(
    renderer: &Renderer<'_>,
    service: &Name,
    suffix: &str,
    settings: &Value,
    ports: &[Port<'_>],
    rendered: &mut Rendered,
) {
    let base = names::object_name(&service.namespace, &service.name) + suffix;
    for (position, group) in backends::groups(ports).into_iter().enumerate() {
        let (name, mut balancer) = match position {
            0 => (base.clone(), settings.clone()),
            _ if renderer.cluster.is_before_version_8 => {
                rendered
                    .problems
                    .insert("only some backends get traffic until Fabric has cluster version 8".into());
                return;
            }
            _ => (format!("{base}-x{position}"), json!({"extends": base})),
        };
        let has_node_ports = position == 0 && !suffix.starts_with("-r");
        let ports = ports
            .iter()
            .zip(&group.target_ports)
            .map(|(Port { spec, .. }, target)| {
                let protocol = names::protocol(spec.protocol.as_deref());
                let mut port = json!({"protocol": protocol, "port": spec.port, "targetPort": target});
                if let Some(node_port) = spec.node_port.filter(|_| has_node_ports) {
                    port["nodePort"] = node_port.into();
                }
                port
            });
        balancer["ports"] = ports.collect();
        balancer["description"] = names::description("Service", &service.namespace, &service.name).into();
        let (inside, outside): (BTreeSet<_>, BTreeSet<_>) = group
            .addresses
            .into_iter()
            .partition(|address| renderer.is_inside(*address));
        let (field, value) = backends::field(&inside);
        balancer["backends"][field] = value;
        if !outside.is_empty() {
            balancer["backends"]["external"] = json!(outside);
        }
        rendered.add(Id::new(LOAD_BALANCER, name), balancer);
    }
}

fn unsupported(cluster: &Cluster, service: &Service, spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let checks = [
        (spec.ports.iter().flatten().any(is_sctp), "SCTP ports are not served"),
        (
            is_local(spec.internal_traffic_policy.as_deref()) && !is_same_host(cluster, spec),
            "internalTrafficPolicy Local beside node ports needs Fabric's cluster version 8, so it is treated as Cluster",
        ),
        (
            cluster.is_before_version_8 && is_local(spec.external_traffic_policy.as_deref()) && has_node_ports(spec),
            "externalTrafficPolicy Local needs Fabric's cluster version 8 at node ports, so they hide the client",
        ),
        (
            cluster.is_before_version_8 && pool::balanced(cluster, service).is_some() && pool::is_restricted(service),
            "loadBalancerSourceRanges needs Fabric's cluster version 8, so no external address is assigned",
        ),
    ];
    checks.into_iter().filter(|it| it.0).map(|it| it.1.to_owned())
}

/// Without `nodes`, node ports lead to the cluster address, so they must agree to local backends.
fn is_same_host(cluster: &Cluster, spec: &ServiceSpec) -> bool {
    is_local(spec.internal_traffic_policy.as_deref())
        && (!cluster.is_before_version_8 || is_local(spec.external_traffic_policy.as_deref()) || !has_node_ports(spec))
}

fn is_local(policy: Option<&str>) -> bool {
    policy == Some("Local")
}

fn has_node_ports(spec: &ServiceSpec) -> bool {
    spec.ports.iter().flatten().any(|it| it.node_port.is_some())
}

/// The cluster addresses come first, because node ports lead to the first address of their family.
fn addresses(
    renderer: &Renderer<'_>,
    name: &Name,
    service: &Service,
    spec: &ServiceSpec,
    problems: &mut Problems,
) -> Vec<IpAddr> {
    let is_routed = |address: &IpAddr| renderer.subnets.iter().any(|subnet| subnet.contains(address));
    let (mut addresses, others): (Vec<_>, Vec<_>) = pool::cluster_ips(spec).into_iter().partition(is_routed);
    problems.extend(
        others
            .iter()
            .map(|address| format!("the cluster IP {address} is in no subnet of the domain")),
    );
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
    let cluster = renderer.cluster;
    for address in pool::external_ips(cluster, service) {
        let is_foreign = is_foreign(cluster, spec, address);
        let why = if addresses.contains(&address) {
            continue;
        } else if !cluster
            .external_ips
            .get(name)
            .is_some_and(|served| served.contains(&address))
        {
            "it or one of its ports is in use"
        } else if is_foreign && cluster.is_before_version_8 {
            "it is not in the gateway's pool, and others need Fabric's cluster version 8"
        } else if address.is_loopback() || cluster.domain.network_of(address).is_some() {
            "it is a loopback address, or in a subnet of the domain"
        } else {
            addresses.push(address);
            continue;
        };
        problems.insert(format!("the external IP {address} is not served: {why}"));
    }
    addresses
}

fn is_sctp(port: &ServicePort) -> bool {
    port.protocol.as_deref() == Some("SCTP")
}

fn family(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}
