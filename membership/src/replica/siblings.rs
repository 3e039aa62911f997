//! The concurrent versions of one object, called *siblings*.
//!
//! A version is kept exactly if no other version supersedes it. Superseding is a strict order, so merging two sets of
//! versions is commutative, associative and idempotent. At most [`SIBLINGS_MAX`] versions are kept per writing node,
//! regardless of arrival order; `ALGORITHM.md` explains how this limit affects merging.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::record::signed::Signed;
use crate::record::{Digest, Intent, Key};

/// Maximum concurrent versions of one object from one node. An honest node creates a second one only after its disk was
/// restored.
pub const SIBLINGS_MAX: usize = 8;

/// How often a merge may recompute an object's current versions after evicting those over [`SIBLINGS_MAX`]. Once is
/// enough, unless several nodes exceed that limit with forged versions that supersede each other in a cycle.
const EVICTION_ROUNDS_MAX: usize = 8;

/// The write counter and hash of an object version, which order the versions of one node from oldest to newest.
type WriteOrder = (u64, Digest);

/// The current versions of one object: normally one, several after concurrent writes, and never none.
///
/// To save memory, the only derived value cached is the key's hash bucket, which is read for all objects at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Siblings {
    visible: Signed<Intent>,
    /// The versions that are concurrent with the visible one (`shown`), newest first by timestamp.
    others: Box<[Signed<Intent>]>,
    bucket: u8,
}

/// The versions of one object that a merge adds and removes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SiblingsChange {
    pub(crate) add: Vec<Signed<Intent>>,
    pub(crate) remove: Vec<Digest>,
    /// The nodes that wrote more than [`SIBLINGS_MAX`] concurrent versions of the object.
    pub(crate) crowded: BTreeSet<NodeId>,
}

impl Siblings {
    /// The version of the object that readers see: the one with the latest timestamp, or on a tie the highest writer
    /// ID.
    #[must_use]
    pub fn visible(&self) -> &Intent {
        self.visible.value()
    }

    /// All concurrent versions of the object, the visible one first.
    pub fn all(&self) -> impl Iterator<Item = &Intent> {
        self.versions().map(Signed::value)
    }

    /// All concurrent versions of the object with their signatures, the visible one first.
    pub fn versions(&self) -> impl Iterator<Item = &Signed<Intent>> {
        std::iter::once(&self.visible).chain(&self.others)
    }

    /// Whether all of the object's concurrent versions are deletions.
    pub(crate) fn is_deleted(&self) -> bool {
        self.all().all(|version| version.body.is_none())
    }

    /// How many of the object's concurrent versions are deletions.
    pub(crate) fn tombstones(&self) -> usize {
        self.all().filter(|version| version.body.is_none()).count()
    }

    /// A hash of the object's key and all its current versions.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let key = self.key_digest();
        let mut digests: Vec<_> = self.versions().map(Signed::digest).collect();
        digests.sort_unstable();
        let parts: Vec<&[u8]> = std::iter::once(&key)
            .chain(&digests)
            .map(|digest| digest.0.as_slice())
            .collect();
        Digest::of(&parts)
    }

    /// The hash of the object's key.
    pub(crate) fn key_digest(&self) -> Digest {
        key_digest(&self.visible().key)
    }

    /// The first byte of the key's hash. It assigns the object to one of the 256 buckets in which replicas are
    /// compared.
    pub(crate) fn bucket(&self) -> u8 {
        self.bucket
    }

    /// Builds the set from versions of one object, none of which may supersede another. `None` if `versions` is empty.
    pub(crate) fn new(mut versions: Vec<Signed<Intent>>) -> Option<Self> {
        versions.sort_unstable_by(|a, b| rank(b).cmp(&rank(a)));
        let mut versions = versions.into_iter();
        let shown = versions.next()?;
        Some(Self {
            bucket: key_digest(&shown.value().key).0[0],
            visible: shown,
            others: versions.collect(),
        })
    }
}

/// Computes how an object's stored versions, `held`, change when `incoming` versions are merged. Versions that nothing
/// supersedes are kept, up to the newest [`SIBLINGS_MAX`] per writing node. A version evicted by that limit supersedes
/// nothing.
pub(crate) fn join<'a>(held: Option<&Siblings>, incoming: impl Iterator<Item = &'a Signed<Intent>>) -> SiblingsChange {
    let held: Vec<_> = held.into_iter().flat_map(Siblings::versions).collect();
    let mut known: BTreeSet<Digest> = held.iter().map(|version| version.digest()).collect();
    let fresh: Vec<_> = incoming.filter(|version| known.insert(version.digest())).collect();
    let mut counting: Vec<_> = held.iter().chain(&fresh).copied().collect();
    let mut crowded = BTreeSet::new();
    let mut kept = maximal(&counting);
    for _ in 0..EVICTION_ROUNDS_MAX {
        let last = oldest_kept(&kept);
        if last.is_empty() {
            break;
        }
        // Evict the versions over the limit. The same node's versions that they superseded are older, so they go too.
        counting.retain(|version| is_within_limit(&last, version));
        crowded.extend(last.into_keys());
        kept = maximal(&counting);
    }
    let last = oldest_kept(&kept);
    kept.retain(|version| is_within_limit(&last, version));
    let kept: BTreeSet<Digest> = kept.iter().map(|version| version.digest()).collect();
    let stays = |version: &&&Signed<Intent>| kept.contains(&version.digest());
    SiblingsChange {
        remove: held
            .iter()
            .filter(|version| !stays(version))
            .map(|version| version.digest())
            .collect(),
        add: fresh.iter().filter(stays).map(|&version| version.clone()).collect(),
        crowded,
    }
}

/// The versions that no other one in `versions` supersedes.
fn maximal<'a>(versions: &[&'a Signed<Intent>]) -> Vec<&'a Signed<Intent>> {
    let dominated = |version: &Signed<Intent>| {
        let dominates = |other: &&Signed<Intent>| other.value().dominates(version.value());
        versions.iter().any(dominates)
    };
    let maximal = versions.iter().filter(|version| !dominated(version));
    maximal.copied().collect()
}

/// For each node that wrote more than [`SIBLINGS_MAX`] of `versions`, the counter and hash of the oldest one to keep.
fn oldest_kept(versions: &[&Signed<Intent>]) -> BTreeMap<NodeId, WriteOrder> {
    let mut by_writer: BTreeMap<NodeId, Vec<WriteOrder>> = BTreeMap::new();
    for version in versions {
        let of = by_writer.entry(version.value().dot.writer).or_default();
        of.push(write_order(version));
    }
    let last = |(writer, mut places): (NodeId, Vec<WriteOrder>)| {
        places.sort_unstable_by(|a, b| b.cmp(a));
        let more = places.len() > SIBLINGS_MAX;
        Some((writer, *places.get(SIBLINGS_MAX - 1).filter(|_| more)?))
    };
    by_writer.into_iter().filter_map(last).collect()
}

fn is_within_limit(last: &BTreeMap<NodeId, WriteOrder>, version: &Signed<Intent>) -> bool {
    last.get(&version.value().dot.writer)
        .is_none_or(|last| write_order(version) >= *last)
}

/// The sort key that orders the object versions written by one node, oldest first.
fn write_order(version: &Signed<Intent>) -> WriteOrder {
    (version.value().dot.counter, version.digest())
}

/// The sort key of an object's concurrent versions. Readers see the highest.
fn rank(version: &Signed<Intent>) -> impl Ord {
    (version.value().stamp, version.value().dot.writer, version.digest())
}

/// The hash of an object's key. Its first byte selects the bucket in which replicas compare the object.
pub(crate) fn key_digest(key: &Key) -> Digest {
    Digest::of(&[key.kind.as_bytes(), &[0], key.name.as_bytes()])
}
