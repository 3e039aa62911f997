//! The two classes of replicated records, independent of transport and storage.
//!
//! * A **fact** has one writer, the node that it describes. Facts of one (origin, scope) form a gap-free, hash-chained
//!   sequence, in which the newest fact per key is current. A signed [`Head`] summarises the whole set.
//! * An **intent** is a version of an object that any node may write. It carries its writer's causal context. Versions
//!   that do not dominate each other are kept as siblings.
//!
//! Bodies are opaque here: a key, a format version and bytes, relayed unchanged by nodes that cannot read them.

pub mod batch;
pub mod hlc;
pub mod keyring;
pub mod node;
pub mod signed;

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::hlc::Stamp;
use crate::id::{NodeId, Scope};

/// Largest record, in bytes of its signed form.
pub const RECORD_MAX: usize = 16 * 1024;
/// The size up to which an intent may exceed [`RECORD_MAX`]. Its writer must know that the cluster is at version 8.
pub const LARGE_RECORD_MAX: usize = 192 * 1024;
/// Maximum records in one batch.
pub const BATCH_RECORDS_MAX: usize = 256;
/// Largest batch, in bytes of its signed records: 1 MiB minus room for the head and the framing.
pub const BATCH_BYTES_MAX: usize = 1024 * 1024 - 2 * RECORD_MAX;

/// A SHA-256 digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The digest of the concatenated parts.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Self {
        let mut hasher = Sha256::new();
        for part in parts {
            hasher.update(part);
        }
        Self(hasher.finalize().into())
    }

    /// Adds two digests as little-endian numbers modulo 2^256. Such a sum is an order-independent digest of a set.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let mut sum = self;
        let mut carry = 0;
        for (byte, add) in sum.0.iter_mut().zip(other.0) {
            let wide = u16::from(*byte) + u16::from(add) + carry;
            *byte = wide.to_le_bytes()[0];
            carry = wide >> 8;
        }
        sum
    }

    /// Subtracts a digest, which removes an element from a set's sum.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        // Two's complement: minus x is (not x) plus one.
        let mut one = Self::default();
        one.0[0] = 1;
        self.plus(Self(other.0.map(|byte| !byte))).plus(one)
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0[..8]))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

/// Identifies a record within its scope by kind and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Key {
    /// `Network`, `Endpoint`, `Attachment`, …; readers choose which kinds they interpret.
    pub kind: Box<str>,
    /// Unique within (scope, kind), for facts within (origin, scope, kind).
    pub name: Box<str>,
}

impl Key {
    /// The key of `name` among the records of `kind`.
    #[must_use]
    pub fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind, self.name)
    }
}

/// The opaque content of a record.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Body {
    /// The format version of `bytes`, interpreted by readers of this kind.
    pub version: u16,
    /// The content.
    pub bytes: Bytes,
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{} ({} bytes)", self.version, self.bytes.len())
    }
}

/// A record that a node publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// The publishing node, which is the only one that may write this fact.
    pub origin: NodeId,
    /// The replication scope.
    pub scope: Scope,
    /// Raised when the origin detects a fork: peers hold facts from it that its own disk lacks.
    pub epoch: u64,
    /// 1, 2, 3, … without a gap per (origin, scope, epoch).
    pub seq: u64,
    /// Digest of the fact with the preceding `seq`; zero for the first.
    pub previous: Digest,
    /// The fact's kind and name.
    pub key: Key,
    /// When it was published, for display. Facts are ordered by epoch and `seq`.
    pub stamp: Stamp,
    /// `None` withdraws the key.
    pub body: Option<Body>,
}

/// An origin's signed summary of its facts in a scope. It exposes omission or reordering by a relay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The node that published the facts.
    pub origin: NodeId,
    /// Their scope.
    pub scope: Scope,
    /// The current epoch.
    pub epoch: u64,
    /// Withdrawal markers below this seq were dropped. A receiver that is behind it needs the full set.
    pub floor: u64,
    /// Sequence number of the newest fact.
    pub seq: u64,
    /// The number of current keys, including retained withdrawal markers.
    pub count: u64,
    /// Sum of the digests of the current facts (256-bit, wrapping).
    pub set: Digest,
    /// Digest of the newest fact.
    pub chain: Digest,
}

/// Identifies one write of one writer in one scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The node that accepted the write.
    pub writer: NodeId,
    /// Increases with each write per (writer, scope). It starts from the writer's clock, so that a value is never
    /// reused, even after a disk restore.
    pub counter: u64,
}

/// The highest counter seen from each writer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VersionVector(pub BTreeMap<NodeId, u64>);

impl VersionVector {
    /// Whether the vector includes this write.
    #[must_use]
    pub fn contains(&self, dot: Dot) -> bool {
        self.0.get(&dot.writer).is_some_and(|seen| *seen >= dot.counter)
    }

    /// Adds a write.
    pub fn insert(&mut self, dot: Dot) {
        let seen = self.0.entry(dot.writer).or_default();
        *seen = (*seen).max(dot.counter);
    }

    /// Whether this vector includes every write in `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other
            .0
            .iter()
            .all(|(&writer, &counter)| self.contains(Dot { writer, counter }))
    }

    /// Raises each counter to at least its value in `other`.
    pub fn join(&mut self, other: &Self) {
        for (&writer, &counter) in &other.0 {
            self.insert(Dot { writer, counter });
        }
    }
}

/// A version of a shared object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Intent {
    /// The replication scope.
    pub scope: Scope,
    /// The object's kind and name.
    pub key: Key,
    /// Identifies this write.
    pub dot: Dot,
    /// The writes of this key that its writer saw, and that it therefore replaces.
    pub context: VersionVector,
    /// Used only to order concurrent versions.
    pub stamp: Stamp,
    /// The API user who requested the write.
    pub author: Box<str>,
    /// `None` deletes the object.
    pub body: Option<Body>,
}

impl Intent {
    /// Whether this version's context contains the other's dot and covers the other's context. For honest writers the
    /// first implies the second. Requiring both makes this a strict order (no context contains its own dot), so that
    /// even forged contexts cannot make replicas diverge.
    #[must_use]
    pub fn dominates(&self, other: &Self) -> bool {
        self.context.contains(other.dot) && self.context.covers(&other.context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_sums_are_commutative_and_invertible() {
        let [a, b] = [Digest::of(&[b"a"]), Digest::of(&[b"b"])];
        assert_eq!(a.plus(b), b.plus(a));
        assert_eq!(a.plus(b).minus(a), b);
        assert_eq!(a.minus(b).plus(b), a);
        assert_ne!(a.plus(b), a);
    }
}
