//! Finds the tombstones (versions that delete an object) that can be garbage-collected because all members have
//! confirmed them. Also recognises obsolete versions that arrive after that, so that deleted objects do not return.

use std::collections::BTreeMap;

use super::{IntentChange, Replica};
use crate::id::{NodeId, Scope};
use crate::record::signed::Signed;
use crate::record::{Digest, Dot, Intent, VersionVector};

/// A summary of the stored tombstones (object deletions) of one domain, or of the cluster-wide data.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TombstoneSummary {
    /// For each node, the write counter up to which all members must confirm its writes before the tombstones can be
    /// garbage-collected. Ignores deletions that conflict with a concurrent update.
    pub wanted: VersionVector,
    /// For each node, the write counter of its first deletion that conflicts with a concurrent update of the same
    /// object.
    pub open: BTreeMap<NodeId, u64>,
    /// The number of tombstones.
    pub count: usize,
    /// The total size of the tombstones, including signatures.
    pub bytes: usize,
}

impl TombstoneSummary {
    /// Whether a deletion by `writer`, with a write counter up to `upto`, still conflicts with a concurrent update.
    #[must_use]
    pub fn has_conflict(&self, writer: NodeId, upto: u64) -> bool {
        self.open.get(&writer).is_some_and(|first| *first <= upto)
    }

    /// Lowers the write counter `upto` to just before the first deletion by `writer` that still conflicts with a
    /// concurrent update.
    #[must_use]
    pub fn cap_below_conflict(&self, writer: NodeId, upto: u64) -> u64 {
        let first = self.open.get(&writer).copied().unwrap_or(u64::MAX);
        upto.min(first.saturating_sub(1))
    }
}

/// Whether `version` is a deletion that can be garbage-collected: all members have confirmed it and every write that it
/// supersedes. `floor` holds the confirmed write counter of each node.
pub(super) fn is_covered(version: &Intent, floor: &VersionVector) -> bool {
    version.body.is_none() && floor.contains(version.dot) && floor.covers(&version.context)
}

impl Replica {
    /// The number of stored tombstones (versions that delete an object) in `scope`.
    #[must_use]
    pub fn tombstones(&self, scope: &Scope) -> usize {
        self.scopes.get(scope).map_or(0, |state| state.tombstones)
    }

    /// Counts the tombstones (object deletions), and finds the writes that all members must confirm before the
    /// tombstones can be garbage-collected.
    #[must_use]
    pub fn tombstone_summary(&self, scope: &Scope) -> TombstoneSummary {
        let mut survey = TombstoneSummary::default();
        if self.tombstones(scope) == 0 {
            return survey;
        }
        for (_, siblings) in self.shared_intents(scope) {
            let alive = siblings.all().any(|version| version.body.is_some());
            for version in siblings.versions().filter(|version| version.value().body.is_none()) {
                let Intent { dot, context, .. } = version.value();
                survey.count += 1;
                survey.bytes += version.raw().len();
                if alive {
                    let first = survey.open.entry(dot.writer).or_insert(dot.counter);
                    *first = (*first).min(dot.counter);
                } else {
                    survey.wanted.insert(*dot);
                    survey.wanted.join(context);
                }
            }
        }
        survey
    }

    /// For each (node, write counter) in `asked`, a checksum of the stored object versions that the node wrote up to
    /// that counter. Each request comes with the counters that all members have confirmed; deletions that these allow
    /// to be garbage-collected are left out.
    pub(crate) fn statement_sums<'a>(
        &self,
        scope: &Scope,
        asked: impl Iterator<Item = ((NodeId, u64), &'a VersionVector)>,
    ) -> BTreeMap<(NodeId, u64), Digest> {
        let asked: BTreeMap<_, _> = asked.collect();
        let mut sums = BTreeMap::new();
        if asked.is_empty() {
            return sums;
        }
        for version in self.shared_intents(scope).flat_map(|(_, siblings)| siblings.versions()) {
            let Dot { writer, counter } = version.value().dot;
            for (&at, floor) in asked.range((writer, counter)..=(writer, u64::MAX)) {
                if !is_covered(version.value(), floor) {
                    let sum: &mut Digest = sums.entry(at).or_default();
                    *sum = sum.plus(version.digest());
                }
            }
        }
        sums
    }

    /// For each node, the write counter up to which all members have confirmed its writes. Deletions up to there can be
    /// garbage-collected.
    #[must_use]
    pub fn floor(&self, scope: &Scope) -> Option<&VersionVector> {
        self.scopes.get(scope).map(|state| &state.floor)
    }

    /// Records, for each node, the write counter up to which all members have confirmed its writes. From now on, a
    /// write up to that counter is refused unless it is already stored.
    pub(crate) fn set_floor(&mut self, scope: &Scope, floor: VersionVector) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.seen.join(&floor);
            state.floor = floor;
        }
    }

    /// Records that this replica lacks none of each node's object writes up to that node's counter in `seen`.
    pub(crate) fn mark_seen(&mut self, scope: &Scope, seen: &VersionVector) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.seen.join(seen);
        }
    }

    /// Whether an object version that is not stored here is obsolete. It is if all members have confirmed its writer's
    /// writes up to it, because it must then have been superseded or garbage-collected.
    pub(crate) fn is_obsolete(&self, scope: &Scope, version: &Intent) -> bool {
        let state = self.scopes.get(scope);
        state.is_some_and(|state| state.floor.contains(version.dot) && !state.reverted.contains_key(&version.key))
            && !self.is_conflicting_deletion(scope, version)
    }

    /// Whether `version` deletes an object that has a concurrent live version here. Such a deletion is kept even
    /// below the floor, because nodes with a lower floor cannot confirm it, and so would never collect it.
    fn is_conflicting_deletion(&self, scope: &Scope, version: &Intent) -> bool {
        let is_live = |held: &Intent| held.body.is_some() && !held.dominates(version) && !version.dominates(held);
        let siblings = self.shared_intent(scope, &version.key);
        version.body.is_none() && siblings.is_some_and(|siblings| siblings.all().any(is_live))
    }

    /// The change that garbage-collects the object deletions that all members have confirmed. `None` if there are none.
    pub(crate) fn collectable(&self, scope: &Scope) -> Option<IntentChange> {
        if self.tombstones(scope) == 0 {
            return None;
        }
        let floor = self.floor(scope)?;
        self.plan_removal(scope, |version| {
            is_covered(version.value(), floor) && !self.is_conflicting_deletion(scope, version.value())
        })
    }

    /// The change that removes every object version for which `goes` returns true. `None` if there are none.
    pub(crate) fn plan_removal(&self, scope: &Scope, goes: impl Fn(&Signed<Intent>) -> bool) -> Option<IntentChange> {
        let versions = self
            .shared_intents(scope)
            .flat_map(|(key, siblings)| siblings.versions().map(move |version| (key, version)));
        let removed: Vec<_> = versions
            .filter(|(_, version)| goes(version))
            .map(|(key, version)| (key.clone(), version.digest()))
            .collect();
        let change = IntentChange {
            scope: scope.clone(),
            put: Vec::new(),
            removed,
        };
        (!change.removed.is_empty()).then_some(change)
    }
}
