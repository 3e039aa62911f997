//! Queries over the three tables of a rule set: `GROUPS`, `RULES` and `RULE_PREFIXES`.

use std::collections::btree_map::Range;

use datapath_common::{
    FIRST_ADDRESS_SET, GROUPS_END, GroupList, GroupsKey, IndexedRule, PrefixPeer, RouteKey, RuleKey, SIDE_PEER,
    SIDE_SUBJECT, prefix_family,
};

use super::registry::{Prefix, Tables};
use super::tables::distinct_first_fields;

/// Sorts above every subject.
const SUBJECTS_END: u32 = 1 << 16;

impl Tables {
    /// The sets that have entries, some of them more than once.
    pub(crate) fn rule_sets(&self) -> impl Iterator<Item = u32> {
        distinct_first_fields(&self.groups, |key| key.set, |set| first_groups(set, SIDE_SUBJECT))
            .chain(distinct_first_fields(
                &self.rules,
                |key| key.set,
                |set| first_rule(set, 0),
            ))
            .chain(distinct_first_fields(
                &self.rule_prefixes,
                |key| u32::from_be_bytes(key.data.router),
                |set| first_prefix(set, 0),
            ))
    }

    pub(crate) fn copy_rule_set(&self, set: u32, to: &mut Self) {
        to.groups
            .extend(self.side(set, SIDE_SUBJECT).chain(self.side(set, SIDE_PEER)));
        to.rules
            .extend(self.rules.range(first_rule(set, 0)..first_rule(set, SUBJECTS_END)));
        to.rule_prefixes.extend(
            self.rule_prefixes
                .range(first_prefix(set, 0)..first_prefix(set, SUBJECTS_END)),
        );
    }

    /// The group lists of one side of a set.
    pub(crate) fn side(&self, set: u32, side: u16) -> Range<'_, GroupsKey, GroupList> {
        self.groups.range(first_groups(set, side)..first_groups(set, side + 1))
    }

    /// The chunks of one identity's group list.
    pub(crate) fn chunks(&self, set: u32, side: u16, identity: u64) -> impl Iterator<Item = (&GroupsKey, &GroupList)> {
        (0..).map_while(move |chunk| {
            self.groups.get_key_value(&GroupsKey {
                set,
                side,
                chunk,
                identity,
            })
        })
    }

    /// The subjects that match a local endpoint, some of them more than once.
    pub(crate) fn subjects(&self, set: u32) -> impl Iterator<Item = u16> {
        let members = self.side(set, SIDE_SUBJECT).flat_map(|(_, list)| *list);
        members.filter(|group| *group != GROUPS_END)
    }

    pub(crate) fn rules_of(&self, set: u32, subject: u16) -> Range<'_, RuleKey, IndexedRule> {
        let subject = u32::from(subject);
        self.rules.range(first_rule(set, subject)..first_rule(set, subject + 1))
    }

    /// The prefixes of the address sets that the rules use.
    pub(crate) fn address_sets_of(&self, set: u32) -> Range<'_, Prefix<RouteKey>, PrefixPeer> {
        self.rule_prefixes
            .range(first_prefix(set, FIRST_ADDRESS_SET)..first_prefix(set, SUBJECTS_END))
    }

    pub(crate) fn rule_prefixes_of(&self, set: u32, subject: u16) -> Range<'_, Prefix<RouteKey>, PrefixPeer> {
        let subject = u32::from(subject);
        self.rule_prefixes
            .range(first_prefix(set, subject)..first_prefix(set, subject + 1))
    }
}

fn first_groups(set: u32, side: u16) -> GroupsKey {
    GroupsKey {
        set,
        side,
        ..GroupsKey::ZERO
    }
}

fn first_rule(set: u32, subject: u32) -> RuleKey {
    RuleKey {
        set,
        subject,
        ..RuleKey::ZERO
    }
}

fn first_prefix(set: u32, subject: u32) -> Prefix<RouteKey> {
    Prefix {
        data: RouteKey {
            router: set.to_be_bytes(),
            family: prefix_family(subject, true),
            address: [0; 16],
        },
        length: 0,
    }
}
