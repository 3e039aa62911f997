//! Checksums that show whether and where two nodes' replicas differ.
//!
//! The objects of a domain (or of the cluster-wide data) are divided into 256 buckets by the hash of their key. A
//! bucket's checksum is the sum of its objects' hashes. The *root hash* covers all buckets and all nodes' facts.

use super::siblings::Siblings;
use crate::record::Digest;

/// Objects are divided into buckets by the first byte of their key's hash.
const BUCKETS: usize = 256;

/// Checksums of the facts and objects of one domain, or of the cluster-wide data. Each is a sum of hashes, so it can be
/// updated incrementally.
#[derive(Debug, Clone)]
pub(crate) struct Sums {
    heads: Digest,
    /// The checksum of all objects: the sum of the checksums in `buckets`.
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
    /// Updates the checksum of all facts when a node's signed summary of its facts changes from hash `before` to
    /// `after`.
    pub(crate) fn replace_head(&mut self, before: Option<Digest>, after: Digest) {
        self.heads = self.heads.minus(before.unwrap_or_default()).plus(after);
    }

    /// Updates the checksums when an object's versions change. `None` means that the object is not stored.
    pub(crate) fn replace_object(&mut self, before: Option<&Siblings>, after: Option<&Siblings>) {
        let Some(bucket) = before.or(after).map(Siblings::bucket) else {
            return;
        };
        let [before, after] = [before, after].map(|object| object.map(Siblings::digest).unwrap_or_default());
        let replace = |sum: &mut Digest| *sum = sum.minus(before).plus(after);
        replace(&mut self.objects);
        self.buckets.get_mut(usize::from(bucket)).map(replace);
    }

    /// One hash over all facts and objects. It is zero if there are none, so an empty domain equals an unknown one.
    pub(crate) fn root(&self) -> Digest {
        if self.heads == Digest::default() && self.objects == Digest::default() {
            return Digest::default();
        }
        Digest::of(&[&self.heads.0, &self.objects.0])
    }

    /// The checksum of the objects in each of the 256 hash buckets, in bucket order.
    pub(crate) fn buckets(&self) -> &[Digest] {
        &self.buckets
    }
}
