//! Renders a proposal as a Domain and its SecurityPolicies.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Proposal;
use super::policy::{Group, Policy, add_rule, selector};
use super::summary::{ICMP, Peer, transport};
use crate::admission::BODY_MAX;
use crate::object::policy::{Action, Rules};
use crate::view::{PolicyVersion, View};

pub(super) fn render(view: &View, policies: &[Policy<'_>], groups: &[Group<'_>], keys: &[&str]) -> Proposal {
    let mut domain = json!({"kind": "Domain", "name": view.domain, "spec": view.spec});
    domain["spec"]["defaultPolicy"] = json!("deny");
    if let Some(fields) = domain["spec"].as_object_mut() {
        fields.retain(|key, value| {
            !matches!(
                (key.as_str(), value.as_str()),
                ("description", Some("")) | ("encapsulation", Some("vxlan"))
            )
        });
    }
    let (mut manifests, mut names) = (vec![domain], BTreeSet::new());
    for policy in policies {
        for (part, spec) in specs(policy, groups).into_iter().enumerate() {
            manifests.push(
                json!({"kind": "SecurityPolicy", "domain": view.domain, "name": policy.name(part), "spec": spec}),
            );
            names.insert(policy.name(part));
        }
    }
    let decides = |version: &PolicyVersion| matches!(version, PolicyVersion::Says(spec) if spec.rules.all().any(|rule| rule.action != Action::Audit));
    let others = view
        .policies
        .iter()
        .filter(|(name, versions)| !names.contains(name.as_str()) && versions.iter().any(decides));
    let warnings = [
        silent_endpoints(view, policies, keys),
        examples(others.map(|(name, _)| name.as_str()))
            .map(|others| format!("these policies stay in effect until you delete them: {others}")),
        view.spec
            .owner
            .as_ref()
            .map(|owner| format!("{owner} manages the domain, and may undo the default deny")),
    ];
    Proposal {
        manifests,
        warnings: warnings.into_iter().flatten().collect(),
    }
}

/// One spec, or several if the rules exceed the size of an object.
fn specs(policy: &Policy<'_>, groups: &[Group<'_>]) -> Vec<Value> {
    /// Covers the keys around a rule, and keeps the number of rules within their limit.
    const RULE_OVERHEAD: usize = BODY_MAX / Rules::MAX;
    let empty = json!({"appliesTo": selector(policy.subject)});
    let (mut full, mut spec, mut size) = (Vec::new(), empty.clone(), 0);
    let room = BODY_MAX.saturating_sub(empty.to_string().len());
    for (direction, rule) in &policy.rules {
        let peer = match &rule.peer {
            Peer::Group(group) => json!({"selector": selector(&groups[group.index()])}),
            Peer::DnsNames(names) => json!({"dnsNames": names}),
            Peer::Cidrs { cidrs, except } if except.is_empty() => json!({"cidrs": cidrs}),
            Peer::Cidrs { cidrs, except } => json!({"cidrs": cidrs, "except": except}),
        };
        let ports = rule.ports.iter().map(|(low, high)| {
            if low == high {
                json!(low)
            } else {
                json!(format!("{low}-{high}"))
            }
        });
        let rule = match transport(rule.protocol) {
            Some(name) => json!({"action": "allow", "protocol": name, "ports": Value::from_iter(ports)}),
            None if rule.protocol == ICMP => {
                json!({"action": "allow", "protocol": "icmp", "icmpType": rule.ports[0].0})
            }
            None => json!({"action": "allow", "protocol": rule.protocol}),
        };
        let rule_size = format!("{peer}{rule}").len() + RULE_OVERHEAD;
        if size + rule_size > room {
            full.push(std::mem::replace(&mut spec, empty.clone()));
            size = 0;
        }
        size += rule_size;
        add_rule(&mut spec, *direction, peer, rule);
    }
    full.push(spec);
    full
}

fn silent_endpoints(view: &View, policies: &[Policy<'_>], keys: &[&str]) -> Option<String> {
    let subjects = BTreeSet::from_iter(policies.iter().map(|policy| policy.subject));
    let silent = view.endpoints.iter().filter(|(_, endpoint)| {
        !subjects.contains(&Group::from_iter(
            keys.iter().map(|key| (*key, endpoint.spec.labels.get(key))),
        ))
    });
    examples(silent.map(|(name, _)| name.as_str()))
        .map(|names| format!("these endpoints have no recorded traffic, and get no rule: {names}"))
}

fn examples<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = Vec::from_iter(names.by_ref().take(5)).join(", ");
    match names.count() {
        0 => (!first.is_empty()).then_some(first),
        more => Some(format!("{first} and {more} more")),
    }
}
