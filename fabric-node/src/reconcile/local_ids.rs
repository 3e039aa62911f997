//! Resolves the IDs in the datapath's samples and events.

use std::collections::BTreeMap;

use datapath::Observed;
use overlay::forwarding::{Action, Change, Direction};
use overlay::model::trace::Decision;
use overlay::name::{DomainName, PolicyName};

use super::compile::Update;
use crate::api::types::observe::DecidingStep;
use crate::locks::Shared;

/// A drop sample may refer to a rule set that has been replaced.
const SETS_KEPT: usize = 32;
/// Fewer sets are kept if they have more rules than this together.
const RULES_KEPT: usize = 65_536;
const DIRECTIONS: [Direction; 2] = [Direction::Egress, Direction::Ingress];

pub(crate) type LocalIdsByDomain = Shared<BTreeMap<DomainName, LocalIds>>;

#[derive(Debug)]
struct NamedRule {
    policy: PolicyName,
    number: u16,
    action: Action,
}

#[derive(Debug, Default)]
pub(crate) struct LocalIds {
    pub(crate) domain: u32,
    sets: [BTreeMap<u32, Vec<NamedRule>>; 2],
    /// The steps of all chains, by ID.
    steps: BTreeMap<u32, DecidingStep>,
}

impl LocalIds {
    /// Records the domain's local ID and rule sets after an update was applied.
    pub(super) fn update(all: &LocalIdsByDomain, domain: &DomainName, ids: Option<(u32, [u32; 2])>, update: &Update) {
        let mut all = all.write();
        let Some(((id, sets), forwarding)) = ids.zip(update.forwarding()) else {
            return drop(all.remove(domain));
        };
        all.retain(|name, it| (it.domain == id) == (name == domain));
        let own = all.entry(domain.clone()).or_default();
        own.domain = id;
        let steps = forwarding.chains.iter().flat_map(|(chain, steps)| {
            steps.iter().enumerate().map(move |(index, step)| {
                (
                    step.id,
                    DecidingStep {
                        chain: chain.to_string(),
                        index,
                        name: step.name.clone(),
                        blocked_name: None,
                    },
                )
            })
        });
        own.steps = steps.collect();
        for ((known, set), direction) in own.sets.iter_mut().zip(sets).zip(DIRECTIONS) {
            if matches!(
                update,
                Update::Change(Change {
                    previous_rules: None,
                    ..
                })
            ) && known.contains_key(&set)
            {
                continue;
            }
            while known.len() > SETS_KEPT || known.len() > 1 && known.values().map(Vec::len).sum::<usize>() > RULES_KEPT
            {
                known.pop_first();
            }
            let rules = forwarding.rules.iter().filter(|it| it.direction == direction);
            known.insert(
                set,
                rules
                    .map(|it| NamedRule {
                        policy: it.policy.clone(),
                        number: it.number,
                        action: it.action,
                    })
                    .collect(),
            );
        }
    }

    /// The step that dropped a sample's packets, unless it has been removed since.
    pub(crate) fn step(&self, seen: &Observed) -> Option<DecidingStep> {
        let dropped = seen.step.as_ref()?;
        Some(DecidingStep {
            blocked_name: dropped.blocked_name.clone(),
            ..self.steps.get(&dropped.id)?.clone()
        })
    }

    /// The policy verdicts in a sample. Omits those whose rule set is not known any more.
    pub(crate) fn decisions(&self, seen: &Observed) -> impl Iterator<Item = Decision> {
        (0..2).filter_map(|side| {
            let rule = match seen.rules[side]? {
                (set, Some(index)) => Some(self.sets[side].get(&set)?.get(index as usize)?),
                (_, None) => None,
            };
            // Evaluation stops at a denial.
            let allows = seen.outcome.reason().is_none() || side == 0 && seen.rules[1].is_some();
            Some(Decision {
                direction: DIRECTIONS[side],
                allows,
                rejects: rule.is_some_and(|it| it.action == Action::Reject),
                rule: rule.map(|it| (it.policy.clone(), it.number)),
            })
        })
    }
}
