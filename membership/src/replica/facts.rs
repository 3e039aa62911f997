//! Stores and merges the facts that one node has published in one domain, or in the cluster-wide data.
//!
//! With each batch of facts, the node signs a summary of all its current facts, the *head*. The stored facts always
//! match exactly one head: a batch either brings them up to its own head, or changes nothing. Of two heads, the one
//! with the higher epoch (generation), then sequence number, then hash wins. A withdrawn fact leaves a marker, until
//! the node raises the sequence number `floor` in its head above it.

use std::collections::{BTreeMap, BTreeSet};

use super::gc;
use crate::record::batch::FactBatch;
use crate::record::hlc::Stamp;
use crate::record::signed::Signed;
use crate::record::{Digest, Fact, Head, Key};

/// One node's facts, with the summary (`head`) that the node signed for exactly these facts.
#[derive(Debug, Clone)]
pub(crate) struct OriginFacts {
    pub(crate) head: Signed<Head>,
    /// The newest fact under each key. A withdrawn fact stays as a marker without a body until it is garbage-collected.
    pub(crate) current: BTreeMap<Key, Signed<Fact>>,
    /// The total size of the facts in `current`, including signatures.
    bytes: usize,
}

/// How a batch changes the stored facts of the node that published it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FactChange {
    /// The node's signed summary of its facts after the change.
    pub head: Signed<Head>,
    /// Facts to add, each replacing any fact with the same key.
    pub put: Vec<Signed<Fact>>,
    /// Keys whose facts are removed.
    pub removed: Vec<Key>,
}

/// Whether a received batch of facts can be applied to the facts already stored for the same node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BatchVerdict {
    /// The batch is no newer than the stored facts.
    Stale,
    /// The batch is newer than the stored facts, and applying it makes this change.
    Applies(FactChange),
    /// The batch is newer, but cannot be applied because facts published before it are missing.
    Gap,
}

/// The sort key that decides which of two signed summaries of a node's facts is newer.
pub(crate) fn rank(head: &Signed<Head>) -> (u64, u64, Digest) {
    (head.value().epoch, head.value().seq, head.digest())
}

/// Whether a batch contradicts the facts stored for the same node, as after that node's disk was restored or copied.
///
/// Within one epoch (generation of the node's facts), each of these is a contradiction:
///
/// * The batch and the stored facts end at the same sequence number, but their signed summaries differ.
/// * The fact that directly follows the stored ones names a different predecessor.
/// * The batch is newer, but includes an old fact that differs from the stored one.
///
/// A batch from a later epoch contradicts the stored facts if it would lose one of them.
pub(crate) fn is_fork(held: Option<&OriginFacts>, batch: &FactBatch) -> bool {
    let Some(held) = held else { return false };
    let (known, head) = (held.head.value(), batch.head().value());
    if known.epoch != head.epoch {
        return known.epoch < head.epoch && loses_facts(held, batch);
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

/// Whether a stored fact would be lost by accepting `batch`, in which a node republished all its facts.
///
/// A stored fact is lost if it is newer than the batch's fact with the same key. If the batch lacks that key, the fact
/// is lost only if it is newer than the whole batch: an older one may have been withdrawn and garbage-collected.
fn loses_facts(held: &OriginFacts, batch: &FactBatch) -> bool {
    let (head, set) = (batch.head().value(), newest(batch.facts()));
    let last = set.values().map(|fact| fact.value().stamp).max();
    let is_later = |fact: &Signed<Fact>| {
        let stamp = set.get(&fact.value().key).map(|same| same.value().stamp).or(last);
        stamp.is_some_and(|stamp| stamp < fact.value().stamp)
    };
    u64::try_from(set.len()) == Ok(head.count) && held.current.values().any(is_later)
}

/// Returns a test for whether a fact may have been withdrawn, although no withdrawal marker is left to show it.
///
/// After a disk restore, a node's facts exist in two diverging copies. `head` and `facts` are the copy that may have
/// garbage-collected the marker, and the tested fact is from the other copy. The test also compares timestamps, because
/// a restored node reuses sequence numbers.
pub(crate) fn withdrawn_below_floor<'a>(
    head: &Head,
    facts: impl Iterator<Item = &'a Signed<Fact>>,
) -> impl Fn(&Fact) -> bool {
    let (epoch, floor) = (head.epoch, head.floor);
    let stamps: BTreeMap<&Key, Stamp> = facts.map(|fact| (&fact.value().key, fact.value().stamp)).collect();
    let last = stamps.values().max().copied();
    move |fact| {
        let is_below = floor > 0 && (fact.epoch, fact.seq) < (epoch, floor);
        is_below && Some(fact.stamp) < last && !stamps.contains_key(&fact.key)
    }
}

/// Returns those of a node's earlier `facts` and withdrawals that its current facts, `held`, have neither repeated nor
/// superseded. Skips the node's garbage collection state (`Seen`), which described its disk before the restore.
pub(crate) fn missing<'a>(facts: impl Iterator<Item = &'a Signed<Fact>>, held: &OriginFacts) -> Vec<&'a Signed<Fact>> {
    let is_forgotten = withdrawn_below_floor(held.head.value(), held.current.values());
    let confirmed = gc::key();
    let is_missing = |fact: &&Signed<Fact>| {
        let fact = fact.value();
        let same = held.current.get(&fact.key);
        let is_later = same.is_none_or(|same| same.value().stamp < fact.stamp);
        fact.key != confirmed && is_later && !is_forgotten(fact)
    };
    facts.filter(is_missing).collect()
}

/// Decides whether a batch can be applied: either as an update to the node's stored facts, or as a complete set that
/// replaces them.
pub(crate) fn judge(held: Option<&OriginFacts>, batch: &FactBatch) -> BatchVerdict {
    if held.is_some_and(|held| rank(&held.head) >= rank(batch.head())) {
        return BatchVerdict::Stale;
    }
    held.and_then(|held| continuation(held, batch))
        .or_else(|| full_set(held, batch))
        .map_or(BatchVerdict::Gap, BatchVerdict::Applies)
}

fn continuation(held: &OriginFacts, batch: &FactBatch) -> Option<FactChange> {
    let (known, head) = (held.head.value(), batch.head().value());
    let follows = batch.facts().first().is_none_or(|fact| fact.value().seq > known.seq);
    if known.epoch != head.epoch || !follows || is_fork(Some(held), batch) {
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

fn full_set(held: Option<&OriginFacts>, batch: &FactBatch) -> Option<FactChange> {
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

/// The last fact under each key. `facts` must be in ascending order of sequence number.
fn newest(facts: &[Signed<Fact>]) -> BTreeMap<&Key, &Signed<Fact>> {
    facts.iter().map(|fact| (&fact.value().key, fact)).collect()
}

/// A checksum of `facts` that does not depend on their order: the sum of their hashes.
pub(crate) fn sum<'a>(facts: impl Iterator<Item = &'a Signed<Fact>>) -> Digest {
    facts.fold(Digest::default(), |sum, fact| sum.plus(fact.digest()))
}

impl OriginFacts {
    /// Applies `change` to a node's stored facts, `held`, and returns the result.
    pub(crate) fn apply(held: Option<Self>, change: &FactChange) -> Self {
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

    /// The total size of the node's stored facts, including signatures.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The total size that a node's stored facts, `held`, would have after `change`.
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

    /// The stored facts with a sequence number above `seq`, in ascending order. Zero selects all of them.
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
