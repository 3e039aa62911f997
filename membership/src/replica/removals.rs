//! Applies the removal of a node from the cluster. The node's facts are dropped. Its object writes are invalidated if
//! their write counter is above the *cutoff* that the removal specifies.
//!
//! An object version that only invalidated writes had replaced is restored, as if just received from a peer. The result
//! therefore does not depend on whether the removal or the writes arrive first.

use std::collections::{BTreeMap, BTreeSet};

use super::{Change, IntentChange, Replica, gc};
use crate::consensus::config_change::{ClusterConfig, Removal};
use crate::id::{NodeId, Scope};
use crate::record::batch::IntentBatch;
use crate::record::hlc::Stamp;
use crate::record::signed::Signed;
use crate::record::{Digest, Dot, Intent, Key, VersionVector};

/// A past version of an object: it was stored once, and then replaced or dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replaced {
    /// The past version, with its signature.
    pub version: Signed<Intent>,
    /// The timestamp of the write that replaced `version`. If nothing replaced it, the timestamp of `version` itself.
    pub at: Stamp,
}

impl Replaced {
    fn was_replaced_by(&self, other: &Intent) -> bool {
        self.at == other.stamp && other.dominates(self.version.value())
    }
}

/// What changed in the replica when a node was removed from the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removed {
    /// The changes to objects, to be persisted in this order.
    pub changes: Vec<Change>,
    /// The removed node's object versions that the removal invalidated.
    pub void: Vec<Signed<Intent>>,
    /// The domains in which something changed, and `System` if cluster-wide data did.
    pub scopes: Vec<Scope>,
}

impl Replica {
    /// Whether `node` was removed from the cluster.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains_key(&node)
    }

    /// Accepts the records of readmitted nodes again, and notes which others may be readmitted.
    pub(crate) fn follow_readmissions(&mut self, config: &ClusterConfig) {
        self.removed.retain(|node, _| config.removed().contains_key(node));
        let removed = config.removed().keys().copied();
        self.lost = removed.filter(|node| !config.is_removed_for_good(*node)).collect();
    }

    pub(super) fn is_removed_for_good(&self, node: NodeId) -> bool {
        self.is_removed(node) && !self.lost.contains(&node)
    }

    /// Whether the write with the ID `dot` is invalid: its writer was removed from the cluster, and its counter is
    /// above the last one that the removal accepts.
    #[must_use]
    pub fn is_invalidated(&self, dot: Dot) -> bool {
        self.removed.get(&dot.writer).is_some_and(|cut| dot.counter > *cut)
    }

    /// The highest write counter that the node `writer` is known to have used, anywhere in the replica.
    #[must_use]
    pub fn highest_counter(&self, writer: NodeId) -> u64 {
        let counters = self.scopes.values().filter_map(|state| state.seen.0.get(&writer));
        counters.copied().max().unwrap_or_default()
    }

    /// The highest write counter among the stored object versions that the node `writer` wrote.
    pub(crate) fn highest_stored_counter(&self, writer: NodeId) -> u64 {
        let held = self.scopes.values().flat_map(|state| state.intents.values());
        let dots = held.flat_map(super::Siblings::all).map(|version| version.dot);
        let counters = dots.filter(|dot| dot.writer == writer).map(|dot| dot.counter);
        counters.max().unwrap_or_default()
    }

    /// The stored object versions that would become invalid if a node were removed. Empty if it is already removed.
    #[must_use]
    pub fn invalidated_by(&self, removal: &Removal) -> Vec<Signed<Intent>> {
        if self.is_removed(removal.node) {
            return Vec::new();
        }
        let beyond = |version: &Intent| version.dot.writer == removal.node && version.dot.counter > removal.cut;
        let held = self
            .scopes
            .values()
            .flat_map(|state| state.intents.values().flat_map(super::Siblings::versions));
        held.filter(|version| beyond(version.value())).cloned().collect()
    }

    /// Applies a node's removal from the cluster: drops its facts, and its object writes with a counter above
    /// `removal.cut`. Later merges refuse both.
    ///
    /// `past` holds the earlier versions of the objects that [`Self::invalidated_by`] returns. Such a version is
    /// restored if only dropped writes had replaced it. The node's public key is kept to verify its remaining writes.
    /// Removing a node again changes nothing.
    pub fn remove(&mut self, removal: &Removal, past: &[Replaced]) -> Removed {
        let mut removed = Removed::default();
        self.keyring.insert(&removal.key);
        if self.removed.contains_key(&removal.node) {
            return removed;
        }
        self.removed.insert(removal.node, removal.cut);
        let scopes: Vec<Scope> = self.scopes.keys().cloned().collect();
        for scope in scopes {
            let facts = self.forget_facts(&scope, removal.node);
            let invalidated = self.invalidated_in(&scope);
            if facts || !invalidated.is_empty() {
                removed.scopes.push(scope.clone());
            }
            if !invalidated.is_empty() {
                removed
                    .changes
                    .extend(self.restore_replaced(&scope, &invalidated, past));
            }
            removed.void.extend(invalidated);
            if let Some(state) = self.scopes.get_mut(&scope) {
                clamp(&mut state.seen, &self.removed);
            }
        }
        removed
    }

    /// Drops a removed node's invalid object versions, `void`, and restores the earlier versions that only they had
    /// replaced.
    fn restore_replaced(&mut self, scope: &Scope, invalidated: &[Signed<Intent>], past: &[Replaced]) -> Vec<Change> {
        let removed = invalidated
            .iter()
            .map(|version| (version.value().key.clone(), version.digest()));
        let dropped = Change::Intents(IntentChange {
            scope: scope.clone(),
            put: Vec::new(),
            removed: removed.collect(),
        });
        self.apply(&dropped);
        let confirmed = self.confirmed_by_any_member(scope);
        // A member that has collected a tombstone refuses the deleted version, so no other member may restore it.
        let may_be_collected = |version: &Intent| version.body.is_none() && confirmed.contains(version.dot);
        let (kept, undone) = invalidated
            .iter()
            .partition(|version| may_be_collected(version.value()));
        let withheld = self.replaced_only_by(scope, kept, past);
        if let Some(state) = self.scopes.get_mut(scope) {
            for version in invalidated {
                state.reverted.entry(version.value().key.clone()).or_default();
            }
            for version in withheld {
                let key = version.value().key.clone();
                state.reverted.entry(key).or_default().push(version);
            }
        }
        let covered = self.replaced_only_by(scope, undone, past);
        // The past versions need no signature check: they were verified when they first arrived.
        let back = IntentBatch::new(scope.clone(), covered).ok();
        let back = back.and_then(|batch| self.plan_intents(&batch).change);
        back.iter().for_each(|change| self.apply(change));
        std::iter::once(dropped).chain(back).collect()
    }

    /// The versions that a removal did not restore and that supersede `received`. Its sender never had the invalid
    /// deletion, so no member has collected that, and they are restored after all.
    pub(super) fn withheld_successors<'a>(&'a self, received: &'a Intent) -> impl Iterator<Item = &'a Signed<Intent>> {
        let state = self.scopes.get(&received.scope);
        let withheld = state.and_then(|state| state.reverted.get(&received.key));
        withheld
            .into_iter()
            .flatten()
            .filter(|version| version.value().dominates(received))
    }

    fn confirmed_by_any_member(&self, scope: &Scope) -> VersionVector {
        let mut confirmed = VersionVector::default();
        for seen in gc::members(self)
            .into_iter()
            .filter_map(|member| gc::seen(self, scope, member))
        {
            confirmed.join(&seen.seen());
        }
        confirmed
    }

    /// The past object versions to restore: those that the invalid versions in `covering` replaced, directly or
    /// indirectly, and that no valid version has replaced.
    fn replaced_only_by<'a>(
        &self,
        scope: &Scope,
        mut covering: Vec<&'a Signed<Intent>>,
        past: &'a [Replaced],
    ) -> Vec<Signed<Intent>> {
        let mut by_key: BTreeMap<&Key, Vec<&Replaced>> = BTreeMap::new();
        for replaced in past.iter().filter(|replaced| replaced.version.value().scope == *scope) {
            by_key.entry(&replaced.version.value().key).or_default().push(replaced);
        }
        let (mut known, mut back): (BTreeSet<Digest>, _) = (BTreeSet::new(), Vec::new());
        while let Some(by) = covering.pop() {
            let of = by_key.get(&by.value().key).map(Vec::as_slice).unwrap_or_default();
            let counts = |version: &Intent| !self.is_invalidated(version.dot);
            for Replaced { version, .. } in of.iter().filter(|replaced| replaced.was_replaced_by(by.value())) {
                let replaces = |other: &&Replaced| {
                    let other = other.version.value();
                    counts(other) && other.dominates(version.value())
                };
                if !known.insert(version.digest()) {
                    continue;
                }
                if !counts(version.value()) {
                    covering.push(version);
                } else if !of.iter().copied().any(|other| replaces(&other)) {
                    back.push(version.clone());
                }
            }
        }
        back
    }

    pub(super) fn forget_facts(&mut self, scope: &Scope, node: NodeId) -> bool {
        let Some(state) = self.scopes.get_mut(scope) else {
            return false;
        };
        let Some(held) = state.facts.remove(&node) else {
            return false;
        };
        self.usages.forget_facts(node, &held);
        state.sums.replace_head(Some(held.head.digest()), Default::default());
        state.changelog.record(held.current.keys());
        state.update_hosted(node, held.current.keys());
        self.count_change(scope);
        true
    }

    fn invalidated_in(&self, scope: &Scope) -> Vec<Signed<Intent>> {
        let held = self.shared_intents(scope).flat_map(|(_, siblings)| siblings.versions());
        held.filter(|version| self.is_invalidated(version.value().dot))
            .cloned()
            .collect()
    }

    /// Lowers each removed node's counter in `seen` to that of its last valid write, so that nothing waits for a write
    /// that will be refused.
    pub(crate) fn clamp_to_cutoffs(&self, mut seen: VersionVector) -> VersionVector {
        clamp(&mut seen, &self.removed);
        seen
    }
}

pub(super) fn clamp(seen: &mut VersionVector, removed: &BTreeMap<NodeId, u64>) {
    for (node, cut) in removed {
        if let Some(counter) = seen.0.get_mut(node) {
            *counter = (*counter).min(*cut);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::record::batch::Batch;
    use crate::record::signed::Signer as _;
    use crate::sim::fixture::{Host, domain, write};

    fn removal(host: &Host, cut: u64) -> Removal {
        Removal {
            node: host.id(),
            key: host.public(),
            name: "host".parse().unwrap(),
            cut,
        }
    }

    /// Batches of facts and object writes from two nodes. The tests remove `out` and invalidate its writes above
    /// counter 50. In the last batch, `stays` overwrites one of those invalid writes.
    fn batches(out: &Host, stays: &Host) -> Vec<Batch> {
        let scope = domain("red");
        let mut replica = Replica::default();
        let mut made = vec![
            stays.write_facts(&mut replica, &scope, 1, vec![write("port", Some("here"))]),
            out.write_facts(&mut replica, &scope, 1, vec![write("port", Some("there"))]),
            stays.write_intents(
                &mut replica,
                &scope,
                5,
                vec![write("a", Some("first")), write("b", Some("first"))],
            ),
            out.write_intents(&mut replica, &scope, 20, vec![write("a", Some("early"))]),
            out.write_intents(
                &mut replica,
                &scope,
                90,
                vec![write("b", Some("void")), write("c", Some("void"))],
            ),
        ];
        made.push(out.write_facts(&mut replica, &scope, 95, vec![write("port", None)]));
        made.push(stays.write_intents(&mut replica, &scope, 99, vec![write("b", Some("over it"))]));
        made.into_iter().map(|made| made.batch).collect()
    }

    fn shown(replica: &Replica, name: &str) -> Option<String> {
        let siblings = replica.intent(&domain("red"), &Key::new("K", name))?;
        let body = siblings.visible().body.clone()?;
        Some(String::from_utf8(body.bytes.to_vec()).unwrap())
    }

    #[test]
    fn node_removal_invalidates_only_its_writes_above_the_cutoff_counter() {
        let (out, stays) = (Host::new(1), Host::new(2));
        let mut replica = Replica::default();
        for batch in &batches(&out, &stays)[..6] {
            replica.merge(batch).unwrap();
        }
        assert_eq!(replica.highest_counter(out.id()), 92);
        let removed = replica.remove(&removal(&out, 50), &[]);
        let names: Vec<_> = removed
            .void
            .iter()
            .map(|version| version.value().key.name.to_string())
            .collect();
        assert_eq!(
            (names, removed.scopes),
            (vec!["b".to_owned(), "c".to_owned()], vec![domain("red")])
        );
        assert_eq!(
            replica.facts(&domain("red")).count(),
            1,
            "only the remaining node's fact is left"
        );
        assert_eq!(
            shown(&replica, "a").as_deref(),
            Some("early"),
            "writes below the cutoff stay"
        );
        assert_eq!((shown(&replica, "b"), shown(&replica, "c")), (None, None));
        assert!(replica.is_removed(out.id()) && replica.keyring().key(out.id()).is_some());
        assert_eq!(
            replica.highest_counter(out.id()),
            50,
            "the counter is capped at the cutoff"
        );
        assert_eq!(
            replica.remove(&removal(&out, 90), &[]),
            Removed::default(),
            "removing again changes nothing"
        );
        // Another node's write stays valid even though it overwrote an invalidated one.
        replica.merge(&batches(&out, &stays)[6]).unwrap();
        assert_eq!(shown(&replica, "b").as_deref(), Some("over it"));
        assert_eq!(replica.highest_counter(out.id()), 50);
    }

    /// A replica in which `out` has overwritten `b`, and all members have since confirmed the earlier writes. Also
    /// returns the overwritten version.
    fn overwritten_and_confirmed(out: &Host, stays: &Host) -> (Replica, Replaced) {
        let (scope, mut replica) = (domain("red"), Replica::default());
        let stored = |replica: &Replica| {
            let siblings = replica.intent(&scope, &Key::new("K", "b")).unwrap();
            siblings.versions().next().unwrap().clone()
        };
        stays.write_intents(&mut replica, &scope, 5, vec![write("b", Some("first"))]);
        let version = stored(&replica);
        out.write_intents(&mut replica, &scope, 90, vec![write("b", Some("void"))]);
        let at = stored(&replica).value().stamp;
        replica.set_floor(&scope, replica.seen(&scope));
        assert!(replica.is_obsolete(&scope, version.value()));
        (replica, Replaced { version, at })
    }

    #[test]
    fn version_below_the_floor_is_restored_from_the_history() {
        let (out, stays) = (Host::new(1), Host::new(2));
        let (mut replica, replaced) = overwritten_and_confirmed(&out, &stays);
        replica.remove(&removal(&out, 0), &[replaced]);
        assert_eq!(shown(&replica, "b").as_deref(), Some("first"));
    }

    #[test]
    fn version_below_the_floor_is_accepted_from_peers_until_the_object_is_collected() {
        let (out, stays, scope) = (Host::new(1), Host::new(2), domain("red"));
        let (mut replica, Replaced { version, .. }) = overwritten_and_confirmed(&out, &stays);
        replica.remove(&removal(&out, 0), &[]);
        assert!(!replica.is_obsolete(&scope, version.value()));

        let pulled = IntentBatch::new(scope.clone(), vec![version.clone()]).unwrap();
        replica.merge(&Batch::Intents(pulled)).unwrap();
        stays.write_intents(&mut replica, &scope, 99, vec![write("b", None)]);
        replica.set_floor(&scope, replica.seen(&scope));
        let collected = replica.collectable(&scope).unwrap();
        replica.apply(&Change::Intents(collected));
        assert!(replica.is_obsolete(&scope, version.value()));
    }

    #[test]
    fn collected_tombstone_is_refused_although_its_sibling_is_still_stored() {
        let (out, stays, scope) = (Host::new(1), Host::new(2), domain("red"));
        let (mut replica, _) = overwritten_and_confirmed(&out, &stays);
        replica.remove(&removal(&out, 0), &[]);
        let mut elsewhere = Replica::default();
        Host::new(3).write_intents(&mut elsewhere, &scope, 98, vec![write("b", None)]);
        stays.write_intents(&mut replica, &scope, 99, vec![write("b", None)]);
        let stored = |replica: &Replica| {
            let siblings = replica.intent(&scope, &Key::new("K", "b")).unwrap();
            siblings.versions().next().unwrap().clone()
        };
        let tombstone = stored(&replica);
        let mut floor = tombstone.value().context.clone();
        floor.insert(tombstone.value().dot);
        replica.set_floor(&scope, floor);
        let sibling = IntentBatch::new(scope.clone(), vec![stored(&elsewhere)]).unwrap();
        replica.merge(&Batch::Intents(sibling)).unwrap();

        let collected = replica.collectable(&scope).unwrap();
        replica.apply(&Change::Intents(collected));
        assert_eq!(replica.tombstones(&scope), 1);
        assert!(replica.is_obsolete(&scope, tombstone.value()));
    }

    #[test]
    fn domain_written_only_by_a_removed_node_does_not_affect_replica_hashes() {
        let (out, mut heard, mut spared) = (Host::new(1), Replica::default(), Replica::default());
        out.write_facts(&mut heard, &domain("own"), 1, vec![write("a", Some("1"))]);
        out.write_intents(&mut heard, &domain("own"), 90, vec![write("a", Some("void"))]);
        for replica in [&mut heard, &mut spared] {
            replica.remove(&removal(&out, 50), &[]);
        }
        assert_eq!(heard.root(&domain("own")), spared.root(&domain("own")));
        assert_eq!(heard.root_of_roots(), spared.root_of_roots());
    }

    /// The hash and the write counters of the test domain, which are equal on replicas that have converged.
    fn digests(replica: &Replica) -> (Digest, VersionVector) {
        (replica.root(&domain("red")), replica.seen(&domain("red")))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Replicas converge whether a node's removal arrives before, between or after the batches, once all batches
        /// have been delivered again.
        #[test]
        fn replicas_converge_for_any_order_of_node_removal_and_writes(order in Just((0..7).collect::<Vec<usize>>()).prop_shuffle(), at in 0usize..8) {
            let (out, stays) = (Host::new(1), Host::new(2));
            let batches = batches(&out, &stays);
            let mut first = Replica::default();
            first.remove(&removal(&out, 50), &[]);
            let mut mixed = Replica::default();
            for (place, batch) in order.iter().enumerate() {
                if place == at {
                    mixed.remove(&removal(&out, 50), &[]);
                }
                // A batch that arrives too early is refused. It is delivered again below, as a later sync would do.
                let _gap = mixed.merge(&batches[*batch]);
            }
            mixed.remove(&removal(&out, 50), &[]);
            for _ in 0..2 {
                for batch in &batches {
                    let _gap = first.merge(batch);
                    let _gap = mixed.merge(batch);
                }
            }
            prop_assert_eq!(digests(&first), digests(&mixed));
        }
    }
}
