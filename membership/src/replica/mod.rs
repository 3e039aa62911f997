//! This node's in-memory copy of the replicated state. `merge` is commutative, associative and idempotent, and takes
//! only batches with verified signatures. This module does no I/O and reads no clock.

mod limits;
mod removals;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) mod changelog;
pub(crate) mod facts;
pub mod gc;
pub mod history;
pub(crate) mod root;
pub(crate) mod siblings;
mod tombstones;
mod usage;
pub mod writer;

use self::changelog::Touched;
pub use self::facts::FactChange;
use self::facts::{Judgement, OriginFacts};
pub(crate) use self::limits::Limits;
pub use self::limits::{FACT_BYTES_MAX, FACTS_MAX, VERSION_BYTES_MAX, VERSIONS_MAX};
pub use self::removals::{Removed, Replaced};
use self::root::Sums;
pub use self::siblings::{SIBLINGS_MAX, Siblings};
pub use self::tombstones::Survey;
pub use self::usage::Usage;
use self::usage::Usages;
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch, IntentBatch};
use crate::record::keyring::Keyring;
use crate::record::signed::Signed;
use crate::record::{Digest, Dot, Fact, Head, Intent, Key, VersionVector};

/// A change to the replica. The store applies the same changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A change to one origin's facts.
    Facts(FactChange),
    /// A change to objects.
    Intents(IntentChange),
    /// Drops the given node's facts in the given scope, because scopes that sort earlier fill its quota.
    Forgotten(Scope, NodeId),
}

impl Change {
    /// The affected scope.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        match self {
            Self::Facts(change) => &change.head.value().scope,
            Self::Intents(change) => &change.scope,
            Self::Forgotten(scope, _) => scope,
        }
    }

    /// The number of records that it adds.
    pub(crate) fn added(&self) -> usize {
        match self {
            Self::Facts(change) => change.put.len(),
            Self::Intents(change) => change.put.len(),
            Self::Forgotten(..) => 0,
        }
    }

    /// The nodes whose records it adds, or whose fact set it drops.
    pub(crate) fn writers(&self) -> BTreeSet<NodeId> {
        match self {
            Self::Facts(change) => [change.head.value().origin].into(),
            Self::Intents(change) => change.put.iter().map(|version| version.value().dot.writer).collect(),
            Self::Forgotten(_, node) => [*node].into(),
        }
    }
}

/// How a batch changes the objects of a scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IntentChange {
    /// Their scope.
    pub scope: Scope,
    /// Versions to add.
    pub put: Vec<Signed<Intent>>,
    /// Versions to remove: dominated ones, evicted ones, and tombstones that all members have confirmed.
    pub removed: Vec<(Key, Digest)>,
}

/// The outcome of merging a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merged {
    /// `None` if every record was already known or superseded.
    pub change: Option<Change>,
    /// The origin, if the batch contradicts its stored facts, as after a disk was copied or restored.
    pub forked: Option<NodeId>,
    /// Writers that exceeded the sibling limit for an object.
    pub crowded: BTreeSet<NodeId>,
}

/// Facts between the stored head and the batch are missing, and must be pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("facts of node {origin} before these are missing")]
pub struct Gap {
    /// The origin of the missing facts.
    pub origin: NodeId,
    /// The batch contradicts the stored facts, so the full set is needed.
    pub forked: bool,
}

/// This node's copy of the replicated state.
#[derive(Debug, Default)]
pub struct Replica {
    scopes: BTreeMap<Scope, ScopeState>,
    keyring: Keyring,
    usages: Usages,
    limits: Limits,
    /// The removed nodes and their cutoffs.
    removed: BTreeMap<NodeId, u64>,
    /// The number of changes applied in all scopes.
    moment: u64,
}

#[derive(Debug, Default)]
struct ScopeState {
    facts: BTreeMap<NodeId, OriginFacts>,
    intents: BTreeMap<Key, Siblings>,
    /// The union of the merged versions' dots and contexts.
    seen: VersionVector,
    /// The counters confirmed by all members. A version below the floor that is not stored is obsolete.
    floor: VersionVector,
    /// The number of stored tombstones.
    tombstones: usize,
    sums: Sums,
    touched: Touched,
}

/// Queries.
impl Replica {
    /// Scopes with any record, `System` first.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.scopes.keys()
    }

    /// The objects of a scope, including deleted ones, whose visible body is `None`.
    pub fn intents(&self, scope: &Scope) -> impl Iterator<Item = (&Key, &Siblings)> {
        self.scopes.get(scope).into_iter().flat_map(|state| &state.intents)
    }

    /// The siblings of one object.
    #[must_use]
    pub fn intent(&self, scope: &Scope, key: &Key) -> Option<&Siblings> {
        self.scopes.get(scope)?.intents.get(key)
    }

    /// The current facts of a scope, ordered by (origin, key) and excluding withdrawn ones.
    pub fn facts(&self, scope: &Scope) -> impl Iterator<Item = &Fact> {
        self.heads(scope)
            .flat_map(|held| held.current.values())
            .map(Signed::value)
            .filter(|fact| fact.body.is_some())
    }

    /// One current fact, unless it is withdrawn.
    #[must_use]
    pub fn fact(&self, scope: &Scope, origin: NodeId, key: &Key) -> Option<&Fact> {
        let fact = self.origin(scope, origin)?.current.get(key)?.value();
        fact.body.is_some().then_some(fact)
    }

    /// The current facts of one origin in a scope, excluding withdrawn ones.
    pub fn facts_from(&self, scope: &Scope, origin: NodeId) -> impl Iterator<Item = &Fact> {
        let current = self
            .origin(scope, origin)
            .into_iter()
            .flat_map(|held| held.current.values());
        current.map(Signed::value).filter(|fact| fact.body.is_some())
    }

    /// Each origin's current fact under `key`, excluding withdrawn ones. The cost is linear in the number of origins.
    pub fn facts_about(&self, scope: &Scope, key: &Key) -> impl Iterator<Item = &Fact> {
        let said = self.heads(scope).filter_map(|held| held.current.get(key));
        said.map(Signed::value).filter(|fact| fact.body.is_some())
    }

    /// The origin of the newest fact under a key, also if it is a withdrawal that is not garbage-collected yet.
    #[must_use]
    pub fn last_origin(&self, scope: &Scope, key: &Key) -> Option<NodeId> {
        let facts = self.heads(scope).filter_map(|held| held.current.get(key));
        facts
            .map(Signed::value)
            .max_by_key(|fact| fact.stamp)
            .map(|fact| fact.origin)
    }

    /// The objects of one kind in a scope, deleted ones included.
    pub fn intents_of(&self, scope: &Scope, kind: &str) -> impl Iterator<Item = (&Key, &Siblings)> {
        let state = self.scopes.get(scope);
        let from = state.map(|state| state.intents.range(Key::new(kind, "")..));
        from.into_iter()
            .flatten()
            .take_while(move |(key, _)| &*key.kind == kind)
    }

    /// A scope's changelog position: the number of key changes since this process started.
    #[must_use]
    pub fn moment(&self, scope: &Scope) -> u64 {
        self.scopes.get(scope).map_or(0, |state| state.touched.moment())
    }

    /// The number of changes applied in all scopes since this process started.
    #[must_use]
    pub fn moment_of_all(&self) -> u64 {
        self.moment
    }

    /// The keys of the objects and facts that changed after position `since` (see [`Self::moment`]). `None` if the
    /// changelog does not reach back that far.
    #[must_use]
    pub fn touched(&self, scope: &Scope, since: u64) -> Option<BTreeSet<Key>> {
        match self.scopes.get(scope) {
            Some(state) => state.touched.since(since),
            None => (since == 0).then(BTreeSet::new),
        }
    }

    /// An origin's current head in a scope.
    #[must_use]
    pub fn head(&self, scope: &Scope, origin: NodeId) -> Option<&Head> {
        Some(self.origin(scope, origin)?.head.value())
    }

    /// The root hash of a scope. It is equal on two nodes exactly if they store the same records.
    #[must_use]
    pub fn root(&self, scope: &Scope) -> Digest {
        self.scopes
            .get(scope)
            .map(|state| state.sums.root())
            .unwrap_or_default()
    }

    /// A digest of the root hashes of all non-empty scopes.
    #[must_use]
    pub fn root_of_roots(&self) -> Digest {
        let roots: Vec<_> = self
            .scopes
            .iter()
            .map(|(scope, state)| (scope.to_string(), state.sums.root()))
            .filter(|(_, root)| *root != Digest::default())
            .collect();
        let parts: Vec<&[u8]> = roots
            .iter()
            .flat_map(|(scope, root)| [scope.as_bytes(), &[0], root.0.as_slice()])
            .collect();
        Digest::of(&parts)
    }

    /// Whether the origin's stored head has reached (`epoch`, `seq`).
    #[must_use]
    pub fn has_facts(&self, scope: &Scope, origin: NodeId, epoch: u64, seq: u64) -> bool {
        self.head(scope, origin)
            .is_some_and(|head| (head.epoch, head.seq) >= (epoch, seq))
    }

    /// Whether this version or a successor is stored, or the version is below the garbage collection floor.
    #[must_use]
    pub fn has_version(&self, scope: &Scope, key: &Key, dot: Dot) -> bool {
        let seen = |version: &Intent| version.dot == dot || version.context.contains(dot);
        self.floor(scope).is_some_and(|floor| floor.contains(dot))
            || self.intent(scope, key).is_some_and(|siblings| siblings.all().any(seen))
    }

    /// The union of the dots and contexts of a scope's versions. As long as only causally complete states are merged,
    /// each of these writes is stored or superseded.
    #[must_use]
    pub fn seen(&self, scope: &Scope) -> VersionVector {
        self.scopes
            .get(scope)
            .map(|state| state.seen.clone())
            .unwrap_or_default()
    }

    /// The highest counter that this writer is known to have used in a scope.
    #[must_use]
    pub fn last_counter(&self, scope: &Scope, writer: NodeId) -> u64 {
        self.scopes
            .get(scope)
            .and_then(|state| state.seen.0.get(&writer))
            .copied()
            .unwrap_or_default()
    }

    /// The public keys of the nodes whose records are accepted.
    #[must_use]
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(crate) fn origin(&self, scope: &Scope, origin: NodeId) -> Option<&OriginFacts> {
        self.scopes.get(scope)?.facts.get(&origin)
    }

    pub(crate) fn heads(&self, scope: &Scope) -> impl Iterator<Item = &OriginFacts> {
        self.scopes
            .get(scope)
            .into_iter()
            .flat_map(|state| state.facts.values())
    }

    /// Whether records of `scope` can be accepted: it already exists, or there are fewer than `most` scopes.
    pub(crate) fn has_room_for(&self, scope: &Scope, most: usize) -> bool {
        self.scopes.contains_key(scope) || self.scopes.len() < most
    }

    pub(crate) fn sums(&self, scope: &Scope) -> Option<&Sums> {
        self.scopes.get(scope).map(|state| &state.sums)
    }
}

/// Updates.
impl Replica {
    /// Adds a node's public key, so that its records can be verified.
    pub fn learn(&mut self, public: &[u8; 32]) -> Option<NodeId> {
        self.keyring.insert(public)
    }

    /// Merges a batch atomically.
    pub fn merge(&mut self, batch: &Batch) -> Result<Merged, Gap> {
        let merged = self.plan(batch)?;
        if let Some(change) = &merged.change {
            self.apply(change);
        }
        Ok(merged)
    }

    /// Computes the result of merging a batch, without applying it.
    pub fn plan(&self, batch: &Batch) -> Result<Merged, Gap> {
        match batch {
            Batch::Facts(batch) => self.plan_facts(batch),
            Batch::Intents(batch) => Ok(self.plan_intents(batch)),
        }
    }

    fn plan_facts(&self, batch: &FactBatch) -> Result<Merged, Gap> {
        let Head { scope, origin, .. } = batch.head().value();
        if self.is_out(*origin) {
            return Ok(Merged {
                change: None,
                forked: None,
                crowded: BTreeSet::new(),
            });
        }
        let held = self.origin(scope, *origin);
        let forked = facts::forked(held, batch);
        let change = match facts::judge(held, batch) {
            Judgement::Stale => None,
            Judgement::Applies(change) => Some(Change::Facts(change)),
            Judgement::Gap => {
                return Err(Gap {
                    origin: *origin,
                    forked,
                });
            }
        };
        Ok(Merged {
            change,
            forked: forked.then_some(*origin),
            crowded: BTreeSet::new(),
        })
    }

    fn plan_intents(&self, batch: &IntentBatch) -> Merged {
        let mut by_key: BTreeMap<&Key, Vec<&Signed<Intent>>> = BTreeMap::new();
        let counts = batch
            .versions()
            .iter()
            .filter(|version| !self.is_void(version.value().dot));
        for version in counts {
            by_key.entry(&version.value().key).or_default().push(version);
        }
        let mut change = IntentChange {
            scope: batch.scope().clone(),
            put: Vec::new(),
            removed: Vec::new(),
        };
        let mut crowded = BTreeSet::new();
        for (key, versions) in by_key {
            let joined = siblings::join(self.intent(batch.scope(), key), versions.into_iter());
            crowded.extend(joined.crowded);
            change.put.extend(joined.add);
            change
                .removed
                .extend(joined.remove.into_iter().map(|digest| (key.clone(), digest)));
        }
        Merged {
            change: (!change.put.is_empty()).then_some(Change::Intents(change)),
            forked: None,
            crowded,
        }
    }

    /// Applies a change that `plan` computed for the current state.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Facts(change) => self.apply_facts(change),
            Change::Intents(change) => self.apply_intents(change),
            Change::Forgotten(scope, node) => drop(self.forget_facts(scope, *node)),
        }
    }

    fn apply_facts(&mut self, change: &FactChange) {
        let Head { scope, origin, .. } = change.head.value();
        self.moment += 1;
        let state = self.scopes.entry(scope.clone()).or_default();
        let held = state.facts.remove(origin);
        state
            .sums
            .replace_head(held.as_ref().map(|held| held.head.digest()), change.head.digest());
        let put = change.put.iter().map(|fact| &fact.value().key);
        state.touched.note(put.chain(&change.removed));
        let before = held.as_ref().map(|held| (held.current.len(), held.bytes()));
        let after = OriginFacts::change(held, change);
        self.usages.replace_facts(*origin, before, &after);
        state.facts.insert(*origin, after);
    }

    fn apply_intents(&mut self, change: &IntentChange) {
        self.moment += 1;
        let state = self.scopes.entry(change.scope.clone()).or_default();
        let mut by_key: BTreeMap<&Key, Vec<&Signed<Intent>>> = BTreeMap::new();
        for version in &change.put {
            state.seen.insert(version.value().dot);
            state.seen.join(&version.value().context);
            by_key.entry(&version.value().key).or_default().push(version);
        }
        removals::clamp(&mut state.seen, &self.removed);
        for (key, _) in &change.removed {
            by_key.entry(key).or_default();
        }
        state.touched.note(by_key.keys().copied());
        let removed: BTreeSet<(&Key, Digest)> = change.removed.iter().map(|(key, digest)| (key, *digest)).collect();
        for (key, added) in by_key {
            let held = state.intents.remove(key);
            let goes = |version: &Signed<Intent>| removed.contains(&(key, version.digest()));
            let kept = held
                .iter()
                .flat_map(Siblings::versions)
                .filter(|version| !goes(version));
            let after = Siblings::of(kept.chain(added).cloned().collect());
            state.sums.replace_object(held.as_ref(), after.as_ref());
            for version in held.iter().flat_map(Siblings::versions) {
                self.usages.take(version);
            }
            for version in after.iter().flat_map(Siblings::versions) {
                self.usages.add(version);
            }
            state.tombstones += after.as_ref().map_or(0, Siblings::tombstones);
            state.tombstones -= held.as_ref().map_or(0, Siblings::tombstones);
            state.intents.extend(after.map(|after| (key.clone(), after)));
        }
    }
}

#[cfg(test)]
mod tests;
