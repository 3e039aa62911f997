//! Digests that show whether and where two replicas differ.
//!
//! A scope's objects are assigned to 256 buckets by key hash. Each bucket has the digest sum of its objects, and the
//! root hash covers all objects and heads.

use super::siblings::Siblings;
use crate::record::Digest;

/// One bucket per value of the first byte of the key hash.
const BUCKETS: usize = 256;

/// The digest sums of one scope, updated incrementally.
#[derive(Debug, Clone)]
pub(crate) struct Sums {
    heads: Digest,
    /// The sum of all buckets.
    objects: Digest,
    buckets: Vec<Digest>,
}

impl Default for Sums {
    fn default() -> Self {
        Self {
            heads: Digest::default(),
            objects: Digest::default(),
            buckets: vec![Digest::default(); BUCKETS],
        }
    }
}

impl Sums {
    /// Updates the sum when an origin's head is replaced.
    pub(crate) fn replace_head(&mut self, before: Option<Digest>, after: Digest) {
        self.heads = self.heads.minus(before.unwrap_or_default()).plus(after);
    }

    /// Updates the sums when an object's versions change. `None` means that the object is not stored.
    pub(crate) fn replace_object(&mut self, before: Option<&Siblings>, after: Option<&Siblings>) {
        let Some(bucket) = before.or(after).map(Siblings::bucket) else {
            return;
        };
        let [before, after] = [before, after].map(|object| object.map(Siblings::digest).unwrap_or_default());
        let replace = |sum: &mut Digest| *sum = sum.minus(before).plus(after);
        replace(&mut self.objects);
        self.buckets.get_mut(usize::from(bucket)).map(replace);
    }

    /// The root hash. An empty scope has the same root hash as an unknown one.
    pub(crate) fn root(&self) -> Digest {
        if self.heads == Digest::default() && self.objects == Digest::default() {
            return Digest::default();
        }
        Digest::of(&[&self.heads.0, &self.objects.0])
    }

    /// The sums of the buckets, in order.
    pub(crate) fn buckets(&self) -> &[Digest] {
        &self.buckets
    }
}
