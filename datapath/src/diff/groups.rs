//! Updates the policy group bitmaps of existing FDB entries.
//!
//! Rules switch atomically, but bitmaps are written one at a time, so a packet could see a mix of old and new policy.
//! An update that changes tested bits is safe in two cases:
//!
//! * The rules stay the same, and only one entry changes.
//! * The rules switch, the old rules test no bit that an entry gains, and the new rules test no bit that it loses.
//!
//! Otherwise the domain denies all traffic during the update, which breaks the connections that are evaluated
//! meanwhile. `lower` chooses the bits so as to avoid that.

use std::collections::BTreeMap;

use datapath_common::{Domain, Groups, Station, StationKey};

use super::Change;
use crate::lower::{and, or, tested_bits, without};
use crate::table::registry::{Entry, Operation, Tables};

/// The strategy for updating the group bitmaps of a domain's FDB entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GroupUpdate {
    /// Each bitmap is replaced in one write.
    InPlace,
    /// Each entry has the union of its old and new bits while the rules switch.
    Union,
    /// The domain denies all traffic while the bitmaps are replaced.
    Closed,
}

/// Chooses the strategy for each domain.
pub(super) fn strategies(change: &Change<'_>) -> BTreeMap<u32, GroupUpdate> {
    let numbers = change.installed.domains.keys().chain(change.wanted.domains.keys());
    numbers.map(|number| (*number, strategy(change, *number))).collect()
}

/// Whether the group bitmap update already writes an FDB entry's final value, so that it need not be written again.
pub(super) fn is_already_written(change: &Change<'_>, key: &StationKey, new: &Station) -> bool {
    let old = change.installed.stations.get(key);
    let same = old.is_some_and(|old| {
        let groups = new.groups;
        change.retained_vnis.contains(&key.vni) && Station { groups, ..*old } == *new
    });
    let segment = change.installed.segments.get(&key.vni).filter(|_| same);
    segment.is_some_and(|segment| change.group_updates.get(&segment.domain) != Some(&GroupUpdate::Union))
}

/// Writes the changed group bitmaps. Domains whose strategy is [`GroupUpdate::Closed`] are first set to deny all
/// traffic.
pub(super) fn update(change: &Change<'_>, operations: &mut Vec<Operation>) {
    for (number, way) in &change.group_updates {
        if let (GroupUpdate::Closed, Some(domain)) = (way, change.installed.domains.get(number)) {
            let closed = Domain {
                flags: 0,
                egress: 0,
                egress_rules: 0,
                ingress: 0,
                ingress_rules: 0,
                ..*domain
            };
            operations.push(Operation::Put(Entry::Domain(*number, closed)));
        }
    }
    for changing in group_changes(change) {
        let (old, new) = (changing.before.groups, changing.groups);
        let groups = match change.group_updates.get(&changing.domain) {
            Some(GroupUpdate::Union) => or(old, new),
            Some(GroupUpdate::InPlace | GroupUpdate::Closed) | None => new,
        };
        if groups != old {
            let before = changing.before;
            operations.push(Operation::Put(Entry::Station(
                changing.key,
                Station { groups, ..before },
            )));
        }
    }
}

fn strategy(change: &Change<'_>, number: u32) -> GroupUpdate {
    let (old, new) = (Policy::of(change.installed, number), Policy::of(change.wanted, number));
    let tested_by_either = or(old.tested_bits, new.tested_bits);
    let changing: Vec<_> = group_changes(change)
        .filter(|changing| changing.domain == number)
        .map(|changing| (changing.before.groups, changing.groups))
        .filter(|(had, has)| and(or(without(*had, *has), without(*has, *had)), tested_by_either) != [0; 4])
        .collect();
    let unseen = changing.iter().all(|(had, has)| {
        and(without(*has, *had), old.tested_bits) == [0; 4] && and(without(*had, *has), new.tested_bits) == [0; 4]
    });
    match (changing.len(), old.domain == new.domain) {
        (0, _) | (1, true) => GroupUpdate::InPlace,
        (_, false) if unseen => GroupUpdate::Union,
        _ => GroupUpdate::Closed,
    }
}

/// A domain's policy, before or after the change.
struct Policy {
    domain: Option<Domain>,
    /// The group bits that its rules test.
    tested_bits: Groups,
}

impl Policy {
    fn of(tables: &Tables, number: u32) -> Self {
        let domain = tables.domains.get(&number).copied();
        let mut rules = Tables::default();
        for set in domain.iter().flat_map(|domain| [domain.egress, domain.ingress]) {
            rules.rules.extend(crate::table::tables::members(&tables.rules, set));
        }
        Self {
            domain,
            tested_bits: tested_bits(&rules),
        }
    }
}

/// An existing FDB entry whose groups change.
struct GroupChange {
    domain: u32,
    key: StationKey,
    before: Station,
    /// The new groups.
    groups: Groups,
}

fn group_changes(change: &Change<'_>) -> impl Iterator<Item = GroupChange> {
    change.installed.stations.iter().filter_map(|(key, old)| {
        let new = change.wanted.stations.get(key)?;
        let stays = old.groups != new.groups && change.retained_vnis.contains(&key.vni);
        let segment = change.installed.segments.get(&key.vni).filter(|_| stays)?;
        Some(GroupChange {
            domain: segment.domain,
            key: *key,
            before: *old,
            groups: new.groups,
        })
    })
}
