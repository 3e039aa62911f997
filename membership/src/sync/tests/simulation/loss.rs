//! Determines which acknowledged writes may be lost when a disk is restored or wiped: only those on no remaining disk.
//! All others must end up on every node.

use super::agreement::holds;
use super::{Ack, Mark, Node, World};
use crate::record::hlc::Stamp;
use crate::record::signed::Signer;
use crate::record::{Dot, Key};
use crate::replica::gc;
use crate::sync::*;

/// The timestamp of a stored fact, or of its withdrawal.
fn last_write(replica: &Replica, scope: &Scope, origin: NodeId, key: &Key) -> Option<Stamp> {
    let mut heads = replica.heads(scope);
    let facts = heads.find(|held| held.head.value().origin == origin)?.after(0);
    let fact = facts.iter().find(|fact| fact.value().key == *key)?;
    Some(fact.value().stamp)
}

impl World {
    /// The replica that each member would load after a power failure.
    fn disks(&self, of: impl Fn(&&Node) -> bool) -> Vec<Replica> {
        let load = |node: &Node| node.disk.backup().open().load(node.host.id()).unwrap().replica;
        self.members().filter(of).map(load).collect()
    }

    /// Stops expecting the acknowledged writes that no disk holds.
    pub(super) fn forget_lost(&mut self) {
        let disks = self.disks(|_| true);
        self.retain_surviving(&disks.iter().collect::<Vec<_>>());
    }

    /// Stops expecting a cloned node's facts that the surviving copy lacks, even if other nodes received them.
    pub(super) fn forget_facts_missing_on(&mut self, node: usize) {
        let id = self.nodes[node].id;
        let replica = self.nodes[node].disk.backup().open().load(id).unwrap().replica;
        let mut acknowledged = std::mem::take(&mut self.acknowledged);
        let is_other = |mark: &Mark| !matches!(mark, Mark::Facts { origin, .. } if *origin == id);
        acknowledged.retain_mut(|ack| is_other(&ack.mark) || self.survives(ack, &[&replica]));
        self.acknowledged = acknowledged;
    }

    /// Stops expecting the facts that a crashing node has yet to return to a restored one: it has them only in memory.
    pub(super) fn forget_discarded_facts(&mut self, node: usize) {
        for fact in self.nodes[node].sync.lost_facts.facts() {
            for Ack { mark } in &mut self.acknowledged {
                if let Mark::Facts {
                    scope,
                    origin,
                    stamp,
                    published,
                    ..
                } = mark
                    && (&*scope, *origin) == (&fact.scope, fact.origin)
                    && *stamp <= fact.stamp
                {
                    published.remove(&fact.key);
                }
            }
        }
    }

    /// Stops expecting the writes of restored nodes that only this removed node still has.
    pub(super) fn forget_left_on(&mut self, removed: usize) {
        let mut acknowledged = std::mem::take(&mut self.acknowledged);
        let kept: Vec<&Replica> = self.members().map(|node| node.sync.replica()).collect();
        acknowledged.retain_mut(|ack| {
            let is_writer = |node: &Node| match &ack.mark {
                Mark::Facts { origin, .. } => *origin == node.id,
                Mark::Intents { dots, .. } => dots.iter().all(|(_, dot)| dot.writer == node.id),
            };
            let mut copy = Ack { mark: ack.mark.clone() };
            let is_left = self.members().any(|node| node.restored && is_writer(node))
                && self.survives(&mut copy, &[self.nodes[removed].sync.replica()]);
            !is_left || self.survives(ack, &kept)
        });
        self.acknowledged = acknowledged;
    }

    fn retain_surviving(&mut self, held: &[&Replica]) {
        let mut acknowledged = std::mem::take(&mut self.acknowledged);
        acknowledged.retain_mut(|ack| self.survives(ack, held));
        self.acknowledged = acknowledged;
    }

    /// Whether this version may have been garbage-collected, according to the members' GC state in `replica`. Having
    /// been deleted is not enough: the deletion may be lost too, and the version may then return.
    fn was_collected(&self, replica: &Replica, scope: &Scope, dot: Dot) -> bool {
        let mut reports = self.nodes.iter().filter_map(|node| gc::seen(replica, scope, node.id));
        reports.any(|seen| seen.floor().contains(dot))
    }

    /// Reduces an acknowledged write to the parts that these replicas hold. Returns whether any remain.
    fn survives(&self, ack: &mut Ack, held: &[&Replica]) -> bool {
        match &mut ack.mark {
            Mark::Intents { scope, dots } => {
                dots.retain(|(key, dot)| {
                    let is_there = |replica: &&Replica| {
                        holds(replica, scope, key, *dot) || self.was_collected(replica, scope, *dot)
                    };
                    held.iter().any(is_there)
                });
                !dots.is_empty()
            }
            Mark::Facts {
                scope,
                origin,
                epoch,
                seq,
                stamp,
                published: facts,
            } => {
                facts.retain(|key, body| {
                    let of = |replica: &&Replica| replica.fact(scope, *origin, key).map(|fact| fact.stamp);
                    let is_kept = |replica: &&Replica| match of(replica) {
                        Some(held) => held >= *stamp,
                        // A clone's sequence numbers do not show whether it has the other clone's withdrawal.
                        None if self.cloned == Some(*origin) => {
                            last_write(replica, scope, *origin, key) >= Some(*stamp)
                        }
                        None => body.is_none() && replica.has_facts(scope, *origin, *epoch, *seq),
                    };
                    held.iter().any(is_kept)
                });
                !facts.is_empty()
                    && held
                        .iter()
                        .any(|replica| replica.has_facts(scope, *origin, *epoch, *seq))
            }
        }
    }
}
