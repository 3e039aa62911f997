//! Finds a scope's tombstones, computes which can be collected, and refuses obsolete versions below the floor.

use std::collections::BTreeMap;

use super::{IntentChange, Replica};
use crate::id::{NodeId, Scope};
use crate::record::signed::Signed;
use crate::record::{Digest, Dot, Intent, VersionVector};

/// A summary of a scope's tombstones.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// The dots and contexts that must be confirmed to collect the tombstones without live siblings.
    pub wanted: VersionVector,
    /// Per writer, the lowest counter of a tombstone with a live sibling: an open conflict.
    pub open: BTreeMap<NodeId, u64>,
    /// The number of tombstones.
    pub count: usize,
    /// Their total signed size.
    pub bytes: usize,
}

impl Survey {
    /// Whether one of the writer's tombstones at or below `upto` is in an open conflict.
    #[must_use]
    pub fn is_open(&self, writer: NodeId, upto: u64) -> bool {
        self.open.get(&writer).is_some_and(|first| *first <= upto)
    }

    /// Caps `upto` to just below the writer's first open conflict.
    #[must_use]
    pub fn settled(&self, writer: NodeId, upto: u64) -> u64 {
        let first = self.open.get(&writer).copied().unwrap_or(u64::MAX);
        upto.min(first.saturating_sub(1))
    }
}

/// Whether `version` is a tombstone whose dot and context all members have confirmed.
fn is_covered(version: &Intent, floor: &VersionVector) -> bool {
    version.body.is_none() && floor.contains(version.dot) && floor.covers(&version.context)
}

impl Replica {
    /// The number of tombstones in a scope.
    #[must_use]
    pub fn tombstones(&self, scope: &Scope) -> usize {
        self.scopes.get(scope).map_or(0, |state| state.tombstones)
    }

    /// Summarises a scope's tombstones and the confirmations needed to collect them.
    #[must_use]
    pub fn survey(&self, scope: &Scope) -> Survey {
        let mut survey = Survey::default();
        if self.tombstones(scope) == 0 {
            return survey;
        }
        for (_, siblings) in self.intents(scope) {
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

    /// For each (writer, counter), the digest sum of the writer's versions up to that counter, excluding tombstones
    /// covered by the given floor.
    pub(crate) fn sums_of<'a>(
        &self,
        scope: &Scope,
        asked: impl Iterator<Item = ((NodeId, u64), &'a VersionVector)>,
    ) -> BTreeMap<(NodeId, u64), Digest> {
        let asked: BTreeMap<_, _> = asked.collect();
        let mut sums = BTreeMap::new();
        if asked.is_empty() {
            return sums;
        }
        for version in self.intents(scope).flat_map(|(_, siblings)| siblings.versions()) {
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

    /// The garbage collection floor of a scope: the counters that all members have confirmed.
    #[must_use]
    pub fn floor(&self, scope: &Scope) -> Option<&VersionVector> {
        self.scopes.get(scope).map(|state| &state.floor)
    }

    /// Sets the garbage collection floor. Versions below it that are not already stored are refused.
    pub(crate) fn set_floor(&mut self, scope: &Scope, floor: VersionVector) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.seen.join(&floor);
            state.floor = floor;
        }
    }

    /// Records that no write covered by `seen` is missing.
    pub(crate) fn note_seen(&mut self, scope: &Scope, seen: &VersionVector) {
        if let Some(state) = self.scopes.get_mut(scope) {
            state.seen.join(seen);
        }
    }

    /// Whether a version that is not stored is below the garbage collection floor, and so was superseded or collected.
    pub(crate) fn is_dead(&self, scope: &Scope, version: &Intent) -> bool {
        self.floor(scope).is_some_and(|floor| floor.contains(version.dot))
    }

    /// The change that removes the tombstones that all members have confirmed, if there are any.
    pub(crate) fn collectable(&self, scope: &Scope) -> Option<IntentChange> {
        if self.tombstones(scope) == 0 {
            return None;
        }
        let floor = self.floor(scope)?;
        self.without(scope, |version| is_covered(version.value(), floor))
    }

    /// The change that removes the versions matching `goes`, if there are any.
    pub(crate) fn without(&self, scope: &Scope, goes: impl Fn(&Signed<Intent>) -> bool) -> Option<IntentChange> {
        let versions = self
            .intents(scope)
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
