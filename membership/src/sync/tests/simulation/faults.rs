//! Random faults and writes during a run.

use std::collections::BTreeSet;

use rand::Rng;
use rand::seq::IndexedRandom;

use super::{Mark, Node, SimEvent, World};
use crate::record::signed::{Signed, Signer};
use crate::record::{Dot, Fact, Head, Key};
use crate::replica::writer::{self, Authored, GroupCommit};
use crate::sim::fixture::{domain, write};
use crate::store::Durable;
use crate::sync::*;

impl World {
    pub(super) fn random_action(&mut self) {
        let node = self.rng.random_range(0..self.nodes.len());
        let other = self.rng.random_range(0..self.nodes.len());
        let spared = self.faults.mostly_up && self.rng.random_bool(0.8);
        if self.faults.removes && self.faults.pause_max_ms < 500 && self.rng.random_bool(0.15) {
            self.remove_or_deliver_removal(node);
        }
        match self.rng.random_range(0..100) {
            0..=14 | 25..=33 if spared => self.restart(node),
            0..=9 if self.faults.partitions => drop(self.cut.insert((node, other))),
            10..=14 if self.faults.partitions => self.split(),
            15..=24 if self.faults.partitions => self.cut.clear(),
            25..=33 if self.faults.crashes => self.crash(node),
            34..=36 if self.faults.restores => self.back_up(node),
            37..=38 if self.faults.restores => self.restore_backup(node),
            39..=44 if self.faults.crashes => self.restart(node),
            45..=59 => self.write_as_client(),
            // Two batches on average.
            60..=79 => self.write_something(node),
            _ => {}
        }
        let pause = self.rng.random_range(20..self.faults.pause_max_ms);
        self.schedule(pause * self.time_scale, SimEvent::RandomAction);
    }

    pub(super) fn split(&mut self) {
        let side: Vec<bool> = self.nodes.iter().map(|_| self.rng.random()).collect();
        self.split_by(&side);
    }

    /// Partitions the first `first` nodes from the rest.
    pub(super) fn split_in(&mut self, first: usize) {
        let side: Vec<bool> = (0..self.nodes.len()).map(|node| node < first).collect();
        self.split_by(&side);
    }

    fn split_by(&mut self, side: &[bool]) {
        for (from, to) in (0..side.len()).flat_map(|from| (0..side.len()).map(move |to| (from, to))) {
            if side[from] != side[to] {
                self.cut.insert((from, to));
            }
        }
    }

    pub(super) fn crash(&mut self, node: usize) {
        self.stalled.remove(&node);
        if std::mem::replace(&mut self.nodes[node].up, false) {
            self.crashes += 1;
            self.forget_discarded_facts(node);
            let id = self.nodes[node].host.id();
            for other in 0..self.nodes.len() {
                if self.nodes[other].up && self.drop_link(node, other) {
                    self.event(other, Event::PeerDown(id));
                }
            }
        }
    }

    pub(super) fn restart(&mut self, node: usize) {
        if !self.nodes[node].up && !self.is_gone(node) {
            let Node {
                host,
                disk,
                incarnation: life,
                skew,
                restored,
                slow,
                ..
            } = &self.nodes[node];
            self.nodes[node] = Node {
                incarnation: life + 1,
                restored: *restored,
                slow: *slow,
                ..Node::start(host.clone(), disk.clone(), *skew)
            };
            self.reapply_removal(node);
            self.bring_up(node);
        }
    }

    /// Backs up a node's disk.
    pub(super) fn back_up(&mut self, node: usize) {
        self.backups.insert(node, self.nodes[node].disk.backup());
    }

    /// Restarts a node from its backup. Writes acknowledged since then are lost unless another disk has them.
    pub(super) fn restore_backup(&mut self, node: usize) {
        let Some(disk) = self.backups.remove(&node) else {
            return;
        };
        self.crash(node);
        self.clients.iter_mut().for_each(|client| client.forget(node));
        self.nodes[node].disk = disk;
        self.nodes[node].restored = true;
        self.forget_lost();
        self.restart(node);
    }

    pub(super) fn some_writes(&mut self) -> Vec<writer::Write> {
        let mut names = BTreeSet::new();
        for _ in 0..self.rng.random_range(1..4) {
            names.insert(*["a", "b", "c", "d", "e"].choose(&mut self.rng).unwrap());
        }
        let text = self.order.to_string();
        let kept = self.rng.random_bool(0.8);
        names
            .into_iter()
            .map(|name| write(name, kept.then_some(text.as_str())))
            .collect()
    }

    pub(super) fn some_scope(&mut self) -> Scope {
        domain(["red", "blue"].choose(&mut self.rng).unwrap())
    }

    /// Writes one to three random batches in one group commit.
    fn write_something(&mut self, node: usize) {
        if !self.nodes[node].may_write() {
            return;
        }
        let writes = (0..self.rng.random_range(1..=3)).map(|_| PendingWrite {
            what: if self.rng.random_bool(0.4) {
                RecordKind::Objects
            } else {
                RecordKind::Facts
            },
            scope: self.some_scope(),
            writes: self.some_writes(),
        });
        let writes = writes.collect();
        self.write(node, writes);
    }

    /// Writes objects, unless the node is down or busy. Returns their dots; the write is acknowledged shortly
    /// afterwards.
    pub(super) fn write_objects(
        &mut self,
        node: usize,
        scope: Scope,
        writes: Vec<writer::Write>,
    ) -> Option<Vec<(Key, Dot)>> {
        if !self.nodes[node].may_write() {
            return None;
        }
        let what = RecordKind::Objects;
        self.write(node, vec![PendingWrite { what, scope, writes }])
    }

    /// Writes facts, unless the node is down or busy.
    pub(super) fn write_facts(&mut self, node: usize, scope: Scope, writes: Vec<writer::Write>) {
        let what = RecordKind::Facts;
        self.write(node, vec![PendingWrite { what, scope, writes }]);
    }

    /// Writes the batches in one group commit, unless the node is down or busy. Returns the dots of the objects.
    fn write(&mut self, node: usize, pending: Vec<PendingWrite>) -> Option<Vec<(Key, Dot)>> {
        let now = self.now;
        let Node {
            host,
            sync,
            store,
            clock,
            skew,
            up: true,
            writing: writing @ false,
            incarnation: life,
            uncommitted: waiting,
            ..
        } = &mut self.nodes[node]
        else {
            return None;
        };
        let (mut commit, mut batches, mut all) = (GroupCommit::default(), Vec::new(), Vec::new());
        let life = *life;
        for PendingWrite {
            what,
            scope,
            mut writes,
        } in pending
        {
            let stamp = clock.tick(now + *skew);
            let made = match what {
                RecordKind::Objects => {
                    // A group commit writes each object at most once.
                    writes.retain(|write| !commit.has_written(&scope, &write.key));
                    if writes.is_empty() {
                        continue;
                    }
                    commit.intents(sync.replica(), host, &scope, "test", writes, stamp)
                }
                RecordKind::Facts => commit.facts(sync.replica(), host, &scope, writes, stamp),
            };
            let made = made.unwrap();
            if let Batch::Facts(batch) = &made.batch {
                // The writer raises the timestamp if the clock is behind the stored facts.
                for fact in batch.facts().iter().map(Signed::value) {
                    let of = (scope.clone(), host.id(), fact.key.clone());
                    let body = fact.body.clone().map(|body| body.bytes);
                    self.written_facts.entry(of).or_default().push((fact.stamp, body));
                }
            }
            if let Batch::Intents(batch) = &made.batch {
                for version in batch.versions().iter().map(Signed::value) {
                    let made = self
                        .written_versions
                        .entry((scope.clone(), version.key.clone()))
                        .or_default();
                    made.push(version.clone());
                }
            }
            all.extend(made.dots.iter().cloned());
            waiting.push(made.change.clone());
            batches.push((made.batch.clone(), mark(made)));
        }
        store.commit(&std::mem::take(waiting), Durable::Before).unwrap();
        *writing = true;
        let late = self.rng.random_range(0..20);
        self.schedule(late, SimEvent::Written { node, life, batches });
        Some(all)
    }
}

/// The writes of one batch.
struct PendingWrite {
    what: RecordKind,
    scope: Scope,
    writes: Vec<writer::Write>,
}

enum RecordKind {
    Objects,
    Facts,
}

fn mark(made: Authored) -> Mark {
    match made.batch {
        Batch::Intents(batch) => Mark::Intents {
            scope: batch.scope().clone(),
            dots: made.dots,
        },
        Batch::Facts(batch) => {
            let Head {
                scope,
                origin,
                epoch,
                seq,
                ..
            } = batch.head().value().clone();
            let facts = batch.facts().iter().map(Signed::value);
            let body = |fact: &Fact| fact.body.clone().map(|body| body.bytes);
            Mark::Facts {
                scope,
                origin,
                epoch,
                seq,
                stamp: batch.facts()[0].value().stamp,
                published: facts.map(|fact| (fact.key.clone(), body(fact))).collect(),
            }
        }
    }
}
