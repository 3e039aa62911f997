//! This node's in-memory copy of the replicated objects and facts. `merge` is commutative, associative and idempotent,
//! and takes only batches with verified signatures. This module does no I/O and reads no clock.
//!
//! Terms used in the code (`ALGORITHM.md` explains the design):
//!
//! * *Scope*: a unit of replication. Each domain is one, and the system scope holds the cluster-wide data.
//! * *Origin*: the node that published a fact.
//! * *Head*: a node's signed summary of its facts in one scope: their number, checksum and last sequence number.
//! * *Epoch*: the generation of a node's facts. The node starts a new one after its disk was restored or copied.
//! * *Version* ([`Intent`]): one write to an object. A *tombstone* is a version that deletes the object.
//! * *Dot*: the ID of a version: the node that wrote it, and that node's write counter.
//! * *Causal context*: the writes that a version's writer had seen. The version supersedes (*dominates*) them.
//! * *Siblings*: concurrent versions of one object, none of which supersedes another.
//! * *Floor*: for objects, the write counter of each node up to which all members have confirmed its writes. For facts,
//!   the sequence number below which the markers of withdrawn facts have been dropped.

mod limits;
mod removals;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) mod changelog;
pub(crate) mod facts;
pub mod gc;
pub mod history;
pub mod hosted;
pub(crate) mod root;
pub(crate) mod siblings;
mod tombstones;
mod usage;
pub mod writer;

use self::changelog::Changelog;
pub use self::facts::FactChange;
use self::facts::{BatchVerdict, OriginFacts};
pub(crate) use self::limits::Limits;
pub use self::limits::{FACT_BYTES_MAX, FACTS_MAX, VERSION_BYTES_MAX, VERSIONS_MAX};
pub use self::removals::{Removed, Replaced};
use self::root::Sums;
pub use self::siblings::{SIBLINGS_MAX, Siblings};
pub use self::tombstones::TombstoneSummary;
use self::tombstones::is_covered;
pub use self::usage::Usage;
use self::usage::Usages;
pub use crate::compat::replica::*;
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch, IntentBatch};
use crate::record::keyring::Keyring;
use crate::record::signed::Signed;
use crate::record::{Digest, Dot, Fact, Head, Intent, Key, VersionVector};

/// A change to the in-memory replica. The same change is also written to the store on disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// A change to the facts that one node has published.
    Facts(FactChange),
    /// A change to the stored versions of objects.
    Intents(IntentChange),
    /// Drops a node's facts in one domain, because its cluster-wide facts and those in domains whose names sort earlier
    /// already fill its quota.
    Forgotten(Scope, NodeId),
}

impl Change {
    /// The domain that the change affects, or `System` for cluster-wide data.
    #[must_use]
    pub fn scope(&self) -> &Scope {
        match self {
            Self::Facts(change) => &change.head.value().scope,
            Self::Intents(change) => &change.scope,
            Self::Forgotten(scope, _) => scope,
        }
    }

    /// The number of facts or object versions that the change adds.
    pub(crate) fn added(&self) -> usize {
        match self {
            Self::Facts(change) => change.put.len(),
            Self::Intents(change) => change.put.len(),
            Self::Forgotten(..) => 0,
        }
    }

    /// The nodes whose records the change adds, or whose facts it drops.
    pub(crate) fn writers(&self) -> BTreeSet<NodeId> {
        match self {
            Self::Facts(change) => [change.head.value().origin].into(),
            Self::Intents(change) => change.put.iter().map(|version| version.value().dot.writer).collect(),
            Self::Forgotten(_, node) => [*node].into(),
        }
    }
}

/// The object versions that one change adds and removes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IntentChange {
    /// The domain that the objects belong to, or `System` for cluster-wide objects.
    pub scope: Scope,
    /// The object versions to add.
    pub put: Vec<Signed<Intent>>,
    /// The object versions to remove, because they are superseded, over a limit, or deletions that all members have
    /// confirmed.
    pub removed: Vec<(Key, Digest)>,
}

/// The outcome of merging a batch of facts or object versions into the replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Merged {
    /// What the merge changes. `None` if every record in the batch was already known or superseded.
    pub change: Option<Change>,
    /// The node that published the batch, if the batch contradicts its earlier facts. That happens after the node's
    /// disk was copied or restored.
    pub forked: Option<NodeId>,
    /// The nodes that wrote more than [`SIBLINGS_MAX`] concurrent versions of one object.
    pub crowded: BTreeSet<NodeId>,
}

/// A batch of facts cannot be merged, because earlier facts of the same node must first be fetched from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("facts of node {origin} before these are missing")]
pub struct Gap {
    /// The node that published the missing facts.
    pub origin: NodeId,
    /// Whether the batch also contradicts that node's stored facts, so that all its facts must be fetched again.
    pub forked: bool,
}

/// This node's copy of the replicated state.
#[derive(Debug, Default)]
pub struct Replica {
    scopes: BTreeMap<Scope, ScopeState>,
    keyring: Keyring,
    usages: Usages,
    limits: Limits,
    /// The removed nodes, each with its cutoff: the highest write counter at which its writes are still valid.
    removed: BTreeMap<NodeId, u64>,
    /// Those of them that a recovery has removed.
    lost: BTreeSet<NodeId>,
    /// The total number of changes applied to this replica.
    change_count: u64,
    /// Each scope under the value that `change_count` had after its latest change.
    by_last_change: BTreeMap<u64, Scope>,
}

#[derive(Debug, Default)]
struct ScopeState {
    facts: BTreeMap<NodeId, OriginFacts>,
    /// The shared objects.
    intents: BTreeMap<Key, Siblings>,
    /// The objects that `facts` carry.
    hosted: BTreeMap<Key, Siblings>,
    /// The scope's key in `Replica::by_last_change`.
    last_change: u64,
    /// For each node, its highest write counter that any merged version has as its ID or in its causal context.
    seen: VersionVector,
    /// For each node, the write counter up to which all members have confirmed its writes. A write up to that counter
    /// that is not stored here is obsolete.
    floor: VersionVector,
    /// The objects that lost a version to a node's removal. `floor` does not apply to them, because what that version
    /// replaced is current again. The value has the versions that were not restored, because their deletion may have
    /// been collected.
    reverted: BTreeMap<Key, Vec<Signed<Intent>>>,
    /// The number of stored versions that delete an object.
    tombstones: usize,
    sums: Sums,
    changelog: Changelog,
}

/// Read-only access to the replica.
impl Replica {
    /// Lists `System` (the cluster-wide data) and then the domains, as far as they have any record.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.scopes.keys()
    }

    /// The objects in `scope`, each with its current versions. Includes deleted objects, whose visible body is `None`.
    pub fn intents(&self, scope: &Scope) -> impl Iterator<Item = (&Key, &Siblings)> {
        let state = self.scopes.get(scope).into_iter();
        state.flat_map(|state| state.objects_from(&Key::new("", "")))
    }

    /// Like [`Self::intents`], without the [`hosted`] objects.
    pub fn shared_intents(&self, scope: &Scope) -> impl Iterator<Item = (&Key, &Siblings)> {
        self.scopes.get(scope).into_iter().flat_map(|state| &state.intents)
    }

    /// The current versions of one object. There are several if it was written concurrently.
    #[must_use]
    pub fn intent(&self, scope: &Scope, key: &Key) -> Option<&Siblings> {
        match (self.shared_intent(scope, key), self.hosted(scope, key)) {
            (Some(shared), Some(hosted)) => Some(hosted::later(shared, hosted)),
            (shared, hosted) => shared.or(hosted),
        }
    }

    /// Like [`Self::intent`], without the [`hosted`] objects.
    #[must_use]
    pub fn shared_intent(&self, scope: &Scope, key: &Key) -> Option<&Siblings> {
        self.scopes.get(scope)?.intents.get(key)
    }

    /// Whether `scope` has ever had a record.
    #[must_use]
    pub fn has_scope(&self, scope: &Scope) -> bool {
        self.scopes.contains_key(scope)
    }

    /// All nodes' facts in `scope`, ordered by publishing node and then by key. Excludes withdrawn facts.
    pub fn facts(&self, scope: &Scope) -> impl Iterator<Item = &Fact> {
        self.signed_facts(scope).map(Signed::value)
    }

    /// Like [`Self::facts`], in a form that is cheap to clone.
    pub fn signed_facts(&self, scope: &Scope) -> impl Iterator<Item = &Signed<Fact>> {
        let facts = self.heads(scope).flat_map(|held| held.current.values());
        facts.filter(|fact| fact.value().body.is_some())
    }

    /// The fact that the node `origin` publishes under `key`. `None` if there is none, or it was withdrawn.
    #[must_use]
    pub fn fact(&self, scope: &Scope, origin: NodeId, key: &Key) -> Option<&Fact> {
        let fact = self.origin(scope, origin)?.current.get(key)?.value();
        fact.body.is_some().then_some(fact)
    }

    /// The facts that the node `origin` publishes in `scope`, excluding withdrawn ones.
    pub fn facts_from(&self, scope: &Scope, origin: NodeId) -> impl Iterator<Item = &Fact> {
        let current = self
            .origin(scope, origin)
            .into_iter()
            .flat_map(|held| held.current.values());
        current.map(Signed::value).filter(|fact| fact.body.is_some())
    }

    /// The fact that each node publishes under `key`, excluding withdrawn ones. The cost is linear in the number of
    /// nodes.
    pub fn facts_with_key(&self, scope: &Scope, key: &Key) -> impl Iterator<Item = &Fact> {
        self.signed_facts_with_key(scope, key).map(Signed::value)
    }

    /// Like [`Self::facts_with_key`], in a form that is cheap to clone.
    pub fn signed_facts_with_key(&self, scope: &Scope, key: &Key) -> impl Iterator<Item = &Signed<Fact>> {
        let facts = self.heads(scope).filter_map(|held| held.current.get(key));
        facts.filter(|fact| fact.value().body.is_some())
    }

    /// The node that most recently published or withdrew a fact under `key`. A withdrawal counts until it is
    /// garbage-collected.
    #[must_use]
    pub fn last_origin(&self, scope: &Scope, key: &Key) -> Option<NodeId> {
        let facts = self.heads(scope).filter_map(|held| held.current.get(key));
        facts
            .map(Signed::value)
            .max_by_key(|fact| fact.stamp)
            .map(|fact| fact.origin)
    }

    /// The objects of one kind, such as `Endpoint`, including deleted ones.
    pub fn intents_of(&self, scope: &Scope, kind: &str) -> impl Iterator<Item = (&Key, &Siblings)> {
        let state = self.scopes.get(scope);
        let from = state.map(|state| state.objects_from(&Key::new(kind, "")));
        from.into_iter()
            .flatten()
            .take_while(move |(key, _)| &*key.kind == kind)
    }

    /// How many times an object or fact in `scope` has changed since this process started. Pass the number to
    /// [`Self::changed_since`] later to learn what changed in between.
    #[must_use]
    pub fn changelog_position(&self, scope: &Scope) -> u64 {
        self.scopes.get(scope).map_or(0, |state| state.changelog.position())
    }

    /// The total number of changes applied to this replica since this process started.
    #[must_use]
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    /// The scopes that have changed since [`Self::change_count`] returned `since`.
    pub fn changed_scopes(&self, since: u64) -> impl Iterator<Item = &Scope> {
        self.by_last_change.range(since + 1..).map(|(_, scope)| scope)
    }

    /// The keys of the objects and facts that changed since [`Self::changelog_position`] returned `since`. `None` if
    /// the changelog does not reach back that far.
    #[must_use]
    pub fn changed_since(&self, scope: &Scope, since: u64) -> Option<BTreeSet<Key>> {
        self.changed_matching(scope, since, |_| true)
    }

    /// Like [`Self::changed_since`], but only the wanted keys.
    pub fn changed_matching(
        &self,
        scope: &Scope,
        since: u64,
        is_wanted: impl Fn(&Key) -> bool,
    ) -> Option<BTreeSet<Key>> {
        match self.scopes.get(scope) {
            Some(state) => state.changelog.since(since, is_wanted),
            None => (since == 0).then(BTreeSet::new),
        }
    }

    /// The latest signed summary (count, checksum, sequence number) of the facts that the node `origin` publishes.
    #[must_use]
    pub fn head(&self, scope: &Scope, origin: NodeId) -> Option<&Head> {
        Some(self.origin(scope, origin)?.head.value())
    }

    /// A hash of all records in `scope`. It is equal on two nodes exactly if they store the same records there.
    #[must_use]
    pub fn root(&self, scope: &Scope) -> Digest {
        self.scopes
            .get(scope)
            .map(|state| state.sums.root())
            .unwrap_or_default()
    }

    /// A hash of all records in the replica, with which two nodes check whether they are in sync.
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

    /// Whether this replica has received the facts of the node `origin` up to sequence number `seq` of generation
    /// `epoch`.
    #[must_use]
    pub fn has_facts(&self, scope: &Scope, origin: NodeId, epoch: u64, seq: u64) -> bool {
        self.head(scope, origin)
            .is_some_and(|head| (head.epoch, head.seq) >= (epoch, seq))
    }

    /// Whether this replica has received the object write with the ID `dot`: the write is stored, or a stored version
    /// supersedes it, or all members have confirmed it.
    #[must_use]
    pub fn has_version(&self, scope: &Scope, key: &Key, dot: Dot) -> bool {
        let seen = |version: &Intent| version.dot == dot || version.context.contains(dot);
        let stored = self
            .shared_intent(scope, key)
            .into_iter()
            .chain(self.hosted(scope, key));
        self.floor(scope).is_some_and(|floor| floor.contains(dot)) || stored.flat_map(Siblings::all).any(seen)
    }

    /// For each node, its highest write counter that the merged object versions mention. No earlier write is missing
    /// (each is stored or superseded), as long as versions are only merged together with the writes they depend on.
    #[must_use]
    pub fn seen(&self, scope: &Scope) -> VersionVector {
        self.scopes
            .get(scope)
            .map(|state| state.seen.clone())
            .unwrap_or_default()
    }

    /// The highest write counter that the node `writer` is known to have used in `scope`.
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

    /// Whether records for `scope` can be accepted: it is already stored, or the limit of `most` scopes (one per
    /// domain, plus `System`) is not reached.
    pub(crate) fn has_room_for(&self, scope: &Scope, most: usize) -> bool {
        self.scopes.contains_key(scope) || self.scopes.len() < most
    }

    pub(crate) fn sums(&self, scope: &Scope) -> Option<&Sums> {
        self.scopes.get(scope).map(|state| &state.sums)
    }
}

/// Methods that change the replica.
impl Replica {
    /// Adds a node's public key, so that its records can be verified.
    pub fn add_key(&mut self, public: &[u8; 32]) -> Option<NodeId> {
        self.keyring.insert(public)
    }

    /// Merges a batch of facts or object versions into the replica, entirely or not at all.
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
        if self.is_removed(*origin) {
            return Ok(Merged {
                change: None,
                forked: None,
                crowded: BTreeSet::new(),
            });
        }
        let held = self.origin(scope, *origin);
        let forked = facts::is_fork(held, batch);
        let change = match facts::judge(held, batch) {
            BatchVerdict::Stale => None,
            BatchVerdict::Applies(change) => Some(Change::Facts(change)),
            BatchVerdict::Gap => {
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
            .filter(|version| !self.is_invalidated(version.value().dot));
        for version in counts {
            let versions = by_key.entry(&version.value().key).or_default();
            versions.push(version);
            versions.extend(self.withheld_successors(version.value()));
        }
        let mut change = IntentChange {
            scope: batch.scope().clone(),
            put: Vec::new(),
            removed: Vec::new(),
        };
        let mut crowded = BTreeSet::new();
        for (key, versions) in by_key {
            let joined = siblings::join(self.shared_intent(batch.scope(), key), versions.into_iter());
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

    /// Applies a change that [`Self::plan`] computed. The replica must not have changed since.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::Facts(change) => self.apply_facts(change),
            Change::Intents(change) => self.apply_intents(change),
            Change::Forgotten(scope, node) => drop(self.forget_facts(scope, *node)),
        }
    }

    fn apply_facts(&mut self, change: &FactChange) {
        let Head { scope, origin, .. } = change.head.value();
        self.count_change(scope);
        let state = self.scopes.entry(scope.clone()).or_default();
        let held = state.facts.remove(origin);
        state
            .sums
            .replace_head(held.as_ref().map(|held| held.head.digest()), change.head.digest());
        let keys = change.put.iter().map(|fact| &fact.value().key).chain(&change.removed);
        state.changelog.record(keys.clone());
        let before = held.as_ref().map(|held| (held.current.len(), held.bytes()));
        let after = OriginFacts::apply(held, change);
        self.usages.replace_facts(*origin, before, &after);
        state.facts.insert(*origin, after);
        state.update_hosted(*origin, keys);
    }

    fn count_change(&mut self, scope: &Scope) {
        self.change_count += 1;
        let state = self.scopes.entry(scope.clone()).or_default();
        let previous = std::mem::replace(&mut state.last_change, self.change_count);
        self.by_last_change.remove(&previous);
        self.by_last_change.insert(self.change_count, scope.clone());
    }

    fn apply_intents(&mut self, change: &IntentChange) {
        self.count_change(&change.scope);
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
        state.changelog.record(by_key.keys().copied());
        let removed: BTreeSet<(&Key, Digest)> = change.removed.iter().map(|(key, digest)| (key, *digest)).collect();
        for (key, added) in by_key {
            let held = state.intents.remove(key);
            let goes = |version: &Signed<Intent>| removed.contains(&(key, version.digest()));
            let kept = held
                .iter()
                .flat_map(Siblings::versions)
                .filter(|version| !goes(version));
            let mut gone = held.iter().flat_map(Siblings::versions).filter(|version| goes(version));
            let is_collected = added.is_empty() && gone.any(|version| is_covered(version.value(), &state.floor));
            let after = Siblings::new(kept.chain(added).cloned().collect());
            state.sums.replace_object(held.as_ref(), after.as_ref());
            for version in held.iter().flat_map(Siblings::versions) {
                self.usages.remove(version);
            }
            for version in after.iter().flat_map(Siblings::versions) {
                self.usages.add(version);
            }
            state.tombstones += after.as_ref().map_or(0, Siblings::tombstones);
            state.tombstones -= held.as_ref().map_or(0, Siblings::tombstones);
            if after.is_none() || is_collected {
                state.reverted.remove(key);
            }
            state.intents.extend(after.map(|after| (key.clone(), after)));
        }
    }
}

#[cfg(test)]
mod tests;
