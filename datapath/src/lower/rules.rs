//! Lowers a domain's policy rules to one ordered list per direction.

use std::collections::BTreeSet;

use datapath_common as map;
use overlay::forwarding::{Action, Direction, Group, Peer, Protocol, Rule};
use overlay::object::address_set::PrefixSet;
use overlay::object::policy::DnsNames;

use crate::table::registry::Prefix;
use crate::table::tables::{PREFIX_HEAD, address, trie_length};

/// Protocol numbers (IANA).
const TCP: u16 = 6;
const UDP: u16 = 17;
const SCTP: u16 = 132;

/// Every destination port.
const ALL_PORTS: (u16, u16) = (0, u16::MAX);
/// An empty port range.
const NO_PORTS: (u16, u16) = (1, 0);

/// Numbers the groups and address sets of one direction by first use, so that a change of the other direction does not
/// renumber them.
#[derive(Debug, Default)]
pub(super) struct GroupIds {
    /// Indexed by group.
    ids: Vec<Option<u16>>,
    next: u16,
    address_sets: Vec<PrefixSet>,
}

impl GroupIds {
    fn assign(&mut self, group: Group) -> u16 {
        let group = usize::from(group);
        self.ids.resize(self.ids.len().max(group + 1), None);
        *self.ids[group].get_or_insert_with(|| {
            self.next += 1;
            self.next - 1
        })
    }

    fn assign_address_set(&mut self, set: &PrefixSet) -> u32 {
        let index = self
            .address_sets
            .iter()
            .position(|known| known == set)
            .unwrap_or_else(|| {
                self.address_sets.push(set.clone());
                self.address_sets.len() - 1
            });
        map::FIRST_ADDRESS_SET + index as u32
    }

    /// The entries of `RULE_PREFIXES` for the address sets, once each however many rules use them.
    pub(super) fn address_set_entries(
        &self,
        rule_set: u32,
    ) -> impl Iterator<Item = (Prefix<map::RouteKey>, map::PrefixPeer)> {
        (map::FIRST_ADDRESS_SET..)
            .zip(&self.address_sets)
            .flat_map(move |(id, set)| {
                set.iter().map(|prefix| prefix.net()).map(move |prefix| {
                    let data = map::RouteKey {
                        router: rule_set.to_be_bytes(),
                        family: map::prefix_family(id, prefix.addr().is_ipv4()),
                        address: address(prefix.addr()),
                    };
                    let length = trie_length(prefix.addr(), prefix.prefix_len());
                    (Prefix { data, length }, map::PrefixPeer::ZERO)
                })
            })
    }

    /// The IDs of those groups that the direction uses, sorted.
    pub(super) fn of(&self, groups: &BTreeSet<Group>) -> impl Iterator<Item = u16> + use<> {
        let mut ids = Vec::from_iter(groups.iter().filter_map(|it| *self.ids.get(usize::from(*it))?));
        ids.sort_unstable();
        ids.into_iter()
    }
}

/// Lowers the rules of one direction.
///
/// Consecutive rules of one policy share a policy number, and the eBPF programs evaluate them together. A policy with a
/// conflict has several versions, and the programs count the versions that allow a packet. Each version's rules must
/// therefore be contiguous under one number, so a new number starts whenever the version decreases.
pub(super) fn list(rules: &[Rule], direction: Direction) -> (Vec<map::Rule>, GroupIds) {
    let (mut policy, mut ids) = (0, GroupIds::default());
    let mut before: Option<&Rule> = None;
    let mut lowered = Vec::new();
    for rule in rules.iter().filter(|rule| rule.direction == direction) {
        if before.is_some_and(|before| !before.is_in_same_run(rule)) {
            policy += 1;
        }
        before = Some(rule);
        lowered.push(lower_rule(rule, policy, &mut ids));
    }
    (lowered, ids)
}

fn lower_rule(rule: &Rule, policy: u32, ids: &mut GroupIds) -> map::Rule {
    let subject = rule.subject.map_or(map::ANY, |group| ids.assign(group));
    let (peer, prefix_length, address) = match &rule.peer {
        Peer::Any => (map::ANY, 0, [0; 16]),
        Peer::Group(group) => (ids.assign(*group), 0, [0; 16]),
        Peer::Prefix(prefix) => (
            if prefix.addr().is_ipv4() {
                map::PREFIX4
            } else {
                map::PREFIX6
            },
            trie_length(prefix.addr(), prefix.prefix_len()) - PREFIX_HEAD,
            address(prefix.network()),
        ),
        Peer::AddressSet(set) => (
            map::ANY,
            map::IN_ADDRESS_SET,
            id_as_address(&[ids.assign_address_set(set)]),
        ),
        Peer::DnsNames(names) => (map::ANY, map::BY_DNS_NAME, id_as_address(&grant_id(names))),
    };
    let (protocol, (port_low, port_high)) = protocol(&rule.protocol, rule.action);
    map::Rule {
        policy,
        version: rule.version,
        versions: rule.versions,
        subject,
        peer,
        protocol,
        action: action(rule.action),
        port_low,
        port_high,
        prefix_length,
        address,
    }
}

/// The ID under which `DNS_GRANTS` has the addresses of a list of names.
pub(crate) fn grant_id(names: &DnsNames) -> [u32; 2] {
    [names.id() as u32, (names.id() >> 32) as u32]
}

fn id_as_address(words: &[u32]) -> map::Address {
    let mut bytes = words.iter().flat_map(|word| word.to_ne_bytes());
    std::array::from_fn(|_| bytes.next().unwrap_or(0))
}

fn action(action: Action) -> u16 {
    match action {
        Action::Allow => map::ACTION_ALLOW,
        Action::Deny => map::ACTION_DENY,
        Action::Reject => map::ACTION_REJECT,
        Action::Audit => map::ACTION_AUDIT,
    }
}

fn protocol(protocol: &Protocol, action: Action) -> (u16, (u16, u16)) {
    let ports = |range: &std::ops::RangeInclusive<u16>| {
        if range.is_empty() {
            NO_PORTS
        } else {
            (*range.start(), *range.end())
        }
    };
    let kind = |kind: u8| u16::from(kind) << 8;
    match protocol {
        Protocol::Any => (map::ANY, ALL_PORTS),
        Protocol::Tcp(range) => (TCP, ports(range)),
        Protocol::Udp(range) => (UDP, ports(range)),
        Protocol::Sctp(range) => (SCTP, ports(range)),
        Protocol::Icmp(None, None) => (map::ICMP_OF_FAMILY, ALL_PORTS),
        Protocol::Icmp(Some(t), None) => (map::ICMP_OF_FAMILY, (kind(*t), kind(*t) | 0xff)),
        Protocol::Icmp(Some(t), Some(c)) => (
            map::ICMP_OF_FAMILY,
            (kind(*t) | u16::from(*c), kind(*t) | u16::from(*c)),
        ),
        // An ICMP code without a type cannot be encoded as a range. No valid policy has one, but fail closed anyway.
        Protocol::Icmp(None, Some(_)) if matches!(action, Action::Deny | Action::Reject) => {
            (map::ICMP_OF_FAMILY, ALL_PORTS)
        }
        Protocol::Icmp(None, Some(_)) => (map::ICMP_OF_FAMILY, NO_PORTS),
        Protocol::Number(number) => ((*number).into(), ALL_PORTS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(policy: &str, protocol: Protocol, action: Action) -> Rule {
        Rule {
            policy: policy.parse().expect("a label"),
            number: 0,
            version: 0,
            versions: 1,
            direction: Direction::Ingress,
            subject: None,
            peer: Peer::Any,
            protocol,
            action,
        }
    }

    fn lowered(rules: &[Rule]) -> Vec<map::Rule> {
        list(rules, Direction::Ingress).0
    }

    #[test]
    fn protocols_become_numbers_and_ranges() {
        let table = [
            (Protocol::Any, Action::Allow, (map::ANY, 0, 0xffff)),
            (Protocol::Tcp(80..=443), Action::Allow, (6, 80, 443)),
            (Protocol::Udp(53..=53), Action::Allow, (17, 53, 53)),
            (Protocol::Sctp(0..=0xffff), Action::Allow, (132, 0, 0xffff)),
            #[expect(clippy::reversed_empty_ranges, reason = "what is tested")]
            (Protocol::Tcp(9..=3), Action::Allow, (6, 1, 0)),
            (
                Protocol::Icmp(None, None),
                Action::Allow,
                (map::ICMP_OF_FAMILY, 0, 0xffff),
            ),
            (
                Protocol::Icmp(Some(8), None),
                Action::Allow,
                (map::ICMP_OF_FAMILY, 0x800, 0x8ff),
            ),
            (
                Protocol::Icmp(Some(3), Some(4)),
                Action::Deny,
                (map::ICMP_OF_FAMILY, 0x304, 0x304),
            ),
            (
                Protocol::Icmp(None, Some(4)),
                Action::Allow,
                (map::ICMP_OF_FAMILY, 1, 0),
            ),
            (
                Protocol::Icmp(None, Some(4)),
                Action::Audit,
                (map::ICMP_OF_FAMILY, 1, 0),
            ),
            (
                Protocol::Icmp(None, Some(4)),
                Action::Deny,
                (map::ICMP_OF_FAMILY, 0, 0xffff),
            ),
            (Protocol::Number(47), Action::Allow, (47, 0, 0xffff)),
        ];
        for (protocol, action, expected) in table {
            let rule = lowered(&[rule("p", protocol.clone(), action)])[0];
            assert_eq!((rule.protocol, rule.port_low, rule.port_high), expected, "{protocol:?}");
        }
    }

    #[test]
    fn rule_peers_become_groups_or_prefixes() {
        let v4 = "10.1.2.0/23".parse().expect("a prefix");
        let v6 = "2001:db8::1/32".parse().expect("a prefix");
        let table = [
            (Peer::Any, map::ANY, 0, [0; 16]),
            (Peer::Group(7), 1, 0, [0; 16]),
            (Peer::Prefix(v4), map::PREFIX4, 96 + 23, map::mapped([10, 1, 2, 0])),
            (
                Peer::Prefix(v6),
                map::PREFIX6,
                32,
                address("2001:db8::".parse().expect("an address")),
            ),
        ];
        for (peer, number, length, address) in table {
            let rule = Rule {
                peer: peer.clone(),
                subject: Some(1),
                ..rule("p", Protocol::Any, Action::Allow)
            };
            let rule = lowered(&[rule])[0];
            assert_eq!(
                (rule.subject, rule.peer, rule.prefix_length, rule.address),
                (0, number, length, address),
                "{peer:?}"
            );
        }
    }

    #[test]
    fn consecutive_rules_of_a_policy_share_a_number_per_direction() {
        let of = |policy: &str| rule(policy, Protocol::Any, Action::Deny);
        let out = Rule {
            direction: Direction::Egress,
            ..of("c")
        };
        let rules = [of("a"), of("a"), out, of("a"), of("b"), of("a")];
        let numbers: Vec<u32> = lowered(&rules).iter().map(|rule| rule.policy).collect();
        assert_eq!(numbers, [0, 0, 0, 1, 2]);
        assert_eq!(list(&rules, Direction::Egress).0.len(), 1);
    }

    #[test]
    fn interleaved_policy_versions_get_a_new_policy_number() {
        // Three concurrent versions of one policy. Version 1 has a rule of higher priority, and no other policy is in
        // between.
        let of = |version, action| Rule {
            version,
            versions: 3,
            ..rule("a", Protocol::Any, action)
        };
        let rules = [
            of(1, Action::Allow),
            of(0, Action::Allow),
            of(1, Action::Allow),
            of(2, Action::Deny),
        ];
        let numbers: Vec<u32> = lowered(&rules).iter().map(|rule| rule.policy).collect();
        assert_eq!(numbers, [0, 1, 1, 1]);
    }
}
