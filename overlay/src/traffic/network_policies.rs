//! Renders a proposal as Kubernetes NetworkPolicies.

use serde_json::{Value, json};

use super::policy::{Group, Policy, add_rule, selector};
use super::summary::{Peer, transport};
use super::{History, Proposal};
use crate::object::kinds::labels::POD_NAMESPACE;

pub(super) fn render(policies: &[Policy<'_>], groups: &[Group<'_>], history: &History) -> Proposal {
    let is_incomplete = history
        .records
        .iter()
        .any(|record| transport(record.connection.protocol).is_none());
    let warning = "NetworkPolicies have only TCP, UDP and SCTP ports, so other protocols, such as ICMP, are left out";
    Proposal {
        manifests: policies.iter().map(|policy| manifest(policy, groups)).collect(),
        warnings: is_incomplete.then(|| warning.into()).into_iter().collect(),
    }
}

fn manifest(policy: &Policy<'_>, groups: &[Group<'_>]) -> Value {
    let namespace = policy.subject[POD_NAMESPACE];
    let mut spec = json!({"podSelector": pod_selector(policy.subject), "policyTypes": ["Ingress", "Egress"]});
    for (direction, rule) in &policy.rules {
        let protocol = transport(rule.protocol).map(str::to_uppercase);
        let ports = rule.ports.iter().map(|(low, high)| match low == high {
            true => json!({"protocol": protocol, "port": low}),
            false => json!({"protocol": protocol, "port": low, "endPort": high}),
        });
        if let Some(peers) = peers(&rule.peer, groups, namespace) {
            add_rule(&mut spec, *direction, peers, json!({"ports": Value::from_iter(ports)}));
        }
    }
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": policy.name(0), "namespace": namespace},
        "spec": spec,
    })
}

fn peers(peer: &Peer, groups: &[Group<'_>], namespace: Option<&str>) -> Option<Value> {
    match peer {
        Peer::Group(group) => {
            let group = &groups[group.index()];
            let mut peer = json!({"podSelector": pod_selector(group)});
            if group[POD_NAMESPACE] != namespace {
                peer["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"] = json!(group[POD_NAMESPACE]);
            }
            Some(json!([peer]))
        }
        Peer::Cidrs { cidrs, except } => Some(Value::from_iter(cidrs.iter().map(|cidr| {
            match Vec::from_iter(except.iter().filter(|part| cidr.contains(*part))) {
                except if except.is_empty() => json!({"ipBlock": {"cidr": cidr}}),
                except => json!({"ipBlock": {"cidr": cidr, "except": except}}),
            }
        }))),
        // This format's needs have no names.
        Peer::DnsNames(_) => None,
    }
}

fn pod_selector(group: &Group<'_>) -> Value {
    selector(group.iter().filter(|(key, _)| **key != POD_NAMESPACE))
}
