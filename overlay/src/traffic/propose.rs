//! Writes the policies that allow a history: one for each combination of values of the chosen labels.

use std::collections::BTreeSet;

use serde_json::Value;

use super::history::{History, Id, Interner};
use super::policy::{Group, Policy};
use super::summary::{ICMP, Need, Summarizer, transport};
use super::{network_policies, security_policies, yaml};
use crate::forwarding::Direction;
use crate::object::kinds::labels::POD_NAMESPACE;
use crate::view::View;

/// The kind of manifests to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format<'a> {
    /// SecurityPolicies, and the Domain with default deny.
    Fabric,
    /// NetworkPolicies for the pods of one namespace, or of all.
    Kubernetes { namespace: Option<&'a str> },
}

/// The result of [`propose`].
#[derive(Debug, Default)]
pub struct Proposal {
    pub manifests: Vec<Value>,
    /// What the reader should check before applying them.
    pub warnings: Vec<String>,
}

/// Why there is no proposal.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    #[error("no connection of {0} was recorded in that period, so a proposal would deny everything")]
    NoTraffic(&'static str),
    #[error(
        "no endpoint in the history has the label {key:?}; their labels are [{known}]. Labels that you add now apply to past traffic too"
    )]
    UnknownLabel { key: String, known: String },
}

impl Proposal {
    /// The manifests as YAML documents, with one line for each rule.
    #[must_use]
    pub fn yaml(&self) -> String {
        Vec::from_iter(self.manifests.iter().map(yaml::document)).join("---\n")
    }
}

/// Proposes policies that allow every record, and that would deny one without any of their rules.
pub fn propose(view: &View, history: &History, keys: &[&str], format: Format<'_>) -> Result<Proposal, ProposeError> {
    let labels = Vec::from_iter(history.workloads.iter().map(|workload| workload.labels_in(view)));
    let all_keys = keys
        .iter()
        .copied()
        .chain((format != Format::Fabric).then_some(POD_NAMESPACE));
    let memberships = labels
        .iter()
        .map(|labels| Group::from_iter(all_keys.clone().map(|key| (key, labels.get(key)))));
    let mut groups = Interner::default();
    // Sorted IDs make the order of policies and rules independent of the order of the records.
    for group in BTreeSet::from_iter(memberships.clone()) {
        groups.id(group);
    }
    let memberships = Vec::from_iter(memberships.map(|group| groups.id(group)));
    let grouping = Grouping {
        history,
        format,
        memberships,
        groups: groups.into_table(),
    };
    let policies = grouping.policies(view);
    if policies.is_empty() {
        return Err(ProposeError::NoTraffic(if format == Format::Fabric {
            "an endpoint"
        } else {
            "a Kubernetes pod"
        }));
    }
    if let Some(key) = keys
        .iter()
        .find(|key| labels.iter().all(|labels| labels.get(key).is_none()))
    {
        let known = BTreeSet::from_iter(labels.iter().flat_map(|labels| labels.iter()).map(|(key, _)| key));
        return Err(ProposeError::UnknownLabel {
            key: (*key).into(),
            known: Vec::from_iter(known.into_iter().take(20)).join(", "),
        });
    }
    let mut proposal = match format {
        Format::Fabric => security_policies::render(view, &policies, &grouping.groups, keys),
        Format::Kubernetes { .. } => network_policies::render(&policies, &grouping.groups, history),
    };
    proposal.warnings.extend(policies.iter().flat_map(Policy::warnings));
    Ok(proposal)
}

struct Grouping<'a> {
    history: &'a History,
    format: Format<'a>,
    /// Each workload's entry in `groups`.
    memberships: Vec<Id>,
    groups: Vec<Group<'a>>,
}

impl Grouping<'_> {
    fn policies(&self, view: &View) -> Vec<Policy<'_>> {
        let subnets = view.networks.values().flat_map(|network| network.spec.subnets.iter());
        let summarizer = Summarizer {
            dns_names: &self.history.dns_names,
            subnets: subnets.map(|subnet| subnet.net()).collect(),
        };
        // Positions take a fraction of the memory of needs, which are then built for one group at a time.
        let mut positions = vec![Vec::new(); self.groups.len()];
        for (position, record) in (0_u32..).zip(&self.history.records) {
            for (direction, local, _) in record.connection.checks() {
                positions[self.memberships[local.index()].index()].push((direction, position));
            }
        }
        let subjects = self
            .groups
            .iter()
            .zip(positions)
            .filter(|(subject, _)| match self.format {
                Format::Fabric => true,
                Format::Kubernetes { namespace } => {
                    subject[POD_NAMESPACE].is_some_and(|own| namespace.is_none_or(|wanted| wanted == own))
                }
            });
        let policies = subjects.map(|(subject, positions)| {
            let rules = [Direction::Ingress, Direction::Egress]
                .into_iter()
                .flat_map(|direction| {
                    let own = positions.iter().filter(|(other, _)| *other == direction);
                    let needs = own.filter_map(|(_, position)| self.need(direction, *position as usize));
                    summarizer
                        .rules(needs.collect())
                        .into_iter()
                        .map(move |rule| (direction, rule))
                });
            Policy {
                subject,
                rules: rules.collect(),
            }
        });
        policies.filter(|policy| !policy.rules.is_empty()).collect()
    }

    /// Returns `None` if the format cannot express the protocol.
    fn need(&self, direction: Direction, position: usize) -> Option<Need> {
        let (connection, is_native) = (self.history.records[position].connection, self.format == Format::Fabric);
        let far = if direction == Direction::Egress {
            connection.server
        } else {
            connection.client
        };
        let (protocol, port) = match connection.protocol {
            protocol if transport(protocol).is_some() => (protocol, connection.port),
            _ if !is_native => return None,
            ICMP | 58 => (ICMP, connection.port >> 8),
            protocol => (protocol, 0),
        };
        let group = far.workload.map(|workload| self.memberships[workload.index()]);
        let is_selectable = far.workload.zip(group).is_some_and(|(workload, group)| {
            let (labels, is_endpoint) = (
                &self.groups[group.index()],
                self.history.workloads[workload.index()].endpoint.is_some(),
            );
            match is_native {
                true => is_endpoint || labels.values().any(Option::is_some),
                false => labels[POD_NAMESPACE].is_some(),
            }
        });
        Some(Need {
            protocol,
            port,
            group,
            by_selector: far.owns_address && is_selectable,
            dns_name: connection
                .dns_name
                .filter(|_| is_native && direction == Direction::Egress),
            address: far.address,
        })
    }
}
