//! The concurrent versions of one object.
//!
//! Exactly the undominated versions are kept. Domination is a strict order, so joining two such sets is commutative,
//! associative and idempotent. At most [`SIBLINGS_MAX`] are kept per writer, regardless of arrival order;
//! `ALGORITHM.md` explains how this limit affects the join.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::NodeId;
use crate::record::signed::Signed;
use crate::record::{Digest, Intent, Key};

/// Maximum siblings per object and writer. An honest writer creates a second one only after a disk restore.
pub const SIBLINGS_MAX: usize = 8;

/// Maximum rounds of recomputing the siblings after evictions. One is enough, unless several writers exceed the sibling
/// limit and forge cyclic contexts.
const ROUNDS: usize = 8;

/// Counter and digest of a version.
type Place = (u64, Digest);

/// The undominated versions of one object; never empty. To save memory per object, the only derived value cached is the
/// bucket, which is read for all objects at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Siblings {
    shown: Signed<Intent>,
    /// The other siblings, in descending order of rank.
    others: Box<[Signed<Intent>]>,
    bucket: u8,
}

/// The versions that a join adds and removes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SiblingsChange {
    pub(crate) add: Vec<Signed<Intent>>,
    pub(crate) remove: Vec<Digest>,
    /// Writers that exceeded the sibling limit.
    pub(crate) crowded: BTreeSet<NodeId>,
}

impl Siblings {
    /// The visible version: the one with the highest (stamp, writer).
    #[must_use]
    pub fn shown(&self) -> &Intent {
        self.shown.value()
    }

    /// All siblings, the visible one first.
    pub fn all(&self) -> impl Iterator<Item = &Intent> {
        self.versions().map(Signed::value)
    }

    /// All siblings in signed form, the visible one first.
    pub fn versions(&self) -> impl Iterator<Item = &Signed<Intent>> {
        std::iter::once(&self.shown).chain(&self.others)
    }

    /// The number of siblings that are tombstones.
    pub(crate) fn tombstones(&self) -> usize {
        self.all().filter(|version| version.body.is_none()).count()
    }

    /// A digest of the key and its versions.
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

    /// The digest of the key.
    pub(crate) fn key_digest(&self) -> Digest {
        key_digest(&self.shown().key)
    }

    /// The bucket of the key.
    pub(crate) fn bucket(&self) -> u8 {
        self.bucket
    }

    /// Builds the siblings from undominated versions of one key. `None` if there are no versions.
    pub(crate) fn of(mut versions: Vec<Signed<Intent>>) -> Option<Self> {
        versions.sort_unstable_by(|a, b| rank(b).cmp(&rank(a)));
        let mut versions = versions.into_iter();
        let shown = versions.next()?;
        Some(Self {
            bucket: key_digest(&shown.value().key).0[0],
            shown,
            others: versions.collect(),
        })
    }
}

/// Computes how `held` changes when `incoming` versions of the same key are merged. The undominated versions are kept,
/// up to the newest [`SIBLINGS_MAX`] per writer. An evicted version dominates nothing.
pub(crate) fn join<'a>(held: Option<&Siblings>, incoming: impl Iterator<Item = &'a Signed<Intent>>) -> SiblingsChange {
    let held: Vec<_> = held.into_iter().flat_map(Siblings::versions).collect();
    let mut known: BTreeSet<Digest> = held.iter().map(|version| version.digest()).collect();
    let fresh: Vec<_> = incoming.filter(|version| known.insert(version.digest())).collect();
    let mut counting: Vec<_> = held.iter().chain(&fresh).copied().collect();
    let mut crowded = BTreeSet::new();
    let mut kept = maximal(&counting);
    for _ in 0..ROUNDS {
        let last = last_kept(&kept);
        if last.is_empty() {
            break;
        }
        // This also drops the writer's versions that the evicted ones dominated, since those rank even lower.
        counting.retain(|version| stays(&last, version));
        crowded.extend(last.into_keys());
        kept = maximal(&counting);
    }
    let last = last_kept(&kept);
    kept.retain(|version| stays(&last, version));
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

/// The versions that no other one dominates.
fn maximal<'a>(versions: &[&'a Signed<Intent>]) -> Vec<&'a Signed<Intent>> {
    let dominated = |version: &Signed<Intent>| {
        let dominates = |other: &&Signed<Intent>| other.value().dominates(version.value());
        versions.iter().any(dominates)
    };
    let maximal = versions.iter().filter(|version| !dominated(version));
    maximal.copied().collect()
}

/// For each writer above the sibling limit, the position of its oldest version that is kept.
fn last_kept(versions: &[&Signed<Intent>]) -> BTreeMap<NodeId, Place> {
    let mut by_writer: BTreeMap<NodeId, Vec<Place>> = BTreeMap::new();
    for version in versions {
        let of = by_writer.entry(version.value().dot.writer).or_default();
        of.push(place(version));
    }
    let last = |(writer, mut places): (NodeId, Vec<Place>)| {
        places.sort_unstable_by(|a, b| b.cmp(a));
        let more = places.len() > SIBLINGS_MAX;
        Some((writer, *places.get(SIBLINGS_MAX - 1).filter(|_| more)?))
    };
    by_writer.into_iter().filter_map(last).collect()
}

fn stays(last: &BTreeMap<NodeId, Place>, version: &Signed<Intent>) -> bool {
    last.get(&version.value().dot.writer)
        .is_none_or(|last| place(version) >= *last)
}

/// Orders the versions of one writer, oldest first.
fn place(version: &Signed<Intent>) -> Place {
    (version.value().dot.counter, version.digest())
}

/// The order that decides which sibling is visible.
fn rank(version: &Signed<Intent>) -> impl Ord {
    (version.value().stamp, version.value().dot.writer, version.digest())
}

/// The digest of a key, which places it in one of the buckets of its scope.
pub(crate) fn key_digest(key: &Key) -> Digest {
    Digest::of(&[key.kind.as_bytes(), &[0], key.name.as_bytes()])
}
