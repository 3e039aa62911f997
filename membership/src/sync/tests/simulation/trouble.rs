//! Random faults and writes during a run.

use std::collections::BTreeSet;

use rand::Rng;
use rand::seq::IndexedRandom;

use super::{Happening, Mark, Node, World};
use crate::record::signed::{Signed, Signer};
use crate::record::{Dot, Fact, Head, Key};
use crate::replica::writer::{self, Authored, Turn};
use crate::sim::fixture::{domain, write};
use crate::store::Durable;
use crate::sync::*;

impl World {
    pub(super) fn trouble(&mut self) {
        let node = self.rng.random_range(0..self.nodes.len());
        let other = self.rng.random_range(0..self.nodes.len());
        let spared = self.weather.rarely && self.rng.random_bool(0.8);
        if self.weather.removes && self.weather.pause < 500 && self.rng.random_bool(0.15) {
            self.remove_or_tell(node);
        }
        match self.rng.random_range(0..100) {
            0..=14 | 25..=33 if spared => self.restart(node),
            0..=9 if self.weather.cuts => drop(self.cut.insert((node, other))),
            10..=14 if self.weather.cuts => self.split(),
            15..=24 if self.weather.cuts => self.cut.clear(),
            25..=33 if self.weather.crashes => self.crash(node),
            34..=36 if self.weather.restores => self.keep_copy(node),
            37..=38 if self.weather.restores => self.put_copy_back(node),
            39..=44 if self.weather.crashes => self.restart(node),
            45..=59 => self.write_as_client(),
            // Two batches on average.
            60..=79 => self.write_something(node),
            _ => {}
        }
        let pause = self.rng.random_range(20..self.weather.pause);
        self.after(pause * self.haste, Happening::Trouble);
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
            let id = self.nodes[node].host.id();
            for other in 0..self.nodes.len() {
                if self.nodes[other].up && self.hangs_up(node, other) {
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
                life,
                skew,
                restored,
                slow,
                ..
            } = &self.nodes[node];
            self.nodes[node] = Node {
                life: life + 1,
                restored: *restored,
                slow: *slow,
                ..Node::start(host.clone(), disk.clone(), *skew)
            };
            self.remember_removal(node);
            self.greet(node);
        }
    }

    /// Backs up a node's disk.
    pub(super) fn keep_copy(&mut self, node: usize) {
        self.backups.insert(node, self.nodes[node].disk.backup());
    }

    /// Restarts a node from its backup. Writes acknowledged since then are lost unless another disk has them.
    pub(super) fn put_copy_back(&mut self, node: usize) {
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
        if !self.nodes[node].may_say() {
            return;
        }
        let wishes = (0..self.rng.random_range(1..=3)).map(|_| Wish {
            what: if self.rng.random_bool(0.4) {
                What::Objects
            } else {
                What::Facts
            },
            scope: self.some_scope(),
            writes: self.some_writes(),
        });
        let wishes = wishes.collect();
        self.write(node, wishes);
    }

    /// Writes objects, unless the node is down or busy. Returns their dots; the write is acknowledged shortly
    /// afterwards.
    pub(super) fn want(&mut self, node: usize, scope: Scope, writes: Vec<writer::Write>) -> Option<Vec<(Key, Dot)>> {
        if !self.nodes[node].may_say() {
            return None;
        }
        let what = What::Objects;
        self.write(node, vec![Wish { what, scope, writes }])
    }

    /// Writes facts, unless the node is down or busy.
    pub(super) fn say_these(&mut self, node: usize, scope: Scope, writes: Vec<writer::Write>) {
        let what = What::Facts;
        self.write(node, vec![Wish { what, scope, writes }]);
    }

    /// Writes the batches in one group commit, unless the node is down or busy. Returns the dots of the objects.
    fn write(&mut self, node: usize, wishes: Vec<Wish>) -> Option<Vec<(Key, Dot)>> {
        let now = self.now;
        let Node {
            host,
            sync,
            store,
            clock,
            skew,
            up: true,
            writing: writing @ false,
            life,
            waiting,
            ..
        } = &mut self.nodes[node]
        else {
            return None;
        };
        let (mut turn, mut batches, mut all) = (Turn::default(), Vec::new(), Vec::new());
        let life = *life;
        for Wish {
            what,
            scope,
            mut writes,
        } in wishes
        {
            let stamp = clock.tick(now + *skew);
            let made = match what {
                What::Objects => {
                    // A group commit writes each object at most once.
                    writes.retain(|write| !turn.has_written(&scope, &write.key));
                    if writes.is_empty() {
                        continue;
                    }
                    turn.intents(sync.replica(), host, &scope, "test", writes, stamp)
                }
                What::Facts => {
                    for write in &writes {
                        let of = (scope.clone(), host.id(), write.key.clone());
                        let body = write.body.clone().map(|body| body.bytes);
                        self.said.entry(of).or_default().push((stamp, body));
                    }
                    turn.facts(sync.replica(), host, &scope, writes, stamp)
                }
            };
            let made = made.unwrap();
            if let Batch::Intents(batch) = &made.batch {
                for version in batch.versions().iter().map(Signed::value) {
                    let made = self.made.entry((scope.clone(), version.key.clone())).or_default();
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
        self.after(late, Happening::Written { node, life, batches });
        Some(all)
    }
}

/// The writes of one batch.
struct Wish {
    what: What,
    scope: Scope,
    writes: Vec<writer::Write>,
}

enum What {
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
                said: facts.map(|fact| (fact.key.clone(), body(fact))).collect(),
            }
        }
    }
}
