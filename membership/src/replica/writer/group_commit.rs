//! Group commit: builds several batches of this node's writes, to be written to disk in one transaction.
//!
//! The replica does not include the batches until they are committed. This module therefore tracks what each batch
//! needs to know about the earlier ones: the resulting facts, the write counters used and the quota used.

use std::collections::{BTreeMap, BTreeSet};

use super::{AuthorError, Authored, FactChainBuilder, Write, change, check_keys, check_size, context, last_counter};
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch, IntentBatch};
use crate::record::hlc::Stamp;
use crate::record::signed::{Signed, Signer};
use crate::record::{Dot, Intent, Key};
use crate::replica::facts::{BatchVerdict, FactChange, OriginFacts, judge};
use crate::replica::{Change, Replica};

/// A group of this node's write batches that go to disk in one transaction. They must be merged into the replica in the
/// order of their creation. If the transaction fails, the group is discarded and the next starts from the same state.
#[derive(Debug, Default)]
pub struct GroupCommit {
    pending_facts: BTreeMap<Scope, PendingFacts>,
    written_objects: BTreeSet<(Scope, Key)>,
    /// The highest write counter that the group's object writes have used.
    counter: u64,
    versions: usize,
    version_bytes: usize,
}

/// The group's writes to this node's facts in one scope. The facts are copied only if it has several.
#[derive(Debug, Default)]
struct PendingFacts {
    /// The facts before `last`, unless they are the replica's.
    copy: Option<OriginFacts>,
    last: Option<FactChange>,
    /// The number and size of the facts after all writes.
    count: usize,
    bytes: usize,
}

impl GroupCommit {
    /// Whether the group has no batches yet. If it has some, a write that is refused for lack of quota may fit in the
    /// next group, because the records that this group replaces count until it is merged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending_facts.is_empty() && self.written_objects.is_empty()
    }

    /// Whether this group already writes the object. A second write must supersede the first, so it has to wait for a
    /// later group.
    #[must_use]
    pub fn has_written(&self, scope: &Scope, key: &Key) -> bool {
        !self.written_objects.is_empty() && self.written_objects.contains(&(scope.clone(), key.clone()))
    }

    /// Adds to the group a signed batch that publishes or withdraws facts of this node. The facts are numbered after
    /// those of the group's earlier batches.
    pub fn facts(
        &mut self,
        replica: &Replica,
        signer: &dyn Signer,
        scope: &Scope,
        writes: Vec<Write>,
        stamp: Stamp,
    ) -> Result<Authored, AuthorError> {
        check_keys(&writes)?;
        let stored = replica.origin(scope, signer.id());
        if let Some(pending) = self.pending_facts.get_mut(scope)
            && let Some(last) = pending.last.take()
        {
            pending.copy = Some(OriginFacts::apply(
                pending.copy.take().or_else(|| stored.cloned()),
                &last,
            ));
        }
        let held = self
            .pending_facts
            .get(scope)
            .map_or(stored, |pending| pending.copy.as_ref());
        let mut chain = FactChainBuilder::after(signer, scope, held);
        let first = chain.head.seq.saturating_add(1);
        // Keep timestamps increasing even if the clock went back across a restart.
        let last = chain.current.iter().map(|fact| fact.value().stamp).max();
        let stamp = last.filter(|last| *last >= stamp).map_or(stamp, Stamp::next);
        for Write { key, body } in writes {
            chain.append(key, body, stamp)?;
        }
        chain.drop_withdrawal_markers(first);
        check_size(chain.facts.iter().map(|fact| fact.raw().len()).sum())?;
        let (count, bytes) = (chain.current.len(), chain.bytes());
        let (more, more_bytes) = self.growth_in_other_scopes(replica, signer.id(), scope);
        if !replica.quota_allows_facts(signer.id(), scope, count + more, bytes + more_bytes) {
            return Err(AuthorError::FullOfFacts);
        }
        let batch = chain.finish()?;
        let change = plan_change(held, &batch)?;
        let pending = self.pending_facts.entry(scope.clone()).or_default();
        (pending.last, pending.count, pending.bytes) = (Some(change.clone()), count, bytes);
        Ok(Authored {
            batch: Batch::Facts(batch),
            change: Change::Facts(change),
            dots: Vec::new(),
        })
    }

    /// The number and size of the facts that this group adds outside `scope`, which count towards the same quota.
    fn growth_in_other_scopes(&self, replica: &Replica, node: NodeId, scope: &Scope) -> (usize, usize) {
        let others = self.pending_facts.iter().filter(|(of, _)| *of != scope);
        others.fold((0, 0), |(facts, bytes), (of, pending)| {
            let held = replica.origin(of, node);
            let (before, bytes_before) = held.map_or((0, 0), |held| (held.current.len(), held.bytes()));
            (
                facts + pending.count.saturating_sub(before),
                bytes + pending.bytes.saturating_sub(bytes_before),
            )
        })
    }

    /// Adds to the group a signed batch that writes or deletes objects. Fails if an earlier batch of the group writes
    /// one of the same objects.
    pub fn intents(
        &mut self,
        replica: &Replica,
        signer: &dyn Signer,
        scope: &Scope,
        author: &str,
        writes: Vec<Write>,
        stamp: Stamp,
    ) -> Result<Authored, AuthorError> {
        let draft = self.draft(replica, signer.id(), scope, author, writes, stamp)?;
        self.add(replica, draft.sign(signer)?)
    }

    /// The first step of [`Self::intents`]. Nothing else may join the group until the signed draft is added.
    pub(crate) fn draft(
        &self,
        replica: &Replica,
        writer: NodeId,
        scope: &Scope,
        author: &str,
        writes: Vec<Write>,
        stamp: Stamp,
    ) -> Result<Draft, AuthorError> {
        check_keys(&writes)?;
        if writes.iter().any(|write| self.has_written(scope, &write.key)) {
            return Err(AuthorError::Behind);
        }
        let last = last_counter(replica, scope, writer, stamp);
        let mut counter = last.max(stamp.millis).max(self.counter);
        let mut versions = Vec::new();
        for Write { key, body } in writes {
            counter = counter.saturating_add(1);
            let dot = Dot { writer, counter };
            let intent = Intent {
                scope: scope.clone(),
                context: context(replica, scope, &key, dot),
                dot,
                stamp,
                author: author.into(),
                key: key.clone(),
                body,
            };
            versions.push(intent);
        }
        Ok(Draft {
            scope: scope.clone(),
            versions,
        })
    }

    pub(crate) fn add(&mut self, replica: &Replica, signed: IntentBatch) -> Result<Authored, AuthorError> {
        let (scope, versions) = (&signed.scope().clone(), signed.versions());
        let last = versions.iter().map(|version| version.value().dot).max();
        let Dot { writer, counter } = last.ok_or(AuthorError::Empty)?;
        let bytes = versions.iter().map(|version| version.raw().len()).sum::<usize>();
        let (all, all_bytes) = (self.versions + versions.len(), self.version_bytes + bytes);
        let adds = versions.iter().any(|version| version.value().body.is_some());
        if adds && !replica.quota_allows_versions(writer, all, all_bytes) {
            return Err(AuthorError::FullOfObjects);
        }
        if adds && !replica.share_allows_versions(writer, scope, all, all_bytes) {
            return Err(AuthorError::DomainFull);
        }
        let dots: Vec<_> = versions
            .iter()
            .map(|version| (version.value().key.clone(), version.value().dot))
            .collect();
        let batch = Batch::Intents(signed);
        let change = change(replica, &batch)?;
        (self.counter, self.versions, self.version_bytes) = (counter, all, all_bytes);
        self.written_objects
            .extend(dots.iter().map(|(key, _)| (scope.clone(), key.clone())));
        Ok(Authored { batch, change, dots })
    }
}

/// Object versions that lack only their signatures. Signing takes long, and needs no access to the replica.
pub(crate) struct Draft {
    scope: Scope,
    versions: Vec<Intent>,
}

impl Draft {
    pub(crate) fn sign(self, signer: &dyn Signer) -> Result<IntentBatch, AuthorError> {
        let mut versions = Vec::new();
        for intent in self.versions {
            let key = intent.key.clone();
            versions.push(Signed::sign(intent, signer).map_err(|error| AuthorError::Record(key, error))?);
        }
        check_size(versions.iter().map(|version| version.raw().len()).sum())?;
        Ok(IntentBatch::new(self.scope, versions)?)
    }
}

/// The change that `batch` makes to `held`, which is this node's facts after the earlier batches of the same commit.
fn plan_change(held: Option<&OriginFacts>, batch: &FactBatch) -> Result<FactChange, AuthorError> {
    match judge(held, batch) {
        BatchVerdict::Applies(change) => Ok(change),
        BatchVerdict::Stale | BatchVerdict::Gap => Err(AuthorError::Behind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::{Host, domain, stamp, write};
    use crate::store::{Durable, Store};

    /// Adds several batches of facts and of objects to the group `commit`, in each of two domains.
    fn make(commit: &mut GroupCommit, replica: &Replica, host: &Host, text: &str) -> Vec<Authored> {
        let mut made = Vec::new();
        for name in ["a", "b", "c"] {
            for scope in [domain("red"), domain("blue")] {
                let writes = || vec![write(name, Some(text)), write("gone", None)];
                made.push(commit.facts(replica, host, &scope, writes(), stamp(5)).unwrap());
                let writes = vec![write(name, Some(text))];
                made.push(commit.intents(replica, host, &scope, "x", writes, stamp(5)).unwrap());
            }
        }
        made
    }

    #[test]
    fn group_commit_equals_sequential_writes() {
        let (host, dir) = (Host::new(1), tempfile::tempdir().unwrap());
        let store = Store::open(&dir.path().join("store")).unwrap();
        let mut replica = Replica::default();
        let mut counters = BTreeSet::new();
        for text in ["1", "2"] {
            let made = make(&mut GroupCommit::default(), &replica, &host, text);
            let changes: Vec<_> = made.iter().map(|made| made.change.clone()).collect();
            store.commit(&changes, Durable::Before).unwrap();
            for made in made {
                let merged = replica.merge(&made.batch).expect("no gap");
                assert_eq!((merged.change, merged.forked), (Some(made.change), None));
                let scope = made.batch.scope().clone();
                counters.extend(made.dots.iter().map(|(_, dot)| (scope.clone(), dot.counter)));
            }
        }
        assert_eq!(counters.len(), 2 * 6, "no counter is reused");
        let head = replica.head(&domain("red"), host.id()).unwrap();
        assert_eq!((head.epoch, head.seq), (1, 2 * 6));
        let loaded = store.load(host.id()).unwrap().replica;
        assert_eq!(loaded.root_of_roots(), replica.root_of_roots());
    }

    #[test]
    fn second_write_to_an_object_in_one_group_commit_is_refused() {
        let (host, red, replica) = (Host::new(1), domain("red"), Replica::default());
        let mut turn = GroupCommit::default();
        let mut wants = |scope: &Scope| turn.intents(&replica, &host, scope, "x", vec![write("a", None)], stamp(1));
        assert!(wants(&red).is_ok());
        assert_eq!(wants(&red), Err(AuthorError::Behind));
        assert!(wants(&domain("blue")).is_ok());
        assert!(turn.has_written(&red, &Key::new("K", "a")) && !turn.has_written(&red, &Key::new("K", "b")));
    }

    /// If a withdrawal had an older timestamp than the fact that it withdraws, peers would consider the fact lost and
    /// ask the node to republish it.
    #[test]
    fn fact_timestamps_increase_even_when_the_clock_goes_back() {
        let (host, scope, mut replica) = (Host::new(1), domain("red"), Replica::default());
        host.write_facts(&mut replica, &scope, 9_000, vec![write("a", Some("1"))]);
        host.write_facts(
            &mut replica,
            &scope,
            1_000,
            vec![write("a", None), write("b", Some("2"))],
        );
        let held = replica.origin(&scope, host.id()).unwrap();
        assert!(held.current.values().all(|fact| fact.value().stamp > stamp(9_000)));
    }
}
