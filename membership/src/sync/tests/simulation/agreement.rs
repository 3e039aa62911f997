//! The invariants: those checked on each node throughout a run, and those checked across all nodes at the end.

use std::collections::BTreeMap;

use super::{Ack, Mark, Node, World};
use crate::record::hlc::Stamp;
use crate::record::{Digest, Dot, Intent, Key};
use crate::sync::*;

/// Whether this version is the write `dot`, or has it in its context.
pub(super) fn includes(version: &Intent, dot: Dot) -> bool {
    version.dot == dot || version.context.contains(dot)
}

pub(super) fn holds(replica: &Replica, scope: &Scope, key: &Key, dot: Dot) -> bool {
    let siblings = replica.intent(scope, key);
    siblings.is_some_and(|siblings| siblings.all().any(|version| includes(version, dot)))
}

impl World {
    /// Whether a deletion superseded this version, so that it may have been collected.
    pub(super) fn is_deleted(&self, scope: &Scope, key: &Key, dot: Dot) -> bool {
        let made = self.written_versions.get(&(scope.clone(), key.clone()));
        made.is_some_and(|made| {
            made.iter()
                .any(|version| version.body.is_none() && includes(version, dot))
        })
    }

    /// Checks that a node sees each batch of objects entirely or not at all, even with a restored disk.
    ///
    /// The check skips:
    ///
    /// * until convergence, batches that a node's removal invalidated, or that invalidated versions partly replaced;
    /// * all batches while a relay is malicious, because a batch is not signed as a whole;
    /// * the batches of a cloned or restored writer, which supersedes its own lost writes one object at a time.
    pub(super) fn check_atomic_visibility(&self, node: usize) {
        if self.malicious_relay.is_some() {
            return;
        }
        let replica = self.nodes[node].sync.replica();
        for Ack { mark, .. } in &self.acknowledged {
            let Mark::Intents { scope, dots } = mark else { continue };
            if self.cloned.is_some() && dots.iter().all(|(_, dot)| Some(dot.writer) == self.cloned) {
                continue;
            }
            let forgets = |node: &Node| node.restored && dots.iter().all(|(_, dot)| dot.writer == node.id);
            if self.nodes.iter().any(forgets) {
                continue;
            }
            if dots
                .iter()
                .any(|(key, dot)| self.is_affected_by_removal(scope, key, *dot))
            {
                continue;
            }
            let here = |(key, dot): &&(Key, Dot)| holds(replica, scope, key, *dot);
            let seen = dots.iter().filter(here).count();
            let gone = || {
                dots.iter()
                    .filter(|at| !here(at) && self.is_deleted(scope, &at.0, at.1))
            };
            assert!(
                seen == 0 || seen == dots.len() || seen + gone().count() == dots.len(),
                "node {node} sees a part of {mark:?} at {:?}",
                self.now
            );
        }
    }

    pub(super) fn roots(&self) -> Vec<Digest> {
        self.members().map(|node| node.sync.replica().root_of_roots()).collect()
    }

    /// All nodes that have not been removed or stopped permanently.
    pub(super) fn members(&self) -> impl Iterator<Item = &Node> {
        let here = |at: &(usize, &Node)| !self.is_gone(at.0);
        self.nodes.iter().enumerate().filter(here).map(|(_, node)| node)
    }

    pub(super) fn is_converged(&self) -> bool {
        let roots = self.roots();
        let is_idle = |node: &Node| !node.writing && node.sync.lost_facts.facts().next().is_none();
        roots.iter().all(|root| *root == roots[0]) && self.members().all(is_idle)
    }

    /// Whether all tombstones are collected, except in scopes with an unresolved conflict.
    pub(super) fn has_collected(&self) -> bool {
        self.members().all(|node| {
            let replica = node.sync.replica();
            let done = |scope| {
                let survey = replica.tombstone_summary(scope);
                survey.count == 0 || !survey.open.is_empty()
            };
            replica.scopes().all(done)
        })
    }

    /// Dumps the state of all nodes for a failure message.
    pub(super) fn dump_state(&self) -> String {
        let mut words = String::new();
        for node in &self.nodes {
            let replica = node.sync.replica();
            words += &format!("\n{:?} {:?}", node.sync, node.sync.tombstones());
            for scope in replica.scopes() {
                words += &format!("\n  {scope} {:?} floor {:?}", replica.root(scope), replica.floor(scope));
                words += &format!(" seen {:?}", crate::replica::gc::seen(replica, scope, node.sync.me));
                for (key, siblings) in replica.intents(scope) {
                    let versions = siblings.all().map(|version| (version.dot, version.body.is_some()));
                    words += &format!("\n    {key} {:?}", versions.collect::<Vec<_>>());
                }
            }
        }
        words
    }

    /// Checks that no acknowledged write is lost, and that no version it replaced has returned.
    pub(super) fn check_acknowledged(&self) {
        for node in self.members() {
            let replica = node.sync.replica();
            let mut latest: BTreeMap<_, (Stamp, Option<Bytes>)> = BTreeMap::new();
            for Ack { mark, .. } in &self.acknowledged {
                match mark {
                    Mark::Intents { scope, dots } => self.check_objects(replica, scope, dots),
                    Mark::Facts {
                        scope,
                        origin,
                        epoch,
                        seq,
                        stamp,
                        published: batch,
                    } => {
                        assert!(replica.has_facts(scope, *origin, *epoch, *seq), "{mark:?} is lost");
                        let of = |(key, body): (&Key, &Option<Bytes>)| {
                            ((scope.clone(), *origin, key.clone()), (*stamp, body.clone()))
                        };
                        latest.extend(batch.iter().map(of));
                    }
                }
            }
            for (of, (stamp, body)) in latest {
                let held = replica
                    .fact(&of.0, of.1, &of.2)
                    .and_then(|fact| fact.body.as_ref())
                    .map(|body| body.bytes.clone());
                // A later fact may have replaced it, even one that was unacknowledged or presumed lost. Two clones can
                // also write with the same timestamp.
                let mut allowed = self.written_facts[&of].iter().filter(|(at, _)| *at >= stamp);
                let fine = allowed.any(|(_, body)| held == *body);
                assert!(fine, "{of:?} is {held:?}, not {body:?}");
            }
        }
        self.check_clients();
    }

    fn check_objects(&self, replica: &Replica, scope: &Scope, dots: &[(Key, Dot)]) {
        for (key, dot) in dots {
            let there = holds(replica, scope, key, *dot);
            assert!(
                there || self.is_deleted(scope, key, *dot),
                "{scope} {key} {dot:?} is lost"
            );
            let made = self.written_versions[&(scope.clone(), key.clone())].iter();
            let Some(written) = made.clone().find(|version| version.dot == *dot) else {
                continue;
            };
            let siblings = replica.intent(scope, key);
            let back = siblings
                .into_iter()
                .flat_map(|siblings| siblings.all())
                .find(|held| written.dominates(held));
            assert_eq!(back, None, "{scope} {key}: a version replaced by {dot:?} has returned");
        }
    }
}
