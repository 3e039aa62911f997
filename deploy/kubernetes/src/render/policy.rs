//! Renders a NetworkPolicy: one SecurityPolicy that isolates its pods, and others that allow its rules.
//!
//! Namespace selectors become lists of namespaces. A named port becomes one rule for each number that pods give it,
//! restricted to those pods by a label. Both occur only in allow rules, so an outdated rendering opens nothing for a new
//! namespace or pod.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;
use kube::core::SelectorExt as _;
use serde_json::{Value, json};

use super::selector::{Selector, VALUES_MAX};
use super::{Object, Priority, Rendered, node};
use crate::cluster::{Cluster, Name};
use crate::domain::{Id, POLICY};
use crate::names::{self, NAMESPACE_LABEL};
use crate::pod::Labels;

/// Fabric's limits for one policy and one rule.
const RULES_MAX: usize = 256;
const RULE_BYTES_MAX: usize = 10 * 1024;
const PORTS_MAX: usize = 16;
const CIDRS_MAX: usize = 64;
/// The objects of one NetworkPolicy must fit an atomic batch.
const PARTS_MAX: usize = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

#[derive(Debug, Clone)]
enum Peer {
    Any,
    Pods(Selector),
    Prefixes { cidrs: Vec<IpNet>, except: Vec<IpNet> },
}

/// The label of a named port, and its number.
type NamedPort = (String, String);

/// The protocol and ports of a Fabric rule.
#[derive(Debug)]
struct Traffic {
    rule: Value,
    /// Restricts the rule to the destinations that have this named port.
    named: Option<NamedPort>,
}

/// One of a NetworkPolicy's rules.
struct Rule<'a> {
    direction: Direction,
    peers: &'a [NetworkPolicyPeer],
    ports: &'a [NetworkPolicyPort],
}

impl Rule<'_> {
    /// Only a pod gives a named port its number.
    fn has_unresolvable_port(&self) -> bool {
        self.direction == Direction::Egress
            && self.peers.iter().any(|it| it.ip_block.is_some())
            && self.ports.iter().any(|it| port_label(it).is_some())
    }
}

impl Direction {
    /// The fields of a policy's rules, and of a rule's peer.
    fn fields(self) -> (&'static str, &'static str) {
        match self {
            Self::Ingress => ("ingress", "from"),
            Self::Egress => ("egress", "to"),
        }
    }
}

pub(super) fn render(cluster: &Cluster, name: &Name) -> Option<Rendered> {
    let (policy, mut rendered) = (cluster.policies.get(name)?, Rendered::default());
    if rules(policy).any(|it| it.has_unresolvable_port()) {
        let problem = "an egress rule with an ipBlock needs port numbers: its named ports allow nothing";
        rendered.problems.insert(problem.into());
    }
    let by_subject = allow_rules(cluster, &name.namespace, policy);
    let parts = by_subject
        .iter()
        .flat_map(|(named, rules)| split(rules).map(move |it| (named, it)));
    for (position, (named, rules)) in parts.enumerate() {
        let subject = named
            .iter()
            .fold(subject(policy), |it, (key, number)| it.with(key, number));
        let suffix = if position == 0 {
            String::new()
        } else {
            format!("-{}", position + 1)
        };
        rendered
            .objects
            .push(object(policy, &suffix, Priority::Allow, &subject, rules));
    }
    if rendered.objects.len() > PARTS_MAX {
        rendered.objects.clear();
        rendered
            .problems
            .insert("the policy is too large, so it only isolates its pods; divide it".into());
    }
    rendered.objects.push(isolation(policy));
    Some(rendered)
}

/// Ingress rules for a named port apply only to the pods that have it, so they are grouped by that.
fn allow_rules(
    cluster: &Cluster,
    namespace: &str,
    policy: &NetworkPolicy,
) -> BTreeMap<Option<NamedPort>, Vec<(Direction, Value)>> {
    let mut by_subject = BTreeMap::<_, Vec<_>>::new();
    for rule in rules(policy) {
        let (peers, traffic) = (peers(cluster, namespace, &rule), traffic(cluster, rule.ports));
        for (peer, traffic) in peers.iter().flat_map(|peer| traffic.iter().map(move |it| (peer, it))) {
            let (subject, peer) = match (rule.direction, &traffic.named, peer.clone()) {
                (Direction::Ingress, named, peer) | (_, named @ None, peer) => (named.clone(), peer),
                (_, Some((key, number)), Peer::Any) => (None, Peer::Pods(Selector::default().with(key, number))),
                (_, Some((key, number)), Peer::Pods(pods)) => (None, Peer::Pods(pods.with(key, number))),
                (_, Some(_), Peer::Prefixes { .. }) => continue,
            };
            let allowed = (rule.direction, allow(rule.direction, peer, traffic));
            by_subject.entry(subject).or_default().push(allowed);
        }
    }
    by_subject
}

/// Divides rules among as few policies as possible.
fn split(rules: &[(Direction, Value)]) -> impl Iterator<Item = &[(Direction, Value)]> {
    let size = |rule: &(Direction, Value)| rule.1.to_string().len();
    let (mut count, mut bytes) = (1, rules.first().map_or(0, size));
    rules.chunk_by(move |_, next| {
        let fits = count < RULES_MAX && bytes + size(next) <= RULE_BYTES_MAX;
        (count, bytes) = if fits {
            (count + 1, bytes + size(next))
        } else {
            (1, size(next))
        };
        fits
    })
}

/// The policy that denies the selected pods' other traffic. Its description changes with the NetworkPolicy's spec.
pub(crate) fn isolation(policy: &NetworkPolicy) -> Object {
    let rules = Vec::from_iter(directions(policy).map(|it| (it, json!({"action": "deny"}))));
    object(policy, "-isolate", Priority::Isolate, &subject(policy), &rules)
}

/// Like [`isolation`], for all pods of the namespace.
pub(crate) fn namespace_isolation(policy: &NetworkPolicy) -> Object {
    let mut object = isolation(policy);
    object.spec["appliesTo"] =
        json!(Selector::default().with(NAMESPACE_LABEL, &policy.namespace().unwrap_or_default()));
    object
}

/// Whether a policy applies to a pod of its namespace that has these labels.
pub(crate) fn selects(policy: &NetworkPolicy, labels: &Labels) -> bool {
    pod_selector(policy).is_none_or(|it| matches(it, labels))
}

/// The keys of the endpoint labels that the policies depend on.
pub(crate) fn used_keys<'a>(policies: impl IntoIterator<Item = &'a NetworkPolicy>) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for policy in policies {
        keys.extend(subject(policy).into_keys());
        for Rule { peers, ports, .. } in rules(policy) {
            keys.extend(
                peers
                    .iter()
                    .flat_map(|it| Selector::new(it.pod_selector.as_ref()).into_keys()),
            );
            keys.extend(ports.iter().filter_map(port_label));
        }
    }
    keys
}

fn object(
    policy: &NetworkPolicy,
    suffix: &str,
    priority: Priority,
    subject: &Selector,
    rules: &[(Direction, Value)],
) -> Object {
    let (namespace, name) = (policy.namespace().unwrap_or_default(), policy.name_any());
    let revision = names::hash(&json!(policy.spec).to_string());
    let mut spec = json!({
        "description": format!("{} (revision {revision})", names::description("NetworkPolicy", &namespace, &name)),
        "priority": priority as u16,
        "appliesTo": subject,
    });
    for direction in [Direction::Ingress, Direction::Egress] {
        let rules = rules.iter().filter(|it| it.0 == direction);
        spec[direction.fields().0] = rules.map(|it| it.1.clone()).collect();
    }
    let id = Id::new(POLICY, names::object_name(&namespace, &name) + suffix);
    Object {
        id,
        version: None,
        spec,
    }
}

fn pod_selector(policy: &NetworkPolicy) -> Option<&LabelSelector> {
    policy.spec.as_ref()?.pod_selector.as_ref()
}

fn subject(policy: &NetworkPolicy) -> Selector {
    Selector::new(pod_selector(policy)).with(NAMESPACE_LABEL, &policy.namespace().unwrap_or_default())
}

/// The API server always fills in `policyTypes`.
fn directions(policy: &NetworkPolicy) -> impl Iterator<Item = Direction> {
    let types = policy.spec.iter().flat_map(|it| it.policy_types.iter().flatten());
    types.map(|it| {
        if it == "Egress" {
            Direction::Egress
        } else {
            Direction::Ingress
        }
    })
}

/// The rules of the directions that the policy isolates.
fn rules(policy: &NetworkPolicy) -> impl Iterator<Item = Rule<'_>> {
    let ingress = policy.spec.iter().flat_map(|it| it.ingress.iter().flatten());
    let egress = policy.spec.iter().flat_map(|it| it.egress.iter().flatten());
    let ingress = ingress.map(|it| (Direction::Ingress, &it.from, &it.ports));
    let all = ingress.chain(egress.map(|it| (Direction::Egress, &it.to, &it.ports)));
    let isolated = all.filter(|(direction, ..)| directions(policy).any(|it| it == *direction));
    isolated.map(|(direction, peers, ports)| Rule {
        direction,
        peers: peers.as_deref().unwrap_or_default(),
        ports: ports.as_deref().unwrap_or_default(),
    })
}

fn allow(direction: Direction, peer: Peer, traffic: &Traffic) -> Value {
    let (mut rule, field) = (traffic.rule.clone(), direction.fields().1);
    rule["action"] = json!("allow");
    match peer {
        Peer::Any => {}
        Peer::Pods(selector) => rule[field] = json!({"selector": selector}),
        Peer::Prefixes { cidrs, except } if except.is_empty() => rule[field] = json!({"cidrs": cidrs}),
        Peer::Prefixes { cidrs, except } => rule[field] = json!({"cidrs": cidrs, "except": except}),
    }
    rule
}

fn peers(cluster: &Cluster, namespace: &str, rule: &Rule<'_>) -> Vec<Peer> {
    if rule.peers.is_empty() {
        return vec![Peer::Any];
    }
    let mut peers = Vec::new();
    for peer in rule.peers {
        let pods = Selector::new(peer.pod_selector.as_ref());
        match (&peer.ip_block, &peer.namespace_selector) {
            (Some(block), _) => peers.extend(prefixes(cluster, block, rule.direction)),
            (None, None) => peers.push(Peer::Pods(pods.with(NAMESPACE_LABEL, namespace))),
            (None, Some(all)) if *all == LabelSelector::default() => {
                peers.push(Peer::Pods(pods.having(NAMESPACE_LABEL)))
            }
            (None, Some(some)) => {
                let selected = cluster.namespaces.iter().filter(|(_, labels)| matches(some, labels));
                let selected = Vec::from_iter(selected.map(|(name, _)| name.clone()));
                peers.extend(
                    selected
                        .chunks(VALUES_MAX)
                        .map(|it| Peer::Pods(pods.clone().among(NAMESPACE_LABEL, it))),
                );
            }
        }
    }
    peers
}

/// A block that admits a node's address also admits its host port, from which the node connects to pods.
fn prefixes(cluster: &Cluster, block: &IPBlock, direction: Direction) -> Vec<Peer> {
    let parse = |text: &String| text.parse::<IpNet>().ok().map(|it| it.trunc());
    let except: Option<Vec<IpNet>> = block.except.iter().flatten().map(parse).collect();
    let Some((cidr, except)) = parse(&block.cidr).zip(except) else {
        return Vec::new();
    };
    let contains = |address| cidr.contains(address) && !except.iter().any(|it| it.contains(address));
    let nodes = cluster
        .nodes
        .iter()
        .filter(|(_, it)| direction == Direction::Ingress && it.addresses.iter().any(contains));
    let host_ports = nodes.flat_map(|(name, _)| node::addresses(cluster, name));
    let host_ports = host_ports.filter(|it| it.is_ipv4() == cidr.addr().is_ipv4() && !contains(it));
    let host_ports = Vec::from_iter(host_ports.copied().map(IpNet::from));
    let host_ports = host_ports.chunks(CIDRS_MAX).map(|it| (it.to_vec(), Vec::new()));
    let all = divide(cidr, &except).into_iter().chain(host_ports);
    all.map(|(cidrs, except)| Peer::Prefixes { cidrs, except }).collect()
}

/// Halves a prefix until the exceptions of each part fit one rule.
fn divide(cidr: IpNet, except: &[IpNet]) -> Vec<(Vec<IpNet>, Vec<IpNet>)> {
    if except.iter().any(|it| it.contains(&cidr)) {
        return Vec::new();
    }
    let inside = Vec::from_iter(except.iter().copied().filter(|it| cidr.contains(it)));
    match cidr.subnets(cidr.prefix_len() + 1) {
        Ok(halves) if inside.len() > CIDRS_MAX => halves.flat_map(|half| divide(half, &inside)).collect(),
        _ => vec![(vec![cidr], inside)],
    }
}

fn traffic(cluster: &Cluster, ports: &[NetworkPolicyPort]) -> Vec<Traffic> {
    let numbered = |rule| Traffic { rule, named: None };
    let mut all = Vec::from_iter(ports.is_empty().then(|| numbered(json!({}))));
    let mut ranges = BTreeMap::<String, Vec<String>>::new();
    for port in ports {
        let protocol = names::protocol(port.protocol.as_deref());
        if let Some(label) = port_label(port) {
            let numbers = cluster.named_ports.get(&label).into_iter().flat_map(BTreeMap::keys);
            all.extend(numbers.map(|number| Traffic {
                rule: json!({"protocol": protocol, "ports": [number]}),
                named: Some((label.clone(), number.clone())),
            }));
        } else if let Some(IntOrString::Int(first)) = port.port {
            let range = port
                .end_port
                .map_or_else(|| first.to_string(), |last| format!("{first}-{last}"));
            ranges.entry(protocol).or_default().push(range);
        } else {
            all.push(numbered(json!({"protocol": protocol})));
        }
    }
    for (protocol, ranges) in ranges {
        all.extend(
            ranges
                .chunks(PORTS_MAX)
                .map(|it| numbered(json!({"protocol": protocol, "ports": it}))),
        );
    }
    all
}

fn port_label(port: &NetworkPolicyPort) -> Option<String> {
    let Some(IntOrString::String(name)) = &port.port else {
        return None;
    };
    Some(names::port_label(&names::protocol(port.protocol.as_deref()), name))
}

fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    kube::core::Selector::try_from(selector.clone()).is_ok_and(|it| it.matches(labels))
}
