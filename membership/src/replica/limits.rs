//! Per-node storage quotas, and which records are kept when a node exceeds them. The result does not depend on arrival
//! order, so all nodes keep the same records (`ALGORITHM.md`, Quotas).
//!
//! A node's object versions are kept newest first, by write counter and then hash. Its facts are kept in whole sets:
//! the cluster-wide set first, then one per domain in order of name. A version or set is kept unless those ahead of it
//! already fill the quota, so the total can exceed the quota by one version or one set.

use std::collections::BTreeMap;

use super::{Change, IntentChange, Replica, Usage};
use crate::id::{NodeId, Scope};
use crate::record::signed::Signed;
use crate::record::{Digest, Intent, Key};

/// Maximum total number of one node's facts, including the markers left by withdrawn facts. `writer::SET_BYTES_MAX`
/// also limits their size per domain.
pub const FACTS_MAX: usize = 400_000;
/// Maximum total size of one node's facts, including signatures.
pub const FACT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Maximum total number of stored object versions written by one node.
pub const VERSIONS_MAX: usize = 1_000_000;
/// Maximum total size of the stored object versions written by one node, including signatures.
pub const VERSION_BYTES_MAX: usize = 384 * 1024 * 1024;

/// One sixteenth of a node's quota of object versions is reserved for deletions. Deleting an object that another node
/// wrote also uses quota.
const DELETE_RESERVE_DIVISOR: usize = 16;

/// The storage quotas of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) facts: usize,
    pub(crate) fact_bytes: usize,
    pub(crate) versions: usize,
    pub(crate) version_bytes: usize,
    /// The object versions that a domain may have regardless of its share.
    pub(crate) domain_versions: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            facts: FACTS_MAX,
            fact_bytes: FACT_BYTES_MAX,
            versions: VERSIONS_MAX,
            version_bytes: VERSION_BYTES_MAX,
            domain_versions: 2048,
        }
    }
}

impl Limits {
    fn facts_full(&self, usage: Usage) -> bool {
        usage.facts >= self.facts || usage.fact_bytes >= self.fact_bytes
    }

    fn versions_full(&self, usage: Usage) -> bool {
        usage.versions >= self.versions || usage.version_bytes >= self.version_bytes
    }
}

/// One node's object versions in the order in which they are evicted when it is over quota, oldest first. Maps a
/// version's write counter and hash to its domain, object key and size.
pub(super) type EvictionQueue = BTreeMap<(u64, Digest), (Scope, Key, usize)>;

impl Replica {
    /// Replaces the default storage quotas, for tests.
    #[cfg(test)]
    pub(crate) fn with_limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Whether `node` has enough quota left to write this many more object versions and bytes. Over its quota, peers
    /// would evict its oldest writes. Deletions are exempt from this check.
    pub(crate) fn quota_allows_versions(&self, node: NodeId, versions: usize, bytes: usize) -> bool {
        let usage = self.usage(node);
        let share = |limit: usize| limit - limit / DELETE_RESERVE_DIVISOR;
        usage.versions.saturating_add(versions) <= share(self.limits.versions)
            && usage.version_bytes.saturating_add(bytes) <= share(self.limits.version_bytes)
    }

    /// Whether a domain stays within its share of `node`'s quota with this many more object versions and bytes. It must
    /// leave as much free as it holds, besides a quarter of the quota for small domains.
    pub(crate) fn share_allows_versions(&self, node: NodeId, scope: &Scope, versions: usize, bytes: usize) -> bool {
        let (all, own) = (self.usage(node), self.usages.in_scope(node, scope));
        let (own_versions, own_bytes) = (own.versions + versions, own.version_bytes + bytes);
        let is_small = own_versions <= self.limits.domain_versions && own_bytes <= 512 * self.limits.domain_versions;
        let fits = |limit: usize, all: usize, own: usize| all + own <= limit - limit / 4;
        *scope == Scope::System
            || is_small
            || fits(self.limits.versions, all.versions + versions, own_versions)
                && fits(self.limits.version_bytes, all.version_bytes + bytes, own_bytes)
    }

    /// Whether `node` stays within its quota if its facts in `scope` are replaced by this many facts and bytes.
    pub(crate) fn quota_allows_facts(&self, node: NodeId, scope: &Scope, facts: usize, bytes: usize) -> bool {
        let usage = self.usage(node);
        let held = self.origin(scope, node);
        let (before, before_bytes) = held.map_or((0, 0), |held| (held.current.len(), held.bytes()));
        usage.facts.saturating_sub(before).saturating_add(facts) <= self.limits.facts
            && usage.fact_bytes.saturating_sub(before_bytes).saturating_add(bytes) <= self.limits.fact_bytes
    }

    /// Whether a received object version must be refused, because newer versions from the same node fill that node's
    /// quota.
    pub(crate) fn is_over_version_quota(&self, version: &Signed<Intent>) -> bool {
        let dot = version.value().dot;
        let first = self.usages.queue(dot.writer).and_then(EvictionQueue::first_key_value);
        self.limits.versions_full(self.usage(dot.writer))
            && first.is_some_and(|(first, _)| (dot.counter, version.digest()) < *first)
    }

    /// Whether a node's facts for a domain must be refused, because its facts that are kept in preference already fill
    /// its quota. Those are the cluster-wide facts and those of domains whose names sort earlier.
    pub(crate) fn is_over_fact_quota(&self, node: NodeId, scope: &Scope) -> bool {
        self.limits.facts_full(self.usage(node)) && self.limits.facts_full(self.facts_before(node, scope))
    }

    /// The nodes whose facts in `scope` must be refused because their storage quota is full.
    pub(crate) fn nodes_over_fact_quota(&self, scope: &Scope) -> impl Iterator<Item = NodeId> {
        let nodes = self.usages.nodes();
        nodes.filter(move |node| self.is_over_fact_quota(*node, scope))
    }

    /// Evicts the records of `node` that exceed its storage quota, and returns the changes to write to disk.
    pub(crate) fn enforce_quota(&mut self, node: NodeId) -> Vec<Change> {
        let mut gone = self.versions_over_quota(node);
        gone.extend(self.facts_over_quota(node));
        gone.iter().for_each(|change| self.apply(change));
        gone
    }

    /// All nodes that have written a record.
    pub(crate) fn writers(&self) -> Vec<NodeId> {
        self.usages.nodes().collect()
    }

    fn versions_over_quota(&mut self, writer: NodeId) -> Vec<Change> {
        let mut usage = self.usage(writer);
        let mut gone: BTreeMap<Scope, Vec<(Key, Digest)>> = BTreeMap::new();
        if self.limits.versions_full(usage) {
            self.build_eviction_queue(writer);
        }
        for (&(_, digest), (scope, key, bytes)) in self.usages.queue(writer).into_iter().flatten() {
            usage.versions = usage.versions.saturating_sub(1);
            usage.version_bytes = usage.version_bytes.saturating_sub(*bytes);
            if !self.limits.versions_full(usage) {
                break;
            }
            gone.entry(scope.clone()).or_default().push((key.clone(), digest));
        }
        let change = |(scope, removed)| {
            Change::Intents(IntentChange {
                scope,
                put: Vec::new(),
                removed,
            })
        };
        gone.into_iter().map(change).collect()
    }

    /// Lists a node's object versions in eviction order, unless that was done before. Called when it reaches its quota.
    fn build_eviction_queue(&mut self, writer: NodeId) {
        if self.usages.queue(writer).is_none() {
            let versions = self
                .scopes
                .values()
                .flat_map(|state| state.intents.values().flat_map(super::Siblings::versions));
            let own = versions.filter(|version| version.value().dot.writer == writer);
            let queue = own.map(super::usage::queue_entry).collect();
            self.usages.open_queue(writer, queue);
        }
    }

    fn facts_before(&self, node: NodeId, scope: &Scope) -> Usage {
        let mut before = Usage::default();
        let sets = self
            .scopes
            .range(..scope)
            .filter_map(|(_, state)| state.facts.get(&node));
        for held in sets {
            before.facts += held.current.len();
            before.fact_bytes += held.bytes();
        }
        before
    }

    fn facts_over_quota(&self, node: NodeId) -> Vec<Change> {
        let (mut before, mut gone) = (Usage::default(), Vec::new());
        if !self.limits.facts_full(self.usage(node)) {
            return gone;
        }
        for (scope, state) in &self.scopes {
            let Some(held) = state.facts.get(&node) else { continue };
            if self.limits.facts_full(before) {
                gone.push(Change::Forgotten(scope.clone(), node));
            }
            before.facts += held.current.len();
            before.fact_bytes += held.bytes();
        }
        gone
    }
}
