//! Evaluates a domain's policies against recorded connections.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Connection, History, Id, Interner};
use crate::compile::policies;
use crate::forwarding::{Action, Direction, Group, Peer, Rule};
use crate::model::stage::owner::NO_GROUPS;
use crate::model::stage::policy::{End, MatchFields, deciding_rule};
use crate::model::trace::Decision;
use crate::object::domain::DefaultPolicy;
use crate::types::name::PolicyName;
use crate::view::{PolicyVersion, View};

/// A rule as users number it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RuleId {
    pub policy: PolicyName,
    pub direction: Direction,
    pub index: u16,
}

/// The policies of one view, prepared for the records of one history.
#[derive(Debug)]
pub struct Replay<'a> {
    view: &'a View,
    history: &'a History,
    default: DefaultPolicy,
    rules: Vec<Rule>,
    /// The positions in `rules`, by the group of the subject and of the peer.
    index: BTreeMap<(Direction, Option<Group>, Option<Group>), Vec<usize>>,
    /// Each workload's entry in `groups`.
    memberships: Vec<Id>,
    groups: Vec<BTreeSet<Group>>,
}

impl<'a> Replay<'a> {
    #[must_use]
    pub fn new(view: &'a View, history: &'a History) -> Self {
        let (policies, rules) = policies::compile(view, &view.policies);
        let (mut groups, mut index) = (Interner::default(), BTreeMap::<_, Vec<_>>::new());
        for (position, rule) in rules.iter().enumerate() {
            let peer = if let Peer::Group(group) = rule.peer {
                Some(group)
            } else {
                None
            };
            index
                .entry((rule.direction, rule.subject, peer))
                .or_default()
                .push(position);
        }
        let labels = history.workloads.iter().map(|workload| workload.labels_in(view));
        Self {
            memberships: labels
                .map(|labels| groups.id(policies.selectors.groups(labels)))
                .collect(),
            groups: groups.into_table(),
            default: policies.default,
            view,
            history,
            rules,
            index,
        }
    }

    /// The decisions of the client's and the server's rules.
    pub fn decisions(&self, connection: Connection) -> impl Iterator<Item = Decision> {
        let mut fields = MatchFields::for_service(connection.protocol, connection.port);
        if let Some(name) = connection.dns_name {
            fields.dns_names = std::slice::from_ref(&self.history.dns_names[name.index()]);
        }
        connection.checks().map(move |(direction, local, far)| {
            // Rules read only the far end's address.
            let [local, far] = [Some(local), far.workload].map(|workload| End {
                address: far.address,
                groups: workload.map_or(&NO_GROUPS, |id| &self.groups[self.memberships[id.index()].index()]),
                evaluated: true,
            });
            let candidates = self.candidates(direction, local.groups, far.groups);
            Decision::new(
                direction,
                deciding_rule(candidates, direction, (local, far), fields, &mut Vec::new()),
                self.default,
            )
        })
    }

    #[must_use]
    pub fn allows(&self, connection: Connection) -> bool {
        self.resolves(connection) && self.decisions(connection).all(|decision| decision.allows)
    }

    /// Whether the client could still look up the server's name, if its network has `forward: allowed`.
    #[must_use]
    pub fn resolves(&self, connection: Connection) -> bool {
        let is_named_by_rule = || {
            let (client, name) = (
                connection.client.workload?.index(),
                &self.history.dns_names[connection.dns_name?.index()],
            );
            let endpoint = self
                .view
                .endpoints
                .get(self.history.workloads[client].endpoint.as_ref()?)?;
            self.view
                .networks
                .get(&endpoint.spec.network)?
                .spec
                .dns
                .as_ref()
                .filter(|dns| !dns.forward.is_all())?;
            let mut rules = self.candidates(
                Direction::Egress,
                &self.groups[self.memberships[client].index()],
                &NO_GROUPS,
            );
            Some(rules.any(|rule| matches!(&rule.peer, Peer::DnsNames(names) if names.matches(name))))
        };
        is_named_by_rule().unwrap_or(true)
    }

    /// The allow rules that decide no record. The history has no denied connections, so it says nothing of other rules.
    #[must_use]
    pub fn unused_rules(&self) -> BTreeSet<RuleId> {
        let mut unused = BTreeSet::new();
        for (policy, versions) in &self.view.policies {
            // Concurrent versions decide together.
            let [PolicyVersion::Says(spec)] = &versions[..] else {
                continue;
            };
            for (direction, rules) in [
                (Direction::Ingress, spec.rules.ingress()),
                (Direction::Egress, spec.rules.egress()),
            ] {
                let allowing = (0..).zip(rules).filter(|(_, rule)| rule.action == Action::Allow);
                unused.extend(allowing.map(|(index, _)| RuleId {
                    policy: policy.clone(),
                    direction,
                    index,
                }));
            }
        }
        for Decision { direction, rule, .. } in self
            .history
            .records
            .iter()
            .flat_map(|record| self.decisions(record.connection))
        {
            if let Some((policy, index)) = rule {
                unused.remove(&RuleId {
                    policy,
                    direction,
                    index,
                });
            }
        }
        unused
    }

    /// The rules whose selectors match both ends, in evaluation order.
    fn candidates(
        &self,
        direction: Direction,
        subjects: &BTreeSet<Group>,
        peers: &BTreeSet<Group>,
    ) -> impl Iterator<Item = &Rule> {
        let [subjects, peers] = [subjects, peers].map(|groups| groups.iter().copied().map(Some).chain([None]));
        let lists = subjects.flat_map(|subject| {
            peers
                .clone()
                .filter_map(move |peer| self.index.get(&(direction, subject, peer)))
        });
        let mut positions = Vec::from_iter(lists.flatten());
        positions.sort_unstable();
        positions.into_iter().map(|position| &self.rules[*position])
    }
}
