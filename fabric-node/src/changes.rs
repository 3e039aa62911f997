//! Follows the replica's changes.

use std::collections::{BTreeMap, BTreeSet};

use membership::id::{Label, Scope};
use membership::record::Key;
use membership::replica::Replica;
use overlay::fact::{FactKind, Subject};
use overlay::object::Kind;

/// The endpoint that a record is, or is a fact about.
pub(crate) fn endpoint_of(key: &Key) -> Option<Label> {
    let is_fact = FactKind::of(key).is_some_and(|it| it.subject() == Subject::Endpoint);
    (is_fact || &*key.kind == Kind::Endpoint.as_str()).then(|| key.name.parse().ok())?
}

/// A reader's position in the replica. The default value has read nothing.
#[derive(Debug, Default)]
pub(crate) struct ChangeCursor {
    change_count: u64,
    positions: BTreeMap<Scope, u64>,
}

impl ChangeCursor {
    /// The scopes that have changed since the last call, each with its changed keys. These are `None` if any key may
    /// have changed. The caller must consume all items.
    pub(crate) fn advance<'a>(
        &'a mut self,
        replica: &'a Replica,
    ) -> impl Iterator<Item = (&'a Scope, Option<BTreeSet<Key>>)> {
        self.advance_matching(replica, |_| true)
    }

    /// Like [`Self::advance`], but lists only the wanted keys.
    pub(crate) fn advance_matching<'a>(
        &'a mut self,
        replica: &'a Replica,
        is_wanted: fn(&Key) -> bool,
    ) -> impl Iterator<Item = (&'a Scope, Option<BTreeSet<Key>>)> {
        let since = std::mem::replace(&mut self.change_count, replica.change_count());
        replica.changed_scopes(since).map(move |scope| {
            let before = self.positions.insert(scope.clone(), replica.changelog_position(scope));
            (
                scope,
                before.and_then(|before| replica.changed_matching(scope, before, is_wanted)),
            )
        })
    }
}
