//! The policy and chain steps of a trace.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Path, Stage, Tracer, Tuple, Workload};
use crate::compile::policies;
use crate::forwarding::chain::StepAction;
use crate::forwarding::{Action, Direction, Group, Rule};
use crate::model::stage::owner::NO_GROUPS;
use crate::model::stage::policy::{End, MatchFields, deciding_rule};
use crate::object::Kind;
use crate::object::chain::ChainDirection;
use crate::object::kinds::chain::STEPS_MAX;
use crate::object::kinds::domain::DefaultPolicy;
use crate::types::name::{EndpointName, PolicyName};
use crate::view::View;

/// One evaluation of the rules.
#[derive(Debug, Clone)]
pub struct Check {
    direction: Direction,
    tuple: Tuple,
    dns_names: Vec<String>,
    /// The endpoint whose rules apply, and its peer unless that is outside.
    pub ends: [Option<EndpointName>; 2],
}

/// The result of a [`Check`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub direction: Direction,
    pub allows: bool,
    /// The rule's action is `reject`. Earlier releases do not expect it in an RPC.
    #[serde(skip)]
    pub rejects: bool,
    /// The deciding policy and rule index; `None` if the default policy decides.
    pub rule: Option<(PolicyName, u16)>,
}

impl Check {
    /// Whether all checks pass in another view of the domain. Returns `None` if that view lacks one of their endpoints.
    #[must_use]
    pub fn pass_in(checks: &[Self], view: &View) -> Option<bool> {
        let (policies, rules) = policies::compile(view, &view.policies);
        let groups = |end: &Option<EndpointName>| match end {
            Some(name) => Some(policies.selectors.groups(&view.endpoints.get(name)?.spec.labels)),
            None => Some(BTreeSet::new()),
        };
        checks.iter().try_fold(true, |all, it| {
            Some(
                all & it
                    .decide(&rules, policies.default, [&groups(&it.ends[0])?, &groups(&it.ends[1])?])
                    .allows,
            )
        })
    }

    fn decide(&self, rules: &[Rule], default: DefaultPolicy, groups: [&BTreeSet<Group>; 2]) -> Decision {
        let (
            Tuple {
                protocol,
                source,
                destination,
            },
            direction,
        ) = (self.tuple, self.direction);
        let addresses = if direction == Direction::Egress {
            [source, destination]
        } else {
            [destination, source]
        };
        let ends = [0, 1].map(|end| End {
            address: addresses[end].ip(),
            groups: groups[end],
            evaluated: true,
        });
        let mut fields = MatchFields::for_destination(protocol, destination);
        fields.dns_names = &self.dns_names;
        let rule = deciding_rule(rules, direction, ends.into(), fields, &mut Vec::new());
        Decision::new(direction, rule, default)
    }
}

impl Decision {
    pub(crate) fn new(direction: Direction, rule: Option<&Rule>, default: DefaultPolicy) -> Self {
        Self {
            direction,
            allows: rule.map_or(default == DefaultPolicy::Allow, |it| it.action == Action::Allow),
            rejects: rule.is_some_and(|it| it.action == Action::Reject),
            rule: rule.map(|it| (it.policy.clone(), it.number)),
        }
    }

    pub(super) fn message(&self) -> String {
        let direction = if self.direction == Direction::Egress {
            "egress"
        } else {
            "ingress"
        };
        let verdict = match (self.allows, self.rejects) {
            (true, _) => "allows",
            (false, true) => "rejects",
            (false, false) => "denies",
        };
        match &self.rule {
            Some((_, index)) => format!("rule {direction}[{index}] {verdict} it"),
            None => format!("no {direction} rule matches, and the default policy {verdict} it"),
        }
    }
}

impl Tracer {
    /// Applies an endpoint's rules and chains.
    pub(super) fn filter(&self, path: &mut Path, direction: Direction, local: Workload<'_>, far: Option<Workload<'_>>) {
        let (ends, name) = ([Some(local), far], &local.station.endpoint);
        let check = Check {
            direction,
            tuple: path.tuple,
            dns_names: self
                .dns_names
                .get(&(name.clone(), path.tuple.destination.ip()))
                .cloned()
                .unwrap_or_default(),
            ends: ends.map(|it| Some(it?.station.endpoint.clone())),
        };
        let groups = ends.map(|it| it.map_or(&NO_GROUPS, |it| &it.station.groups));
        let decision = check.decide(&self.domain.rules, self.domain.default_policy, groups);
        path.decide(&self.view.domain, decision.clone());
        let (verb, opposite) = match direction {
            Direction::Egress => ("open", ChainDirection::Ingress),
            Direction::Ingress => ("accept", ChainDirection::Egress),
        };
        if !decision.allows {
            path.deny("policy", None, format!("{name} may not {verb} this connection"));
        }
        path.checks.push(check);
        self.chains(path, name, opposite);
    }

    fn chains(&self, path: &mut Path, endpoint: &EndpointName, opposite: ChainDirection) {
        let labels = &self.view.endpoints[endpoint].spec.labels;
        let chains = self.view.chains_of(labels, opposite);
        if chains.clone().map(|(_, it)| it.steps.len()).sum::<usize>() > STEPS_MAX {
            return path.deny(
                "function_failed",
                None,
                format!("the chains of {endpoint} have more than {STEPS_MAX} steps"),
            );
        }
        for (name, _) in chains {
            for step in &self.domain.chains[name] {
                let runs = match &step.action {
                    StepAction::Function(_) => true,
                    StepAction::Appliance { instances, .. } => !instances.is_empty(),
                    StepAction::Unavailable => false,
                };
                let (chain, what) = (
                    Some((Kind::Chain, name)),
                    if runs { "inspects it" } else { "is unavailable" },
                );
                path.step(Stage::Chain, chain, format!("{} {what}", step.name));
                if !runs && !step.fails_open {
                    path.deny("function_failed", chain, "the step fails closed".into());
                }
            }
        }
    }
}
