//! Selects a Service's backends from its EndpointSlices, and divides them among load balancers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ServicePort;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::{Value, json};

use super::selector::Selector;
use super::{Problems, Renderer};
use crate::names::{NODE_LABEL, ZONE_LABEL};

/// The addresses' share of one object's size.
const GROUP_BYTES: usize = 8 * 1024;
const TERMINATING_MAX: usize = 128;
/// A load balancer needs addresses or a selector, so one without backends selects a label that no endpoint has.
const NO_BACKEND_LABEL: &str = "kube.fabric/no-backend";

/// A port of a Service.
pub(super) struct Port<'a> {
    pub(super) spec: &'a ServicePort,
    /// The backends that get new connections, with their target ports.
    backends: BTreeMap<IpAddr, i32>,
    /// Keeps the load balancer's ports as they are while no backend is ready.
    default_target: i32,
}

/// The backends of one load balancer.
pub(super) struct Group {
    /// For each of its ports.
    pub(super) target_ports: Vec<i32>,
    pub(super) addresses: Vec<IpAddr>,
}

impl<'a> Port<'a> {
    pub(super) fn new(
        renderer: &Renderer<'_>,
        slices: &[&EndpointSlice],
        spec: &'a ServicePort,
        same_host: bool,
        problems: &mut Problems,
    ) -> Self {
        let name = spec.name.as_deref().unwrap_or_default();
        let endpoints = slices.iter().filter_map(|slice| {
            let mut ports = slice.ports.iter().flatten();
            let target = ports
                .find(|port| port.name.as_deref().unwrap_or_default() == name)?
                .port?;
            let endpoints = slice.endpoints.iter();
            Some(
                endpoints
                    .filter_map(move |endpoint| Some((target, endpoint.addresses.first()?.parse().ok()?, endpoint))),
            )
        });
        let endpoints: Vec<(i32, IpAddr, &Endpoint)> = endpoints.flatten().collect();
        // The backends among which one client chooses.
        let pool_of = |address: IpAddr, endpoint: &Endpoint| {
            (address.is_ipv4(), endpoint.node_name.clone().filter(|_| same_host))
        };
        let ready = endpoints.iter().filter(|(_, _, endpoint)| is_ready(endpoint));
        let ready_pools = BTreeSet::from_iter(ready.map(|(_, address, endpoint)| pool_of(*address, endpoint)));
        let mut port = Self {
            spec,
            backends: BTreeMap::new(),
            default_target: match spec.target_port {
                Some(IntOrString::Int(target)) if target != 0 => target,
                _ => spec.port,
            },
        };
        for (target, address, endpoint) in endpoints {
            port.default_target = target;
            if renderer.cluster.is_before_version_8 && !renderer.is_inside(address) {
                problems.insert(format!(
                    "backends outside the domain need Fabric's cluster version 8: {address}"
                ));
            } else if is_ready(endpoint) || is_draining(endpoint) && !ready_pools.contains(&pool_of(address, endpoint))
            {
                port.backends.insert(address, target);
            }
        }
        port
    }

    pub(super) fn has_same_backends(&self, other: &Self) -> bool {
        self.backends.keys().eq(other.backends.keys())
    }
}

/// Divides the backends that `ports` share, the most common target ports first. There is at least one group.
pub(super) fn groups(ports: &[Port<'_>]) -> Vec<Group> {
    let mut by_targets = BTreeMap::<Vec<i32>, Vec<IpAddr>>::new();
    for address in ports[0].backends.keys() {
        let targets = ports.iter().map(|port| port.backends[address]).collect();
        by_targets.entry(targets).or_default().push(*address);
    }
    if by_targets.is_empty() {
        by_targets.insert(ports.iter().map(|port| port.default_target).collect(), Vec::new());
    }
    let mut by_targets = Vec::from_iter(by_targets);
    by_targets.sort_by_key(|(_, addresses)| Reverse(addresses.len()));
    let groups = by_targets.into_iter().flat_map(|(target_ports, addresses)| {
        split(addresses).into_iter().map(move |addresses| Group {
            target_ports: target_ports.clone(),
            addresses,
        })
    });
    groups.collect()
}

/// Divides by hash, so that most changes rewrite only one object.
fn split(addresses: Vec<IpAddr>) -> Vec<Vec<IpAddr>> {
    let bytes: usize = addresses.iter().map(|address| address.to_string().len() + 2).sum();
    let count = bytes.div_ceil(GROUP_BYTES).max(1);
    let mut parts = vec![Vec::new(); count];
    for address in addresses {
        parts[BuildHasherDefault::<DefaultHasher>::new().hash_one(address) as usize % count].push(address);
    }
    parts
}

/// The field of `backends` that stands for these addresses, and its value.
pub(super) fn field(addresses: &BTreeSet<IpAddr>) -> (&'static str, Value) {
    match addresses.is_empty() {
        true => ("selector", json!(Selector::default().having(NO_BACKEND_LABEL))),
        false => ("addresses", json!(addresses)),
    }
}

/// A kind of hint counts only if all ready endpoints have it.
pub(super) fn topology_keys(slices: &[&EndpointSlice]) -> Vec<&'static str> {
    let ready = slices
        .iter()
        .flat_map(|slice| &slice.endpoints)
        .filter(|endpoint| is_ready(endpoint));
    let hints: Option<Vec<_>> = ready.map(|endpoint| endpoint.hints.as_ref()).collect();
    let Some(hints) = hints.filter(|hints| !hints.is_empty()) else {
        return Vec::new();
    };
    let by_node = hints.iter().all(|hint| hint.for_nodes.is_some()).then_some(NODE_LABEL);
    let by_zone = hints.iter().all(|hint| hint.for_zones.is_some()).then_some(ZONE_LABEL);
    by_node.into_iter().chain(by_zone).collect()
}

/// The terminating backends that still serve, as many as a load balancer takes.
pub(super) fn terminating(slices: &[&EndpointSlice]) -> BTreeSet<IpAddr> {
    let endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    let draining = endpoints.filter(|endpoint| !is_ready(endpoint) && is_draining(endpoint));
    draining
        .filter_map(|endpoint| endpoint.addresses.first()?.parse().ok())
        .take(TERMINATING_MAX)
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
