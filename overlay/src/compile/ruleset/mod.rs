//! Compiles a domain's policies into numbered groups and flat rules.
//!
//! A policy that was changed on two nodes concurrently has several versions until it is applied again. It denies what
//! any version denies, and allows only what all allow.
//!
//! If the versions differ in priority, each is evaluated at its own, but can only deny there, because allowing needs
//! all versions to agree. All versions are evaluated together at the lowest priority. An undecodable version denies
//! everything, because its selectors are unknown.

mod selectors;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::selectors::Selectors;
use crate::forwarding::{Direction, GROUPS_MAX, Group, Peer, Protocol, RULES_MAX, Rule};
use crate::object::SecurityPolicySpec;
use crate::object::kinds::policy::{Action, Peer as PeerSpec, Rule as RuleSpec, Selector, Traffic};
use crate::types::name::PolicyName;
use crate::view::{AddressSets, PolicyVersion};

/// A domain's compiled rules and their selectors.
#[derive(Debug, Default)]
pub(crate) struct Ruleset {
    /// In the order of evaluation.
    pub(crate) rules: Vec<Rule>,
    pub(crate) selectors: Selectors,
}

/// The size of a domain's compiled rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Size {
    /// The number of distinct selectors.
    pub(crate) groups: usize,
    /// The number of rules in both directions.
    pub(crate) rules: usize,
}

impl Size {
    /// The datapath's limits.
    pub(crate) const MAX: Self = Self {
        groups: GROUPS_MAX,
        rules: RULES_MAX,
    };
    /// The limits of the unprotected policies. The rest is reserved, so that an admin can always add a protected one.
    pub(crate) const UNPROTECTED_MAX: Self = Self {
        groups: 30_000,
        rules: 120_000,
    };
    /// The limits of nodes that do not support cluster version 7.
    pub(crate) const MAX_BEFORE_7: Self = Self {
        groups: 256,
        rules: 1024,
    };

    /// Whether neither count exceeds that of `limit`.
    pub(crate) fn is_within(self, limit: Self) -> bool {
        self.groups <= limit.groups && self.rules <= limit.rules
    }

    /// Measures policies that have no concurrent versions.
    pub(crate) fn of<'a>(policies: impl IntoIterator<Item = &'a SecurityPolicySpec>) -> Self {
        let (mut selectors, mut rules) = (BTreeSet::new(), 0);
        for spec in policies {
            selectors.extend(selectors_of(spec));
            rules += count(spec);
        }
        let groups = selectors.len();
        Self { groups, rules }
    }
}

impl Ruleset {
    /// Compiles the policies. If they exceed the limits, returns their size as the error.
    pub(crate) fn of(
        policies: &BTreeMap<PolicyName, Vec<PolicyVersion>>,
        address_sets: &AddressSets,
    ) -> Result<Self, Size> {
        let runs = runs(policies);
        let specs = runs.iter().flat_map(|run| &run.parts).map(Part::spec);
        // An undecodable version becomes one deny rule in each direction.
        let rules = specs.clone().map(|it| it.map_or(2, count)).sum();
        let mut builder = Builder {
            set: Self::default(),
            numbers: BTreeMap::new(),
            address_sets,
        };
        if rules <= Size::MAX.rules {
            runs.iter().for_each(|run| builder.run(run));
        }
        if rules > Size::MAX.rules || builder.numbers.len() > Size::MAX.groups {
            return Err(Size {
                rules,
                ..Size::of(specs.flatten())
            });
        }
        Ok(builder.set)
    }
}

/// A policy's place in the order of evaluation; the highest comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    protected: bool,
    number: u16,
}

impl Priority {
    const HIGHEST: Self = Self {
        protected: true,
        number: u16::MAX,
    };

    fn of(spec: &SecurityPolicySpec) -> Self {
        Self {
            protected: spec.protected,
            number: spec.priority,
        }
    }
}

/// The rules of one policy that are evaluated at one priority.
struct Run<'a> {
    priority: Priority,
    policy: &'a PolicyName,
    /// How many versions the policy has.
    versions: u16,
    parts: Vec<Part<'a>>,
}

/// One policy version's contribution to a run.
struct Part<'a> {
    version: u16,
    contribution: Contribution<'a>,
}

enum Contribution<'a> {
    /// All rules.
    All(&'a SecurityPolicySpec),
    /// All but the audit rules, which count only at the priority where all versions are evaluated together.
    WithoutAudits(&'a SecurityPolicySpec),
    /// Deny everything.
    DenyAll,
}

impl<'a> Part<'a> {
    fn spec(&self) -> Option<&'a SecurityPolicySpec> {
        match self.contribution {
            Contribution::All(spec) | Contribution::WithoutAudits(spec) => Some(spec),
            Contribution::DenyAll => None,
        }
    }
}

/// The runs of all policies, in evaluation order.
fn runs(policies: &BTreeMap<PolicyName, Vec<PolicyVersion>>) -> Vec<Run<'_>> {
    let mut runs: Vec<Run<'_>> = policies
        .iter()
        .flat_map(|(policy, versions)| runs_of(policy, versions))
        .collect();
    runs.sort_by_key(|run| (Reverse(run.priority), run.policy));
    runs
}

fn runs_of<'a>(policy: &'a PolicyName, versions: &'a [PolicyVersion]) -> Vec<Run<'a>> {
    let priority = |version: &PolicyVersion| match version {
        PolicyVersion::Says(spec) => Some(Priority::of(spec)),
        PolicyVersion::Unreadable => Some(Priority::HIGHEST),
        PolicyVersion::Deleted => None,
    };
    let priorities: BTreeSet<Priority> = versions.iter().filter_map(priority).collect();
    let lowest = priorities.first().copied();
    let run = |at: Priority| {
        let all = Some(at) == lowest;
        let part = |(version, policy_version): (u16, &'a PolicyVersion)| {
            let what = match policy_version {
                PolicyVersion::Says(spec) if all => Contribution::All(spec),
                PolicyVersion::Says(spec) if Priority::of(spec) == at => Contribution::WithoutAudits(spec),
                PolicyVersion::Unreadable if at == Priority::HIGHEST => Contribution::DenyAll,
                PolicyVersion::Says(_) | PolicyVersion::Unreadable | PolicyVersion::Deleted => return None,
            };
            Some(Part {
                version,
                contribution: what,
            })
        };
        Run {
            priority: at,
            policy,
            versions: u16::try_from(versions.len()).unwrap_or(u16::MAX),
            parts: (0..u16::MAX).zip(versions).filter_map(part).collect(),
        }
    };
    priorities.into_iter().map(run).collect()
}

struct Builder<'a> {
    address_sets: &'a AddressSets,
    set: Ruleset,
    numbers: BTreeMap<&'a Selector, Group>,
}

impl<'a> Builder<'a> {
    fn run(&mut self, run: &Run<'a>) {
        for part in &run.parts {
            let (spec, audits) = match part.contribution {
                Contribution::All(spec) => (spec, true),
                Contribution::WithoutAudits(spec) => (spec, false),
                Contribution::DenyAll => {
                    self.set.rules.extend(denials(run, part.version));
                    continue;
                }
            };
            let subject = (!spec.applies_to.is_empty()).then(|| self.group(&spec.applies_to));
            let directions = [
                (Direction::Ingress, spec.rules.ingress()),
                (Direction::Egress, spec.rules.egress()),
            ];
            for (direction, written) in directions {
                let numbered = (0..)
                    .zip(written)
                    .filter(|(_, rule)| audits || rule.action != Action::Audit);
                for (number, rule) in numbered {
                    let mut resolved = Rule {
                        number,
                        subject,
                        direction,
                        action: rule.action,
                        ..denial(run, part.version, direction)
                    };
                    let protocols = protocols(&rule.traffic);
                    for peer in self.peers(rule) {
                        resolved.peer = peer;
                        self.set.rules.extend(protocols.iter().cloned().map(|protocol| Rule {
                            protocol,
                            ..resolved.clone()
                        }));
                    }
                }
            }
        }
    }

    fn peers(&mut self, rule: &'a RuleSpec) -> Vec<Peer> {
        match &rule.peer {
            None => vec![Peer::Any],
            Some(PeerSpec::Selector(selector)) => vec![Peer::Group(self.group(selector))],
            Some(PeerSpec::Cidrs(cidrs)) => cidrs.matched().into_iter().map(Peer::Prefix).collect(),
            Some(PeerSpec::DnsNames(names)) => vec![Peer::DnsNames(names.clone())],
            Some(PeerSpec::AddressSets(names)) => {
                // A set is missing after a concurrent deletion. The rule then fails closed.
                let denies = matches!(rule.action, Action::Deny | Action::Reject);
                let sets = names.iter().map(|name| self.address_sets.get(name).cloned());
                sets.filter_map(|set| set.map(Peer::AddressSet).or(denies.then_some(Peer::Any)))
                    .collect()
            }
        }
    }

    /// Returns the selector's group index, allocating one if needed.
    fn group(&mut self, selector: &'a Selector) -> Group {
        *self
            .numbers
            .entry(selector)
            .or_insert_with(|| self.set.selectors.add(selector))
    }
}

/// The deny-all rules that replace an undecodable version.
fn denials(run: &Run<'_>, version: u16) -> [Rule; 2] {
    [Direction::Ingress, Direction::Egress].map(|direction| denial(run, version, direction))
}

fn denial(run: &Run<'_>, version: u16, direction: Direction) -> Rule {
    Rule {
        policy: run.policy.clone(),
        number: 0,
        version,
        versions: run.versions,
        direction,
        subject: None,
        peer: Peer::Any,
        protocol: Protocol::Any,
        action: Action::Deny,
    }
}

fn protocols(traffic: &Traffic) -> Vec<Protocol> {
    match traffic {
        Traffic::Any => vec![Protocol::Any],
        Traffic::Tcp(ports) => ports.ranges().into_iter().map(Protocol::Tcp).collect(),
        Traffic::Udp(ports) => ports.ranges().into_iter().map(Protocol::Udp).collect(),
        Traffic::Sctp(ports) => ports.ranges().into_iter().map(Protocol::Sctp).collect(),
        Traffic::Icmp(None) => vec![Protocol::Icmp(None, None)],
        Traffic::Icmp(Some((kind, code))) => vec![Protocol::Icmp(Some(*kind), *code)],
        Traffic::Number(number) => vec![Protocol::Number(*number)],
    }
}

/// The selectors that become groups.
fn selectors_of(spec: &SecurityPolicySpec) -> impl Iterator<Item = &Selector> {
    let subject = Some(&spec.applies_to).filter(|selector| !selector.is_empty());
    let peers = spec.rules.all().filter_map(|rule| match &rule.peer {
        Some(PeerSpec::Selector(selector)) => Some(selector),
        _ => None,
    });
    subject.into_iter().chain(peers)
}

/// The number of compiled rules that a policy expands to.
fn count(spec: &SecurityPolicySpec) -> usize {
    let peers = |rule: &RuleSpec| match &rule.peer {
        Some(PeerSpec::Cidrs(cidrs)) => cidrs.matched().len(),
        Some(PeerSpec::AddressSets(names)) => names.len(),
        Some(PeerSpec::Selector(_) | PeerSpec::DnsNames(_)) | None => 1,
    };
    spec.rules
        .all()
        .map(|rule| peers(rule) * protocols(&rule.traffic).len())
        .sum()
}

#[cfg(test)]
mod tests;
