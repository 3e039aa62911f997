//! Renders a pod's `hostPort`s as load balancers that intercept its node's addresses.
//!
//! The chained plugin `portmap` translates on the node, where a client's egress rules have seen only the node, and the
//! pod's ingress rules would see only the node. A load balancer translates before both.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::{Value, json};

use super::service::{ADDRESSES_MAX, PORTS_MAX};
use super::{Rendered, backends};
use crate::cluster::Cluster;
use crate::domain::{Id, LOAD_BALANCER};
use crate::names;
use crate::pod::Pod;

/// The cluster version that has `intercept`.
pub(crate) const SINCE: u16 = 8;

pub(super) fn render(cluster: &Cluster, key: &str) -> Option<Rendered> {
    let pod = cluster.pods.get(key).filter(|_| !cluster.is_before_version_8)?;
    let (node, mut rendered) = (cluster.nodes.get(&pod.node)?, Rendered::default());
    let endpoints = cluster.domain.endpoints_of(key);
    let own = BTreeSet::from_iter(endpoints.flat_map(|it| it.status.addresses.iter().copied()));
    for (host_ip, ports) in ports_by_address(pod) {
        let addresses = Vec::from_iter(node.addresses.union(&node.external).filter(|it| match host_ip {
            Some(only) if only.is_unspecified() => only.is_ipv4() == it.is_ipv4(),
            Some(only) => only == **it,
            None => true,
        }));
        for (addresses, ports) in addresses
            .chunks(ADDRESSES_MAX)
            .flat_map(|addresses| ports.chunks(PORTS_MAX).map(move |ports| (addresses, ports)))
        {
            let has_family = |backend: &IpAddr| addresses.iter().any(|it| it.is_ipv4() == backend.is_ipv4());
            let (field, backends) = backends::field(&own.iter().copied().filter(has_family).collect());
            let spec = json!({
                "description": key,
                "network": cluster.domain.network,
                "intercept": addresses,
                "ports": ports,
                "backends": {field: backends},
            });
            rendered.add(id(pod, rendered.objects.len()), spec);
        }
    }
    Some(rendered)
}

/// The first load balancer of a pod that is sure to get one, because it has a port on all of its node's addresses or on
/// `node_address`.
pub(crate) fn first(pod: &Pod, node_address: Option<IpAddr>) -> Option<Id> {
    let mut host_ips = ports_by_address(pod).into_keys();
    let is_reachable = host_ips.any(|host_ip| match (host_ip, node_address) {
        (Some(only), Some(node)) if only.is_unspecified() => only.is_ipv4() == node.is_ipv4(),
        (only, node) => only.is_none() || only == node,
    });
    is_reachable.then(|| id(pod, 0))
}

/// The ports of the load balancers, by `hostIP`.
fn ports_by_address(pod: &Pod) -> BTreeMap<Option<IpAddr>, Vec<Value>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for port in pod
        .host_ports
        .iter()
        .filter(|it| it.protocol.as_deref() != Some("SCTP"))
    {
        let protocol = names::protocol(port.protocol.as_deref());
        let spec = json!({"protocol": protocol, "port": port.host_port, "targetPort": port.container_port});
        all.entry(port.host_ip.as_ref().and_then(|it| it.parse().ok()))
            .or_default()
            .push(spec);
    }
    all
}

fn id(pod: &Pod, position: usize) -> Id {
    let [namespace, name] = [&pod.reference.namespace, &pod.reference.name].map(|it| it.as_deref().unwrap_or_default());
    Id::new(
        LOAD_BALANCER,
        format!("{}-host{position}", names::object_name(namespace, name)),
    )
}
