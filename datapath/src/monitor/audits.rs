//! Resolves audit rule counters to policy names.

use std::collections::BTreeMap;

use datapath_common::{Count, MemberKey};
use overlay::forwarding::{Action, Direction, Forwarding};
use overlay::name::{DomainName, PolicyName};

use crate::table::ids::{LocalIds, Name};
use crate::table::registry::Tables;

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

/// The installed audit rules of each domain: direction, index in the rule set, policy name and index in the policy.
#[derive(Debug, Default)]
pub(crate) struct AuditRules(BTreeMap<DomainName, Vec<(Direction, u32, PolicyName, u16)>>);

impl AuditRules {
    /// Records a domain's audit rules after they have been applied.
    pub(crate) fn set(&mut self, wanted: &Forwarding) {
        self.0.remove(&wanted.domain);
        let mut rules = Vec::new();
        for direction in [Direction::Egress, Direction::Ingress] {
            let list = wanted.rules.iter().filter(|rule| rule.direction == direction);
            let audits = (0..).zip(list).filter(|(_, rule)| rule.action == Action::Audit);
            rules.extend(audits.map(|(index, rule)| (direction, index, rule.policy.clone(), rule.number)));
        }
        if !rules.is_empty() {
            self.0.insert(wanted.domain.clone(), rules);
        }
    }

    /// Returns the counters of all audit rules, summed over the concurrent versions of each policy.
    pub(crate) fn named(
        &self,
        counts: &BTreeMap<MemberKey, Count>,
        numbers: &LocalIds,
        installed: &Tables,
    ) -> Vec<AuditCount> {
        let mut lines: BTreeMap<_, Count> = BTreeMap::new();
        for (domain, rules) in &self.0 {
            let name = Name {
                domain: domain.clone(),
                endpoint: None,
            };
            let Some(sets) = numbers.id(&name).and_then(|number| installed.domains.get(&number)) else {
                continue;
            };
            for (direction, index, policy, number) in rules {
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
    use datapath_common::Domain;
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
        audited.set(&wanted);
        let name = |domain: &str| Name {
            domain: domain.parse().expect("a label"),
            endpoint: None,
        };
        let numbers = LocalIds::from_iter([(7, name("red")), (8, name("blue"))]);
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
        let installed = Tables {
            domains: [(7, domain)].into(),
            ..Tables::default()
        };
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
            audited.named(&counts, &numbers, &installed),
            [line(Direction::Ingress, 1, 7), line(Direction::Egress, 0, 0)]
        );
        wanted.rules.clear();
        audited.set(&wanted);
        assert_eq!(audited.named(&counts, &numbers, &installed), []);
    }
}
