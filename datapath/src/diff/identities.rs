//! Changes the identities of existing FDB entries.
//!
//! Entries are written one at a time, so a packet could see a mix of old and new labels. If more than one write would
//! be needed, `lower` therefore flips [`DOMAIN_SECOND_IDENTITY`]. The new identities go into the unused word first, and
//! take effect together with the new rules when the domain is written.

use datapath_common::{DOMAIN_SECOND_IDENTITY, Station, StationKey};

use super::Change;
use crate::table::registry::{Entry, Operation};

/// Writes the changed identities before the cutover.
pub(super) fn update(change: &Change<'_>, operations: &mut Vec<Operation>) {
    for (key, new) in &change.wanted.stations {
        let prepared = prepared(change, key, new);
        operations.extend(prepared.map(|station| Operation::Put(Entry::Station(*key, station))));
    }
}

/// Whether [`update`] writes an FDB entry's final value.
pub(super) fn is_already_written(change: &Change<'_>, key: &StationKey, new: &Station) -> bool {
    prepared(change, key, new) == Some(*new)
}

/// The value of an FDB entry at the cutover, if its identity changes.
fn prepared(change: &Change<'_>, key: &StationKey, new: &Station) -> Option<Station> {
    let old = change.installed.stations.get(key)?;
    if old.groups == new.groups || !change.retained_vnis.contains(&key.vni) {
        return None;
    }
    let domain = change.installed.segments.get(&key.vni)?.domain;
    let [valid, next] = [change.installed, change.wanted].map(|tables| {
        let flags = tables.domains.get(&domain).map_or(0, |it| it.flags);
        usize::from(flags & DOMAIN_SECOND_IDENTITY != 0)
    });
    let mut groups = new.groups;
    if valid != next {
        groups[valid] = old.groups[valid];
    }
    Some(Station { groups, ..*old })
}
