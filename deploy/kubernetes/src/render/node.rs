//! Renders a Node's host port, and the policy that lets the node and its own pods reach each other.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::json;

use super::selector::Selector;
use super::{Priority, Rendered};
use crate::cluster::Cluster;
use crate::domain::{ENDPOINT, Id, POLICY};
use crate::names::{self, NODE_LABEL, ZONE_LABEL};

pub(super) fn render(cluster: &Cluster, name: &str) -> Option<Rendered> {
    let (node, id, mut rendered) = (cluster.nodes.get(name)?, host_port(name), Rendered::default());
    let (description, label) = (format!("Node {}", names::label_value(name)), names::label_value(name));
    let mut endpoint = json!({
        "description": description,
        "network": cluster.domain.network,
        "labels": {NODE_LABEL: label},
        "allowedAddresses": node.addresses,
        "binding": {"node": node.host, "host": true},
    });
    if !cluster.is_before_version_8 {
        endpoint["binding"]["transparent"] = true.into();
        if !cluster.forward_from.is_empty() {
            endpoint["binding"]["forwardFrom"] = json!(cluster.forward_from);
        }
    }
    if let Some(zone) = &node.zone {
        endpoint["labels"][ZONE_LABEL] = json!(zone);
    }
    rendered.add(id.clone(), endpoint);

    // Forwarded clients have the node's own address, so only that of the host port is admitted. In a family in which the
    // node has no address, they have the host port's.
    let own = addresses(cluster, name).iter().copied();
    let all = Vec::from_iter(
        node.addresses
            .union(&node.external)
            .copied()
            .chain(own.clone())
            .map(IpNet::from),
    );
    let own = own.filter(|own| node.addresses.iter().any(|it| it.is_ipv4() == own.is_ipv4()));
    let own = Vec::from_iter(own.map(IpNet::from));
    // Through a node port, an isolated pod could reach other pods.
    let (first, last) = cluster.node_port_range.clone().unwrap_or(30000..=32767).into_inner();
    let below = (first > 1).then(|| format!("1-{}", first - 1));
    let host_ports = Vec::from_iter(
        below
            .into_iter()
            .chain(last.checked_add(1).map(|next| format!("{next}-65535"))),
    );
    let mut policy = json!({
        "description": format!("{description} and its own pods"),
        "priority": Priority::OwnNode as u16,
        "appliesTo": Selector::default().with(NODE_LABEL, &label),
        "ingress": [{"action": "allow", "from": {"cidrs": own}}],
        "egress": [
            {"action": "allow", "to": {"cidrs": all}, "protocol": "tcp", "ports": host_ports},
            {"action": "allow", "to": {"cidrs": all}, "protocol": "udp", "ports": host_ports},
            {"action": "allow", "to": {"cidrs": all}, "protocol": "icmp"},
        ],
    });
    // An empty list would allow every port.
    if let Some(rules) = policy["egress"].as_array_mut() {
        rules.retain(|rule| rule["ports"] != json!([]));
    }
    rendered.add(Id::new(POLICY, &id.name), policy);

    let detached = cluster.domain.get(&id).filter(|it| it.status.attachment.is_none());
    let conditions = detached.into_iter().flat_map(|it| &it.status.conditions);
    let failures = conditions.filter(|it| matches!(&*it.reason, "UnknownNode" | "PortWaiting"));
    rendered
        .problems
        .extend(failures.map(|it| format!("the node has no host port: {}", it.message)));
    Some(rendered)
}

/// The addresses from which a node's processes connect to pods.
pub(super) fn addresses<'a>(cluster: &'a Cluster, name: &str) -> &'a [IpAddr] {
    cluster
        .domain
        .get(&host_port(name))
        .map_or(&[], |it| &it.status.addresses)
}

/// No namespace has a dot, so the hash differs from that of every NetworkPolicy.
pub(crate) fn host_port(name: &str) -> Id {
    Id::new(ENDPOINT, names::object_name(".node", name).trim_start_matches('-'))
}
