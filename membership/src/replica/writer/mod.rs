//! Turns this node's writes of facts and objects into numbered and signed batches.
//!
//! This module does no I/O. The caller must write a batch to disk before merging or sending it. Batches that go to disk
//! in one transaction are built with one [`GroupCommit`].

mod group_commit;

use std::collections::{BTreeMap, BTreeSet};

pub use self::group_commit::GroupCommit;
use super::facts::{OriginFacts, missing, rank, sum, withdrawn_below_floor};
use super::{Change, FACT_BYTES_MAX, FACTS_MAX, Replica, Siblings, VERSION_BYTES_MAX, VERSIONS_MAX, gc, hosted};
pub use crate::compat::replica_writer::*;
use crate::id::{NodeId, Scope};
use crate::record::batch::{Batch, BatchError, FactBatch};
use crate::record::hlc::Stamp;
use crate::record::signed::{Signed, SignedError, Signer};
use crate::record::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, Body, Digest, Dot, Fact, Head, Intent, Key, VersionVector};

/// A request to set or remove one fact or object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The key of the fact or object to write.
    pub key: Key,
    /// The new content. `None` withdraws the fact, or deletes the object.
    pub body: Option<Body>,
}

/// A signed batch of this node's own writes. First sync `change` to disk, then pass `batch` to [`Replicator`] as
/// [`Event::LocalBatch`].
///
/// [`Replicator`]: crate::sync::Sync
/// [`Event::LocalBatch`]: crate::sync::Event::LocalBatch
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authored {
    /// The batch to merge into the replica and send to peers.
    pub batch: Batch,
    /// The batch's effect on the replica, which must be on disk before the batch is merged or sent.
    pub change: Change,
    /// The key of each written object with the ID of its write (writer and counter), in order. Empty for facts.
    pub dots: Vec<(Key, Dot)>,
}

/// Why a batch of this node's writes could not be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthorError {
    /// Too many records for one batch.
    #[error("{0} records are more than the {max} of one batch", max = BATCH_RECORDS_MAX)]
    TooMany(usize),
    /// Too many bytes for one batch.
    #[error("{0} bytes are more than the {max} of one batch", max = BATCH_BYTES_MAX)]
    TooLarge(usize),
    /// The batch writes the same key twice.
    #[error("{0} is written twice in one batch")]
    Twice(Key),
    /// A record is too large to sign.
    #[error("{0}: {1}")]
    Record(Key, SignedError),
    /// The summary of this node's facts cannot be signed, or the batch is inconsistent.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The replica lacks this node's latest writes.
    #[error("this node's earlier writes are missing")]
    Behind,
    /// This node's facts in one domain, or its cluster-wide facts, would exceed [`SET_BYTES_MAX`].
    #[error("{0} bytes of facts are more than the {SET_BYTES_MAX} that a host may have in one scope")]
    Full(usize),
    /// This node's facts would exceed its total storage quota.
    #[error(
        "this node has reached its quota of facts, {FACTS_MAX} or {FACT_BYTES_MAX} bytes in all domains; detach \
         endpoints or move them to another host"
    )]
    FullOfFacts,
    /// The objects that this node has written nearly fill its storage quota.
    #[error(
        "this node has nearly reached its quota of written objects, {VERSIONS_MAX} or {VERSION_BYTES_MAX} bytes in \
         all domains; peers would drop its oldest writes: delete some, or write through another node"
    )]
    FullOfObjects,
    /// The domain's objects fill its share of this node's storage quota.
    #[error("this domain has used its share of the objects that a node can store: delete some")]
    DomainFull,
    /// The batch has no writes.
    #[error("a batch without records")]
    Empty,
}

/// Maximum size of a node's facts in one domain (or cluster-wide), so that a peer can receive them all at once.
pub const SET_BYTES_MAX: usize = 3 * 1024 * 1024;

/// How far this node's write counter may plausibly be ahead of the clock, which it follows in milliseconds. If an
/// object version claims to have seen a write of this node with a higher counter, the claim is ignored as forged. One
/// day allows for a clock that was set back.
pub(crate) const COUNTER_LEAD_MAX_MILLIS: u64 = 24 * 60 * 60 * 1_000;

/// A withdrawn fact leaves a marker. The markers are dropped once there are more than this many, and they make up more
/// than half of the node's facts in the domain.
const WITHDRAWAL_MARKERS_KEPT: usize = 64;

/// Builds a signed batch that publishes or withdraws facts of this node. `replica` must contain all the node's earlier
/// batches.
pub fn facts(
    replica: &Replica,
    signer: &dyn Signer,
    scope: &Scope,
    writes: Vec<Write>,
    stamp: Stamp,
) -> Result<Authored, AuthorError> {
    GroupCommit::default().facts(replica, signer, scope, writes, stamp)
}

/// Recovers this node's own facts from a peer's copy, `theirs`, as after a disk restore ([`Effect::Reclaim`]).
///
/// Merges the peer's copy with the local one; for each key, the later timestamp wins. A fact is omitted if the peer's
/// copy may have withdrawn it and garbage-collected the withdrawal. The result is republished in an epoch (generation)
/// above that of both copies.
///
/// If the local copy is at least as new, only the facts that it lacks are republished; returns `None` if it lacks none.
///
/// [`Effect::Reclaim`]: crate::sync::Effect::Reclaim
pub fn reclaim(replica: &Replica, signer: &dyn Signer, theirs: &FactBatch) -> Result<Option<Authored>, AuthorError> {
    let Head { scope, epoch, .. } = theirs.head().value();
    let held = replica.origin(scope, signer.id());
    if let Some(held) = held.filter(|held| rank(&held.head) >= rank(theirs.head())) {
        return republish_missing(replica, signer, held, theirs);
    }
    let epoch = held
        .map_or(0, |held| held.head.value().epoch)
        .max(*epoch)
        .saturating_add(1);
    let is_forgotten = withdrawn_below_floor(theirs.head().value(), theirs.facts().iter());
    let mut latest: BTreeMap<&Key, &Signed<Fact>> = BTreeMap::new();
    for fact in held
        .into_iter()
        .flat_map(|held| held.current.values())
        .filter(|fact| !is_forgotten(fact.value()))
        .chain(theirs.facts())
    {
        let known = latest.entry(&fact.value().key).or_insert(fact);
        if fork_order(known) < fork_order(fact) {
            *known = fact;
        }
    }
    // Drop the markers of withdrawn facts if the merged facts would exceed the size limit with them.
    let bytes: usize = latest.values().map(|fact| fact.raw().len()).sum();
    if bytes > SET_BYTES_MAX {
        latest.retain(|_, fact| fact.value().body.is_some());
    }
    let mut chain = FactChainBuilder::empty(signer, scope.clone(), epoch);
    // A non-zero `floor` says that markers of withdrawn facts were garbage-collected. Carry that over, so that a later
    // recovery from an older disk does not bring those facts back.
    let has_forgotten = theirs.head().value().floor > 0 || held.is_some_and(|held| held.head.value().floor > 0);
    chain.head.floor = u64::from(has_forgotten);
    for fact in latest.into_values().map(Signed::value) {
        chain.append(fact.key.clone(), fact.body.clone(), fact.stamp)?;
    }
    finish_batch(replica, chain).map(Some)
}

fn finish_batch(replica: &Replica, mut chain: FactChainBuilder<'_>) -> Result<Authored, AuthorError> {
    let batch = Batch::Facts(chain.finish()?);
    let change = change(replica, &batch)?;
    Ok(Authored {
        batch,
        change,
        dots: Vec::new(),
    })
}

/// Republishes this node's facts that a peer's copy, `theirs`, has and the local copy lacks. That is needed if the node
/// published from a restored disk before it learned of its earlier facts.
fn republish_missing(
    replica: &Replica,
    signer: &dyn Signer,
    held: &OriginFacts,
    theirs: &FactBatch,
) -> Result<Option<Authored>, AuthorError> {
    let missing = missing(theirs.facts().iter(), held);
    if missing.is_empty() {
        return Ok(None);
    }
    let mut chain = FactChainBuilder::after(signer, &held.head.value().scope, Some(held));
    for fact in missing.into_iter().map(Signed::value) {
        chain.append(fact.key.clone(), fact.body.clone(), fact.stamp)?;
    }
    finish_batch(replica, chain).map(Some)
}

/// The sort key that decides which of two facts with the same key wins after a disk restore: by timestamp first.
fn fork_order(fact: &Signed<Fact>) -> impl Ord {
    (fact.value().stamp, fact.value().epoch, fact.value().seq, fact.digest())
}

/// Builds a batch of this node's facts. Each fact gets the next sequence number and the hash of the fact before it.
struct FactChainBuilder<'a> {
    signer: &'a dyn Signer,
    head: Head,
    /// The newest fact under each key, sorted by key.
    current: Vec<Signed<Fact>>,
    facts: Vec<Signed<Fact>>,
}

impl<'a> FactChainBuilder<'a> {
    fn empty(signer: &'a dyn Signer, scope: Scope, epoch: u64) -> Self {
        let [set, chain] = [Digest::default(); 2];
        let head = Head {
            origin: signer.id(),
            scope,
            epoch,
            floor: 0,
            seq: 0,
            count: 0,
            set,
            chain,
        };
        Self {
            signer,
            head,
            current: Vec::new(),
            facts: Vec::new(),
        }
    }

    /// Starts a batch that follows this node's stored facts, `held`, or its first batch if there are none.
    fn after(signer: &'a dyn Signer, scope: &Scope, held: Option<&OriginFacts>) -> Self {
        match held {
            Some(held) => Self {
                signer,
                head: held.head.value().clone(),
                current: held.current.values().cloned().collect(),
                facts: Vec::new(),
            },
            None => Self::empty(signer, scope.clone(), 1),
        }
    }

    fn append(&mut self, key: Key, body: Option<Body>, stamp: Stamp) -> Result<(), AuthorError> {
        let Head {
            origin,
            scope,
            epoch,
            seq,
            chain,
            ..
        } = self.head.clone();
        let seq = seq.saturating_add(1);
        let fact = Fact {
            origin,
            scope,
            epoch,
            seq,
            previous: chain,
            key: key.clone(),
            stamp,
            body,
        };
        let fact = Signed::sign(fact, self.signer).map_err(|error| AuthorError::Record(key.clone(), error))?;
        (self.head.seq, self.head.chain) = (seq, fact.digest());
        match self.current.binary_search_by(|held| held.value().key.cmp(&key)) {
            Ok(index) => self.current[index] = fact.clone(),
            Err(index) => self.current.insert(index, fact.clone()),
        }
        self.facts.push(fact);
        Ok(())
    }

    /// Garbage-collects the markers of withdrawn facts once enough have accumulated. Drops those with a sequence number
    /// below `first`, and publishes that number as `floor` so that peers drop them too.
    fn drop_withdrawal_markers(&mut self, first: u64) {
        let withdrawn = self.current.iter().filter(|fact| fact.value().body.is_none()).count();
        if withdrawn > WITHDRAWAL_MARKERS_KEPT && withdrawn > self.current.len() / 2 {
            self.head.floor = first;
            self.current
                .retain(|fact| fact.value().body.is_some() || fact.value().seq >= first);
        }
    }

    fn bytes(&self) -> usize {
        self.current.iter().map(|fact| fact.raw().len()).sum()
    }

    fn finish(&mut self) -> Result<FactBatch, AuthorError> {
        let bytes = self.bytes();
        if bytes > SET_BYTES_MAX {
            return Err(AuthorError::Full(bytes));
        }
        self.head.count = u64::try_from(self.current.len()).unwrap_or(u64::MAX);
        self.head.set = sum(self.current.iter());
        let head = Signed::sign(self.head.clone(), self.signer).map_err(BatchError::from)?;
        Ok(FactBatch::new(head, std::mem::take(&mut self.facts))?)
    }
}

/// Builds a signed batch that writes or deletes objects. Each write supersedes all stored versions of its object.
/// `author` is the API user who requested the writes.
pub fn intents(
    replica: &Replica,
    signer: &dyn Signer,
    scope: &Scope,
    author: &str,
    writes: Vec<Write>,
    stamp: Stamp,
) -> Result<Authored, AuthorError> {
    GroupCommit::default().intents(replica, signer, scope, author, writes, stamp)
}

/// Turns the write of an object that this node hosts into the write of the fact that carries it.
pub(crate) fn hosted(
    replica: &Replica,
    signer: &dyn Signer,
    scope: &Scope,
    author: &str,
    Write { key, body }: Write,
    stamp: Stamp,
) -> Result<Write, AuthorError> {
    let (writer, fact) = (signer.id(), hosted::fact_key(&key));
    if body.is_none() {
        return Ok(Write { key: fact, body });
    }
    let previous = replica.hosted(scope, &key).map(|it| it.visible().dot);
    let counter = stamp.millis.max(previous.map_or(0, |it| it.counter)).saturating_add(1);
    let intent = Intent {
        scope: scope.clone(),
        key: key.clone(),
        dot: Dot { writer, counter },
        context: VersionVector(previous.map(|it| (it.writer, it.counter)).into_iter().collect()),
        stamp,
        author: author.into(),
        body,
    };
    let version = Signed::sign(intent, signer).map_err(|error| AuthorError::Record(key, error))?;
    Ok(Write {
        key: fact,
        body: Some(hosted::fact_body(&version)),
    })
}

/// The highest write counter that this node has used in `scope`. A counter that other versions merely claim to have
/// seen is ignored if it is far ahead of the clock, since a forged one could exhaust the counter's range.
pub(crate) fn last_counter(replica: &Replica, scope: &Scope, writer: NodeId, stamp: Stamp) -> u64 {
    let promised = gc::own_statement(replica, scope, writer).map_or(0, |stated| stated.upto);
    let seen = replica.last_counter(scope, writer);
    if seen <= stamp.millis.saturating_add(COUNTER_LEAD_MAX_MILLIS) {
        return seen.max(promised);
    }
    let held = replica.shared_intents(scope).flat_map(|(_, siblings)| siblings.all());
    let own = held.map(|version| version.dot).filter(|dot| dot.writer == writer);
    own.map(|dot| dot.counter).max().unwrap_or_default().max(promised)
}

/// The causal context for a new version of an object: the writes that the version supersedes. These are the object's
/// stored versions and all that they superseded. For an absent or deleted object, they also include every write that
/// all members have confirmed, because peers may still store a deletion that was garbage-collected here.
fn context(replica: &Replica, scope: &Scope, key: &Key, dot: Dot) -> VersionVector {
    let mut context = VersionVector::default();
    let held = replica.shared_intent(scope, key);
    if held.is_none_or(|held| held.all().all(|version| version.body.is_none())) {
        context = replica.floor(scope).cloned().unwrap_or_default();
    }
    for version in held.into_iter().flat_map(Siblings::all) {
        context.join(&version.context);
        context.insert(version.dot);
    }
    // A forged version may claim to have seen this new write already, but no write may supersede itself.
    if context.contains(dot) {
        context.0.insert(dot.writer, dot.counter.saturating_sub(1));
    }
    context
}

fn change(replica: &Replica, batch: &Batch) -> Result<Change, AuthorError> {
    let merged = replica.plan(batch).map_err(|_| AuthorError::Behind)?;
    merged.change.ok_or(AuthorError::Behind)
}

fn check_keys(writes: &[Write]) -> Result<(), AuthorError> {
    if writes.is_empty() {
        return Err(AuthorError::Empty);
    }
    if writes.len() > BATCH_RECORDS_MAX {
        return Err(AuthorError::TooMany(writes.len()));
    }
    let mut seen = BTreeSet::new();
    match writes.iter().find(|write| !seen.insert(&write.key)) {
        Some(write) => Err(AuthorError::Twice(write.key.clone())),
        None => Ok(()),
    }
}

fn check_size(bytes: usize) -> Result<(), AuthorError> {
    if bytes > BATCH_BYTES_MAX {
        Err(AuthorError::TooLarge(bytes))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::fixture::{Host, domain, stamp, write};

    #[test]
    fn oversized_or_invalid_batch_is_refused() {
        let (host, scope, replica) = (Host::new(1), domain("red"), Replica::default());
        let write_all = |writes| facts(&replica, &host, &scope, writes, stamp(1)).err();
        let large = "x".repeat(15_000);
        let some = |count: usize, text: &str| (0..count).map(|n| write(&n.to_string(), Some(text))).collect();
        assert_eq!(write_all(Vec::new()), Some(AuthorError::Empty));
        assert_eq!(write_all(some(257, "x")), Some(AuthorError::TooMany(257)));
        assert_eq!(write_all(some(256, "x")), None);
        assert!(matches!(write_all(some(70, &large)), Some(AuthorError::TooLarge(bytes)) if bytes > BATCH_BYTES_MAX));
        assert_eq!(write_all(some(60, &large)), None);
        let twice = vec![write("a", None), write("a", Some("x"))];
        assert_eq!(write_all(twice), Some(AuthorError::Twice(Key::new("K", "a"))));
        let huge = "x".repeat(17_000);
        assert!(matches!(
            write_all(some(1, &huge)),
            Some(AuthorError::Record(_, SignedError::TooLarge(_)))
        ));
    }

    #[test]
    fn write_counters_are_not_reused_after_disk_restore() {
        let (host, scope) = (Host::new(1), domain("red"));
        let mut replica = Replica::default();
        let first = host
            .write_intents(&mut replica, &scope, 1_000, vec![write("a", None), write("b", None)])
            .dots;
        let second = host
            .write_intents(&mut replica, &scope, 900, vec![write("a", None)])
            .dots;
        let restored = host
            .write_intents(&mut Replica::default(), &scope, 2_000, vec![write("a", None)])
            .dots;
        let counters: Vec<_> = [first, second, restored]
            .iter()
            .flatten()
            .map(|(_, dot)| dot.counter)
            .collect();
        assert_eq!(counters, [1_001, 1_002, 1_003, 2_001]);
    }
}
