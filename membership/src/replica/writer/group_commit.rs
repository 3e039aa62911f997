//! Group commit: builds several local batches for one transaction.
//!
//! The batches are not merged until they are committed, so this module tracks the state that each needs from its
//! predecessors: fact chains, used counters and quota usage.

use std::collections::{BTreeMap, BTreeSet};

use super::{AuthorError, Authored, Chain, Write, change, check_keys, check_size, context, last_counter};
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, FactBatch, IntentBatch};
use crate::record::hlc::Stamp;
use crate::record::signed::{Signed, Signer};
use crate::record::{Dot, Intent, Key};
use crate::replica::facts::{Judgement, OriginFacts, judge};
use crate::replica::{Change, Replica};

/// One group commit of this node. Its batches must be merged in creation order. If the commit fails, the group is
/// discarded and the next one starts from the same state.
#[derive(Debug, Default)]
pub struct Turn {
    said: BTreeMap<Scope, OriginFacts>,
    wrote: BTreeSet<(Scope, Key)>,
    /// The last counter used in any scope.
    counter: u64,
    versions: usize,
    version_bytes: usize,
}

impl Turn {
    /// Whether the group has no batches. In a non-empty group, a quota may refuse a write that would fit later, because
    /// replaced records still count until the group is merged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.said.is_empty() && self.wrote.is_empty()
    }

    /// Whether this group writes the object. A second write must see the first, so it has to wait for a later group.
    #[must_use]
    pub fn has_written(&self, scope: &Scope, key: &Key) -> bool {
        !self.wrote.is_empty() && self.wrote.contains(&(scope.clone(), key.clone()))
    }

    /// Like [`writer::facts`], continuing after this group's earlier batches.
    ///
    /// [`writer::facts`]: super::facts
    pub fn facts(
        &mut self,
        replica: &Replica,
        signer: &dyn Signer,
        scope: &Scope,
        writes: Vec<Write>,
        stamp: Stamp,
    ) -> Result<Authored, AuthorError> {
        check_keys(&writes)?;
        let held = self.said.get(scope).or_else(|| replica.origin(scope, signer.id()));
        let mut chain = Chain::after(signer, scope, held);
        let first = chain.head.seq.saturating_add(1);
        // Keep timestamps increasing even if the clock went back across a restart.
        let last = chain.current.values().map(|fact| fact.value().stamp).max();
        let stamp = last.filter(|last| *last >= stamp).map_or(stamp, Stamp::next);
        for Write { key, body } in writes {
            chain.say(key, body, stamp)?;
        }
        chain.forget_withdrawn(first);
        check_size(chain.facts.iter().map(|fact| fact.raw().len()).sum())?;
        let bytes = chain.current.values().map(|fact| fact.raw().len()).sum::<usize>();
        let (more, more_bytes) = self.grown(replica, signer.id(), scope);
        if !replica.may_say(signer.id(), scope, chain.current.len() + more, bytes + more_bytes) {
            return Err(AuthorError::FullOfFacts);
        }
        let batch = chain.finish()?;
        let change = follow(held, &batch)?;
        let said = OriginFacts::of(batch.head().clone(), chain.current);
        self.said.insert(scope.clone(), said);
        Ok(Authored {
            batch: Batch::Facts(batch),
            change,
            dots: Vec::new(),
        })
    }

    /// The number and size of the facts that this group adds in other scopes.
    fn grown(&self, replica: &Replica, node: NodeId, scope: &Scope) -> (usize, usize) {
        let others = self.said.iter().filter(|(of, _)| *of != scope);
        others.fold((0, 0), |(facts, bytes), (of, said)| {
            let held = replica.origin(of, node);
            let (before, bytes_before) = held.map_or((0, 0), |held| (held.current.len(), held.bytes()));
            (
                facts + said.current.len().saturating_sub(before),
                bytes + said.bytes().saturating_sub(bytes_before),
            )
        })
    }

    /// Like [`writer::intents`], continuing after this group's earlier batches, which must not write the same objects.
    ///
    /// [`writer::intents`]: super::intents
    pub fn intents(
        &mut self,
        replica: &Replica,
        signer: &dyn Signer,
        scope: &Scope,
        author: &str,
        writes: Vec<Write>,
        stamp: Stamp,
    ) -> Result<Authored, AuthorError> {
        check_keys(&writes)?;
        if writes.iter().any(|write| self.has_written(scope, &write.key)) {
            return Err(AuthorError::Behind);
        }
        let writer = signer.id();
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
            versions.push(Signed::sign(intent, signer).map_err(|error| AuthorError::Record(key, error))?);
        }
        let bytes = versions.iter().map(|version| version.raw().len()).sum::<usize>();
        check_size(bytes)?;
        let (all, all_bytes) = (self.versions + versions.len(), self.version_bytes + bytes);
        let adds = versions.iter().any(|version| version.value().body.is_some());
        if adds && !replica.may_add(writer, all, all_bytes) {
            return Err(AuthorError::FullOfObjects);
        }
        let dots: Vec<_> = versions
            .iter()
            .map(|version| (version.value().key.clone(), version.value().dot))
            .collect();
        let batch = Batch::Intents(IntentBatch::new(scope.clone(), versions)?);
        let change = change(replica, &batch)?;
        (self.counter, self.versions, self.version_bytes) = (counter, all, all_bytes);
        self.wrote
            .extend(dots.iter().map(|(key, _)| (scope.clone(), key.clone())));
        Ok(Authored { batch, change, dots })
    }
}

/// The change that `batch` makes to `held`, the state after the group's earlier batches.
fn follow(held: Option<&OriginFacts>, batch: &FactBatch) -> Result<Change, AuthorError> {
    match judge(held, batch) {
        Judgement::Applies(change) => Ok(Change::Facts(change)),
        Judgement::Stale | Judgement::Gap => Err(AuthorError::Behind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::{Host, domain, stamp, write};
    use crate::store::{Durable, Store};

    /// Builds several fact and object batches in each of two scopes.
    fn make(turn: &mut Turn, replica: &Replica, host: &Host, text: &str) -> Vec<Authored> {
        let mut made = Vec::new();
        for name in ["a", "b", "c"] {
            for scope in [domain("red"), domain("blue")] {
                let writes = || vec![write(name, Some(text)), write("gone", None)];
                made.push(turn.facts(replica, host, &scope, writes(), stamp(5)).unwrap());
                let writes = vec![write(name, Some(text))];
                made.push(turn.intents(replica, host, &scope, "x", writes, stamp(5)).unwrap());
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
            let made = make(&mut Turn::default(), &replica, &host, text);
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
    fn object_is_written_at_most_once_per_group() {
        let (host, red, replica) = (Host::new(1), domain("red"), Replica::default());
        let mut turn = Turn::default();
        let mut wants = |scope: &Scope| turn.intents(&replica, &host, scope, "x", vec![write("a", None)], stamp(1));
        assert!(wants(&red).is_ok());
        assert_eq!(wants(&red), Err(AuthorError::Behind));
        assert!(wants(&domain("blue")).is_ok());
        assert!(turn.has_written(&red, &Key::new("K", "a")) && !turn.has_written(&red, &Key::new("K", "b")));
    }

    /// Otherwise peers would treat a withdrawn fact as lost, and ask the node to republish it.
    #[test]
    fn timestamps_increase_when_clock_goes_back() {
        let (host, scope, mut replica) = (Host::new(1), domain("red"), Replica::default());
        host.says(&mut replica, &scope, 9_000, vec![write("a", Some("1"))]);
        host.says(
            &mut replica,
            &scope,
            1_000,
            vec![write("a", None), write("b", Some("2"))],
        );
        let held = replica.origin(&scope, host.id()).unwrap();
        assert!(held.current.values().all(|fact| fact.value().stamp > stamp(9_000)));
    }
}
