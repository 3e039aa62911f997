//! Counts how much of the replica each node's facts and object versions occupy, to enforce storage quotas.

use std::collections::BTreeMap;

use super::Replica;
use super::facts::OriginFacts;
use super::limits::EvictionQueue;
use crate::id::{NodeId, Scope};
use crate::record::signed::Signed;
use crate::record::{Digest, Intent, Key};

/// The number and size of all stored records that one node has written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of facts, including the markers left by withdrawn facts.
    pub facts: usize,
    /// The total size of the facts, including signatures.
    pub fact_bytes: usize,
    /// The number of object versions.
    pub versions: usize,
    /// The total size of the object versions, including signatures.
    pub version_bytes: usize,
}

/// The storage usage of every node that has written a record.
#[derive(Debug, Default)]
pub(super) struct Usages {
    by_node: BTreeMap<NodeId, Usage>,
    /// Counts only object versions.
    by_scope: BTreeMap<(NodeId, Scope), Usage>,
    /// For each node that has reached its storage quota, its object versions in the order in which they are evicted.
    queues: BTreeMap<NodeId, EvictionQueue>,
}

/// The sort key and value under which an object version is listed in its writer's eviction queue.
pub(super) fn queue_entry(version: &Signed<Intent>) -> ((u64, Digest), (Scope, Key, usize)) {
    let Intent { dot, scope, key, .. } = version.value();
    let what = (scope.clone(), key.clone(), version.raw().len());
    ((dot.counter, version.digest()), what)
}

impl Usages {
    pub(super) fn of(&self, node: NodeId) -> Usage {
        self.by_node.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn in_scope(&self, node: NodeId, scope: &Scope) -> Usage {
        self.by_scope.get(&(node, scope.clone())).copied().unwrap_or_default()
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.by_node.keys().copied()
    }

    pub(super) fn queue(&self, writer: NodeId) -> Option<&EvictionQueue> {
        self.queues.get(&writer)
    }

    pub(super) fn open_queue(&mut self, writer: NodeId, queue: EvictionQueue) {
        self.queues.insert(writer, queue);
    }

    pub(super) fn replace_facts(&mut self, origin: NodeId, before: Option<(usize, usize)>, after: &OriginFacts) {
        let (facts, bytes) = before.unwrap_or_default();
        let usage = self.by_node.entry(origin).or_default();
        usage.facts = (usage.facts + after.current.len()).saturating_sub(facts);
        usage.fact_bytes = (usage.fact_bytes + after.bytes()).saturating_sub(bytes);
    }

    pub(super) fn forget_facts(&mut self, origin: NodeId, held: &OriginFacts) {
        let usage = self.by_node.entry(origin).or_default();
        usage.facts = usage.facts.saturating_sub(held.current.len());
        usage.fact_bytes = usage.fact_bytes.saturating_sub(held.bytes());
    }

    pub(super) fn add(&mut self, version: &Signed<Intent>) {
        let writer = version.value().dot.writer;
        let in_scope = self.by_scope.entry((writer, version.value().scope.clone()));
        for usage in [self.by_node.entry(writer).or_default(), in_scope.or_default()] {
            usage.versions += 1;
            usage.version_bytes += version.raw().len();
        }
        if let Some(queue) = self.queues.get_mut(&writer) {
            queue.extend([queue_entry(version)]);
        }
    }

    pub(super) fn remove(&mut self, version: &Signed<Intent>) {
        let writer = version.value().dot.writer;
        let key = (writer, version.value().scope.clone());
        for usage in [
            self.by_node.entry(writer).or_default(),
            self.by_scope.entry(key.clone()).or_default(),
        ] {
            usage.versions = usage.versions.saturating_sub(1);
            usage.version_bytes = usage.version_bytes.saturating_sub(version.raw().len());
        }
        if self.by_scope[&key].versions == 0 {
            self.by_scope.remove(&key);
        }
        if let Some(queue) = self.queues.get_mut(&writer) {
            queue.remove(&(version.value().dot.counter, version.digest()));
            if queue.is_empty() {
                self.queues.remove(&writer);
            }
        }
    }
}

impl Replica {
    /// The total size of all stored records, including signatures.
    pub(crate) fn bytes(&self) -> usize {
        let usages = self.usages.by_node.values();
        usages.map(|usage| usage.fact_bytes + usage.version_bytes).sum()
    }

    /// The number and size of the stored records that `node` has written.
    #[must_use]
    pub fn usage(&self, node: NodeId) -> Usage {
        self.usages.of(node)
    }
}
