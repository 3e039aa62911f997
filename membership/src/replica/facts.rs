//! The facts that one node (their *origin*) has published in one scope: a domain, or the cluster's own state.
//!
//! The origin signs a summary of its facts, the *head*, and the stored facts always match exactly one head. A batch
//! either advances them atomically to its head or changes nothing. Heads are ordered by (epoch, seq, digest), and the
//! highest wins. Withdrawal markers below the head's *floor*, a sequence number, have been garbage-collected.

use std::collections::{BTreeMap, BTreeSet};

use super::gc;
use crate::record::batch::FactBatch;
use crate::record::hlc::Stamp;
use crate::record::signed::Signed;
use crate::record::{Digest, Fact, Head, Key};

/// A signed head and the facts that it covers.
#[derive(Debug, Clone)]
pub(crate) struct OriginFacts {
    pub(crate) head: Signed<Head>,
    /// The newest fact of each key, including withdrawal markers that are not garbage-collected yet.
    pub(crate) current: BTreeMap<Key, Signed<Fact>>,
    /// The total signed size of `current`.
    bytes: usize,
}

/// How a batch changes the stored facts of its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FactChange {
    /// The resulting head.
    pub head: Signed<Head>,
    /// Facts to add, each replacing any fact with the same key.
    pub put: Vec<Signed<Fact>>,
    /// Keys whose facts are removed.
    pub removed: Vec<Key>,
}

/// How a batch relates to the stored facts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Judgement {
    /// Its head is the stored one, or older.
    Stale,
    /// It advances the stored facts to its head.
    Applies(FactChange),
    /// Its head is higher, but facts in between are missing.
    Gap,
}

/// Orders the heads of one origin and scope.
pub(crate) fn rank(head: &Signed<Head>) -> (u64, u64, Digest) {
    (head.value().epoch, head.value().seq, head.digest())
}

/// Whether a batch contradicts the stored facts of its origin.
///
/// In the same epoch, that means two heads with one seq, a broken digest chain, or a newer head with an old fact that
/// differs from the stored one. In a higher epoch, it means that the republished set lost a newer stored fact.
pub(crate) fn forked(held: Option<&OriginFacts>, batch: &FactBatch) -> bool {
    let Some(held) = held else { return false };
    let (known, head) = (held.head.value(), batch.head().value());
    if known.epoch != head.epoch {
        return known.epoch < head.epoch && forgets(held, batch);
    }
    let twins = known.seq == head.seq && held.head.digest() != batch.head().digest();
    let differs = |fact: &Signed<Fact>| {
        let same = held.current.get(&fact.value().key);
        same.is_none_or(|same| same.digest() != fact.digest())
    };
    let contradicts = |fact: &&Signed<Fact>| match fact.value().seq {
        seq if seq == known.seq.saturating_add(1) => fact.value().previous != known.chain,
        seq => seq <= known.seq && known.seq < head.seq && differs(fact),
    };
    twins || newest(batch.facts()).into_values().any(|fact| contradicts(&fact))
}

/// Whether replacing the stored facts with `batch`, a full set from a higher epoch, would lose a fact. A stored fact is
/// lost if it is newer than the batch's fact for the same key or, if the batch lacks the key, newer than all its facts.
/// An older fact does not count, because it may have been withdrawn and its marker garbage-collected.
fn forgets(held: &OriginFacts, batch: &FactBatch) -> bool {
    let (head, set) = (batch.head().value(), newest(batch.facts()));
    let last = set.values().map(|fact| fact.value().stamp).max();
    let is_later = |fact: &Signed<Fact>| {
        let said = set.get(&fact.value().key).map(|same| same.value().stamp).or(last);
        said.is_some_and(|said| said < fact.value().stamp)
    };
    u64::try_from(set.len()) == Ok(head.count) && held.current.values().any(is_later)
}

/// `head` and `facts` are one branch of a fork. Returns a predicate for a fact of the other branch: whether this branch
/// may have withdrawn it and then garbage-collected the withdrawal marker. The predicate also compares timestamps,
/// because facts published from a restored disk reuse sequence numbers.
pub(crate) fn forgotten<'a>(head: &Head, facts: impl Iterator<Item = &'a Signed<Fact>>) -> impl Fn(&Fact) -> bool {
    let (epoch, floor) = (head.epoch, head.floor);
    let said: BTreeMap<&Key, Stamp> = facts.map(|fact| (&fact.value().key, fact.value().stamp)).collect();
    let last = said.values().max().copied();
    move |fact| {
        let is_below = floor > 0 && (fact.epoch, fact.seq) < (epoch, floor);
        is_below && Some(fact.stamp) < last && !said.contains_key(&fact.key)
    }
}

/// Returns those of an origin's `facts` that `held` has neither republished nor withdrawn. The `Seen` fact is excluded,
/// because it described the origin's previous disk.
pub(crate) fn missing<'a>(facts: impl Iterator<Item = &'a Signed<Fact>>, held: &OriginFacts) -> Vec<&'a Signed<Fact>> {
    let is_forgotten = forgotten(held.head.value(), held.current.values());
    let confirmed = gc::key();
    let is_missing = |fact: &&Signed<Fact>| {
        let fact = fact.value();
        let same = held.current.get(&fact.key);
        let is_later = same.is_none_or(|same| same.value().stamp < fact.stamp);
        fact.body.is_some() && fact.key != confirmed && is_later && !is_forgotten(fact)
    };
    facts.filter(is_missing).collect()
}

/// Checks a batch as a continuation of the stored facts, then as a full set.
pub(crate) fn judge(held: Option<&OriginFacts>, batch: &FactBatch) -> Judgement {
    if held.is_some_and(|held| rank(&held.head) >= rank(batch.head())) {
        return Judgement::Stale;
    }
    held.and_then(|held| continuation(held, batch))
        .or_else(|| whole(held, batch))
        .map_or(Judgement::Gap, Judgement::Applies)
}

fn continuation(held: &OriginFacts, batch: &FactBatch) -> Option<FactChange> {
    let (known, head) = (held.head.value(), batch.head().value());
    let follows = batch.facts().first().is_none_or(|fact| fact.value().seq > known.seq);
    if known.epoch != head.epoch || !follows || forked(Some(held), batch) {
        return None;
    }
    let put = newest(batch.facts());
    let expired = |fact: &Signed<Fact>| fact.value().body.is_none() && fact.value().seq < head.floor;
    let mut removed = Vec::new();
    let mut sum = known.set;
    let mut count = known.count;
    for fact in put.values() {
        match held.current.get(&fact.value().key) {
            Some(replaced) => sum = sum.minus(replaced.digest()),
            None => count = count.checked_add(1)?,
        }
        sum = sum.plus(fact.digest());
    }
    if head.floor > known.floor {
        for (key, fact) in held
            .current
            .iter()
            .filter(|(key, fact)| expired(fact) && !put.contains_key(key))
        {
            sum = sum.minus(fact.digest());
            count = count.checked_sub(1)?;
            removed.push(key.clone());
        }
    }
    let put = put.into_values().cloned().collect();
    (sum == head.set && count == head.count).then(|| FactChange {
        head: batch.head().clone(),
        put,
        removed,
    })
}

fn whole(held: Option<&OriginFacts>, batch: &FactBatch) -> Option<FactChange> {
    let head = batch.head().value();
    let set = newest(batch.facts());
    let sum = sum(set.values().copied());
    if set.len() != batch.facts().len() || u64::try_from(set.len()) != Ok(head.count) || sum != head.set {
        return None;
    }
    let known = held.map(|held| &held.current);
    let differs = |fact: &Signed<Fact>| {
        known
            .and_then(|known| known.get(&fact.value().key))
            .is_none_or(|same| same.digest() != fact.digest())
    };
    let keys: BTreeSet<_> = set.keys().copied().collect();
    let removed = known
        .into_iter()
        .flat_map(BTreeMap::keys)
        .filter(|key| !keys.contains(key))
        .cloned()
        .collect();
    let put = set.into_values().filter(|fact| differs(fact)).cloned().collect();
    Some(FactChange {
        head: batch.head().clone(),
        put,
        removed,
    })
}

/// The last fact of each key. `facts` must be in ascending order.
fn newest(facts: &[Signed<Fact>]) -> BTreeMap<&Key, &Signed<Fact>> {
    facts.iter().map(|fact| (&fact.value().key, fact)).collect()
}

/// The sum of the digests of some facts.
pub(crate) fn sum<'a>(facts: impl Iterator<Item = &'a Signed<Fact>>) -> Digest {
    facts.fold(Digest::default(), |sum, fact| sum.plus(fact.digest()))
}

impl OriginFacts {
    /// Wraps facts that match `head`.
    pub(crate) fn of(head: Signed<Head>, current: BTreeMap<Key, Signed<Fact>>) -> Self {
        let bytes = current.values().map(|fact| fact.raw().len()).sum();
        Self { head, current, bytes }
    }

    /// Returns the facts after applying a change.
    pub(crate) fn change(held: Option<Self>, change: &FactChange) -> Self {
        let bytes = Self::bytes_after(held.as_ref(), change);
        let mut current = held.map(|held| held.current).unwrap_or_default();
        for key in &change.removed {
            current.remove(key);
        }
        current.extend(change.put.iter().map(|fact| (fact.value().key.clone(), fact.clone())));
        Self {
            head: change.head.clone(),
            current,
            bytes,
        }
    }

    /// The total signed size of the current facts.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The total signed size that the set would have after a change.
    pub(crate) fn bytes_after(held: Option<&Self>, change: &FactChange) -> usize {
        let size = |key: &Key| {
            held.and_then(|held| held.current.get(key))
                .map_or(0, |fact| fact.raw().len())
        };
        let put = &change.put;
        let gone: usize = change
            .removed
            .iter()
            .chain(put.iter().map(|fact| &fact.value().key))
            .map(size)
            .sum();
        let come: usize = put.iter().map(|fact| fact.raw().len()).sum();
        (held.map_or(0, |held| held.bytes) + come).saturating_sub(gone)
    }

    /// The current facts after `seq`, in ascending order; all of them for zero.
    pub(crate) fn after(&self, seq: u64) -> Vec<Signed<Fact>> {
        let mut facts: Vec<_> = self
            .current
            .values()
            .filter(|fact| fact.value().seq > seq)
            .cloned()
            .collect();
        facts.sort_unstable_by_key(|fact| fact.value().seq);
        facts
    }
}
