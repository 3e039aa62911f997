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
use crate::lower::{and, looked_at, or, without};
use crate::table::registry::{Entry, Operation, Tables};

/// The strategy for updating the group bitmaps of a domain's FDB entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// Each bitmap is replaced in one write.
    InPlace,
    /// Each entry has the union of its old and new bits while the rules switch.
    Both,
    /// The domain denies all traffic while the bitmaps are replaced.
    Closed,
}

/// Chooses the strategy for each domain.
pub(super) fn ways(change: &Change<'_>) -> BTreeMap<u32, Way> {
    let numbers = change.installed.domains.keys().chain(change.wanted.domains.keys());
    numbers.map(|number| (*number, way(change, *number))).collect()
}

/// Whether the group bitmap update already writes an FDB entry's final value, so that it need not be written again.
pub(super) fn has_come(change: &Change<'_>, key: &StationKey, new: &Station) -> bool {
    let old = change.installed.stations.get(key);
    let same = old.is_some_and(|old| {
        let groups = new.groups;
        change.stay.contains(&key.vni) && Station { groups, ..*old } == *new
    });
    let segment = change.installed.segments.get(&key.vni).filter(|_| same);
    segment.is_some_and(|segment| change.ways.get(&segment.domain) != Some(&Way::Both))
}

/// Writes the changed group bitmaps. Domains whose strategy is [`Way::Closed`] are first set to deny all traffic.
pub(super) fn come(change: &Change<'_>, operations: &mut Vec<Operation>) {
    for (number, way) in &change.ways {
        if let (Way::Closed, Some(domain)) = (way, change.installed.domains.get(number)) {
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
    for changing in changing(change) {
        let (old, new) = (changing.before.groups, changing.groups);
        let groups = match change.ways.get(&changing.domain) {
            Some(Way::Both) => or(old, new),
            Some(Way::InPlace | Way::Closed) | None => new,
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

fn way(change: &Change<'_>, number: u32) -> Way {
    let (old, new) = (Policy::of(change.installed, number), Policy::of(change.wanted, number));
    let looked_at_ever = or(old.looked_at, new.looked_at);
    let changing: Vec<_> = changing(change)
        .filter(|changing| changing.domain == number)
        .map(|changing| (changing.before.groups, changing.groups))
        .filter(|(had, has)| and(or(without(*had, *has), without(*has, *had)), looked_at_ever) != [0; 4])
        .collect();
    let unseen = changing.iter().all(|(had, has)| {
        and(without(*has, *had), old.looked_at) == [0; 4] && and(without(*had, *has), new.looked_at) == [0; 4]
    });
    match (changing.len(), old.domain == new.domain) {
        (0, _) | (1, true) => Way::InPlace,
        (_, false) if unseen => Way::Both,
        _ => Way::Closed,
    }
}

/// A domain's policy, before or after the change.
struct Policy {
    domain: Option<Domain>,
    /// The group bits that its rules test.
    looked_at: Groups,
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
            looked_at: looked_at(&rules),
        }
    }
}

/// An existing FDB entry whose groups change.
struct Changing {
    domain: u32,
    key: StationKey,
    before: Station,
    /// The new groups.
    groups: Groups,
}

fn changing(change: &Change<'_>) -> impl Iterator<Item = Changing> {
    change.installed.stations.iter().filter_map(|(key, old)| {
        let new = change.wanted.stations.get(key)?;
        let stays = old.groups != new.groups && change.stay.contains(&key.vni);
        let segment = change.installed.segments.get(&key.vni).filter(|_| stays)?;
        Some(Changing {
            domain: segment.domain,
            key: *key,
            before: *old,
            groups: new.groups,
        })
    })
}
