//! Resolves audit rule counters to policy names.

use std::collections::BTreeMap;
use std::sync::Arc;

use datapath_common::{Count, Domain, MemberKey};
use overlay::forwarding::{Action, Direction, Forwarding};
use overlay::name::{DomainName, PolicyName};

/// The counters of one audit rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditCount {
    /// The domain.
    pub domain: DomainName,
    /// The policy.
    pub policy: PolicyName,
    /// Whether it is an ingress or an egress rule.
    pub direction: Direction,
    /// The rule's index in the policy's list for that direction, from 0.
    pub number: u16,
    /// Matching packets that opened a connection or caused its re-evaluation, since the rules of this direction last
    /// changed.
    pub packets: u64,
    /// The total size of those packets.
    pub bytes: u64,
}

/// The local ID and the installed audit rules of each domain.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuditRules(BTreeMap<DomainName, (u32, Arc<[AuditRule]>)>);

#[derive(Debug)]
struct AuditRule {
    direction: Direction,
    /// Its index in the rule set.
    index: u32,
    policy: PolicyName,
    /// Its index in the policy.
    number: u16,
}

impl AuditRules {
    /// Records a domain's audit rules after they have been applied.
    pub(crate) fn set(&mut self, wanted: &Forwarding, id: u32) {
        self.0.remove(&wanted.domain);
        let mut rules = Vec::new();
        for direction in [Direction::Egress, Direction::Ingress] {
            let list = wanted.rules.iter().filter(|rule| rule.direction == direction);
            let audits = (0..).zip(list).filter(|(_, rule)| rule.action == Action::Audit);
            rules.extend(audits.map(|(index, rule)| AuditRule {
                direction,
                index,
                policy: rule.policy.clone(),
                number: rule.number,
            }));
        }
        if !rules.is_empty() {
            self.0.insert(wanted.domain.clone(), (id, rules.into()));
        }
    }

    /// Returns the counters of all audit rules, summed over the concurrent versions of each policy.
    pub(crate) fn named(
        &self,
        counts: &BTreeMap<MemberKey, Count>,
        installed: impl Fn(u32) -> Option<Domain>,
    ) -> Vec<AuditCount> {
        let mut lines: BTreeMap<_, Count> = BTreeMap::new();
        for (domain, (id, rules)) in &self.0 {
            let Some(sets) = installed(*id) else { continue };
            for AuditRule {
                direction,
                index,
                policy,
                number,
            } in rules.iter()
            {
                let set = match direction {
                    Direction::Egress => sets.egress,
                    Direction::Ingress => sets.ingress,
                };
                let none = Count { packets: 0, bytes: 0 };
                let count = counts.get(&MemberKey { set, index: *index }).unwrap_or(&none);
                let line = lines.entry((domain, policy, *direction, *number)).or_insert(none);
                line.packets = line.packets.saturating_add(count.packets);
                line.bytes = line.bytes.saturating_add(count.bytes);
            }
        }
        let line =
            |((domain, policy, direction, number), count): ((&DomainName, &PolicyName, _, _), Count)| AuditCount {
                domain: domain.clone(),
                policy: policy.clone(),
                direction,
                number,
                packets: count.packets,
                bytes: count.bytes,
            };
        lines.into_iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use overlay::forwarding::{Peer, Protocol, Rule};

    use super::*;
    use crate::lower::sim::forwarding;

    fn rule(policy: &str, number: u16, version: u16, direction: Direction, action: Action) -> Rule {
        Rule {
            policy: policy.parse().expect("a label"),
            number,
            version,
            versions: 2,
            direction,
            subject: None,
            peer: Peer::Any,
            protocol: Protocol::Any,
            action,
        }
    }

    #[test]
    fn counters_are_resolved_by_rule_set_and_index() {
        let mut wanted = forwarding("red");
        wanted.rules = vec![
            rule("web", 0, 0, Direction::Ingress, Action::Allow),
            rule("web", 0, 0, Direction::Egress, Action::Audit),
            rule("web", 1, 0, Direction::Ingress, Action::Audit),
            rule("web", 1, 1, Direction::Ingress, Action::Audit),
        ];
        let mut audited = AuditRules::default();
        audited.set(&wanted, 7);
        let domain = Domain {
            flags: 0,
            slot: 0,
            egress: 3,
            egress_rules: 1,
            ingress: 4,
            ingress_rules: 3,
            chain_flow: 0,
            chain_packet: 0,
            connections: 0,
        };
        let installed = |id| (id == 7).then_some(domain);
        let count = |packets| Count {
            packets,
            bytes: packets * 100,
        };
        let key = |set, index| MemberKey { set, index };
        let counts = [
            (key(4, 1), count(5)),
            (key(4, 2), count(2)),
            (key(4, 0), count(9)),
            (key(9, 0), count(1)),
        ]
        .into();
        let line = |direction, number, packets| AuditCount {
            domain: "red".parse().expect("a label"),
            policy: "web".parse().expect("a label"),
            direction,
            number,
            packets,
            bytes: packets * 100,
        };
        assert_eq!(
            audited.named(&counts, installed),
            [line(Direction::Ingress, 1, 7), line(Direction::Egress, 0, 0)]
        );
        wanted.rules.clear();
        audited.set(&wanted, 7);
        assert_eq!(audited.named(&counts, installed), []);
    }
}
