//! Sorts one direction's rules into the lists that `ebpf/src/conntrack/rules.rs` searches.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use datapath_common::{
    ACTION_ALLOW, ANY, GROUPS_END, GroupList, GroupsKey, ICMP_OF_FAMILY, IndexedRule, PREFIX4, PREFIX6, PrefixPeer,
    RULE_LAST, RULE_PORT_LISTS, RouteKey, Rule, RuleKey, SERVICE_ANY, SIDE_PEER, SIDE_SUBJECT, UNKNOWN_PORT,
    prefix_family, service,
};

use crate::table::registry::{Prefix, Tables};
use crate::table::tables::PREFIX_HEAD;

/// A pair's first rules stay in its main list, because reading so few is cheaper than more entries.
const MAIN_LIST_RULES: usize = 8;
/// Prefixes are numbered from here, above all groups.
const FIRST_PREFIX_PEER: u32 = 1 << 16;

/// The rules of one direction, with their use of groups.
#[derive(Debug)]
pub struct RuleIndex {
    rules: Vec<Rule>,
    /// The distinct values of `Rule::subject` and of `Rule::peer`.
    used: [BTreeSet<u16>; 2],
}

/// The entries of `RULES` and `RULE_PREFIXES` for some subjects.
#[derive(Debug, Default)]
pub(super) struct Entries {
    pub(super) rules: BTreeMap<RuleKey, IndexedRule>,
    pub(super) prefixes: BTreeMap<Prefix<RouteKey>, PrefixPeer>,
}

impl RuleIndex {
    /// `rules` are in evaluation order.
    #[must_use]
    pub fn new(rules: Vec<Rule>) -> Self {
        let used = [
            rules.iter().map(|it| it.subject).collect(),
            rules.iter().map(|it| it.peer).collect(),
        ];
        Self { rules, used }
    }

    pub(super) fn len(&self) -> usize {
        self.rules.len()
    }

    /// The entries of `GROUPS` for one side of an identity that is in these groups.
    pub(super) fn group_list(&self, key: GroupsKey, groups: impl Iterator<Item = u16>) -> Vec<(GroupsKey, GroupList)> {
        let members = [ANY, PREFIX4, PREFIX6].into_iter().chain(groups);
        let mut members = Vec::from_iter(members.filter(|it| self.used[usize::from(key.side)].contains(it)));
        let length = GroupList::default().len();
        members.resize((members.len() + 1).next_multiple_of(length), GROUPS_END);
        let chunks = (0..).zip(members.as_chunks().0);
        chunks
            .map(|(chunk, list)| (GroupsKey { chunk, ..key }, *list))
            .collect()
    }

    /// The entries for the rules of these subjects.
    pub(super) fn entries(&self, set: u32, subjects: &BTreeSet<u16>) -> Entries {
        let (mut pairs, mut prefixes) = (HashMap::<_, Vec<_>>::new(), BTreeMap::new());
        for (index, rule) in (0..).zip(&self.rules).filter(|(_, it)| subjects.contains(&it.subject)) {
            let peer = match rule.peer {
                PREFIX4 | PREFIX6 => {
                    let key = prefix_key(set, rule);
                    let first = PrefixPeer {
                        peer: FIRST_PREFIX_PEER + index,
                        length: key.length,
                    };
                    prefixes.entry(key).or_insert(first).peer
                }
                group => group.into(),
            };
            let key = RuleKey {
                set,
                subject: rule.subject.into(),
                peer,
                service: SERVICE_ANY,
                position: 0,
            };
            pairs.entry(key).or_default().push(IndexedRule {
                rule: *rule,
                index,
                flags: 0,
            });
        }
        let rules = pairs.into_iter().flat_map(|(key, rules)| lists(key, rules)).collect();
        Entries { rules, prefixes }
    }

    /// All entries of the set. `groups` has each identity's groups.
    pub(crate) fn tables(&self, set: u32, groups: &BTreeMap<u64, Vec<u16>>) -> Tables {
        let lists = [SIDE_SUBJECT, SIDE_PEER].into_iter().flat_map(|side| {
            groups
                .iter()
                .chain([(&0, &Vec::new())])
                .flat_map(|(&identity, groups)| {
                    self.group_list(
                        GroupsKey {
                            set,
                            side,
                            chunk: 0,
                            identity,
                        },
                        groups.iter().copied(),
                    )
                })
                .collect::<Vec<_>>()
        });
        let Entries { rules, prefixes } = self.entries(set, &self.used[usize::from(SIDE_SUBJECT)]);
        Tables {
            groups: lists.collect(),
            rules: rules.into_iter().collect(),
            rule_prefixes: prefixes.into_iter().collect(),
            ..Tables::default()
        }
    }
}

fn prefix_key(set: u32, rule: &Rule) -> Prefix<RouteKey> {
    Prefix {
        data: RouteKey {
            router: set.to_be_bytes(),
            family: prefix_family(rule.subject.into(), rule.peer == PREFIX4),
            address: rule.address,
        },
        length: PREFIX_HEAD + rule.prefix_length,
    }
}

/// Splits the rules of one subject and peer into the main list and a list for each single port.
fn lists(pair: RuleKey, rules: Vec<IndexedRule>) -> Vec<(RuleKey, IndexedRule)> {
    let (mut lists, mut allowing) = (BTreeMap::<u32, Vec<IndexedRule>>::new(), HashSet::new());
    for (position, entry) in rules.into_iter().enumerate() {
        let rule = entry.rule;
        if position < MAIN_LIST_RULES || rule.port_low != rule.port_high || rule.protocol == ICMP_OF_FAMILY {
            lists.entry(SERVICE_ANY).or_default().push(entry);
            continue;
        }
        lists
            .entry(service(rule.protocol.into(), rule.port_low.into()))
            .or_default()
            .push(entry);
        // A fragment without ports matches any allow rule of its protocol. Without a conflict, the first one decides.
        let version = (rule.versions > 1).then_some((rule.policy, rule.version));
        if rule.action == ACTION_ALLOW && allowing.insert((rule.protocol, version, rule.address)) {
            lists
                .entry(service(rule.protocol.into(), UNKNOWN_PORT))
                .or_default()
                .push(entry);
        }
    }
    let has_port_lists = lists.len() > 1;
    let entries = lists.into_iter().flat_map(|(service, list)| {
        let last = list.len() as u32 - 1;
        (0..).zip(list).map(move |(position, entry)| {
            let flags = super::flag(position == last, RULE_LAST)
                | super::flag(has_port_lists && service == SERVICE_ANY, RULE_PORT_LISTS);
            (
                RuleKey {
                    service,
                    position,
                    ..pair
                },
                IndexedRule { flags, ..entry },
            )
        })
    });
    entries.collect()
}
