//! Simulates removing a node while it writes. Some nodes learn of the removal late, and accept its writes until then.

use std::collections::BTreeSet;

use super::agreement::includes;
use super::seeds::default_profile;
use super::*;
use crate::consensus::config_change::Removal;
use crate::replica::gc;
use crate::sim::fixture::{domain, write};
use crate::sim::seeds;

/// A node that was removed.
#[derive(Debug)]
pub(super) struct RemovedNode {
    node: usize,
    removal: Removal,
    /// Whether its store was wiped.
    wiped: bool,
    /// The nodes that have applied the removal.
    applied_by: BTreeSet<usize>,
    /// The invalidated versions, kept from when all nodes apply the removal until they converge.
    invalidated: Vec<Intent>,
    /// The invalidated deletions that a member had confirmed. They may stay in effect.
    confirmed_deletions: BTreeSet<Dot>,
}

impl World {
    pub(super) fn is_gone(&self, node: usize) -> bool {
        let others = self.nodes.len() - 1;
        let out = self.removed.as_ref();
        self.dead.contains(&node)
            || out.is_some_and(|out| out.node == node && (out.wiped || out.applied_by.len() == others))
    }

    /// Whether one of the two nodes was removed and the other has applied the removal.
    pub(super) fn are_separated_by_removal(&self, a: usize, b: usize) -> bool {
        let knows =
            |gone, other| matches!(&self.removed, Some(out) if out.node == gone && out.applied_by.contains(&other));
        knows(a, b) || knows(b, a)
    }

    /// Commits a node's removal, with the highest counter seen in a majority as the cutoff. No node applies it yet.
    pub(super) fn remove(&mut self, node: usize, wiped: bool) {
        let host = &self.nodes[node].host;
        let id = host.id();
        let others = self.nodes.iter().filter(|other| other.host.id() != id);
        let seen = others.map(|other| other.sync.replica().highest_counter(id));
        let majority = self.nodes.len() / 2 + 1;
        let removal = Removal {
            node: id,
            key: host.public(),
            name: "out".parse().unwrap(),
            cut: seen.take(majority).max().unwrap(),
        };
        let (told, covered) = Default::default();
        self.removed = Some(RemovedNode {
            node,
            removal,
            wiped,
            applied_by: told,
            invalidated: covered,
            confirmed_deletions: BTreeSet::new(),
        });
    }

    /// Like `remove`, invalidating all of the node's writes.
    fn disown(&mut self, node: usize) {
        self.remove(node, false);
        if let Some(out) = &mut self.removed {
            out.removal.cut = 0;
        }
    }

    /// Applies the removal on a node and disconnects it from the removed one.
    pub(super) fn deliver_removal(&mut self, node: usize) {
        let Some(RemovedNode {
            node: gone,
            removal,
            applied_by: told,
            confirmed_deletions,
            ..
        }) = &mut self.removed
        else {
            return;
        };
        if node == *gone || !told.insert(node) {
            return;
        }
        let (gone, id) = (*gone, removal.node);
        let Node {
            store,
            uncommitted: waiting,
            ..
        } = &mut self.nodes[node];
        store.commit(&std::mem::take(waiting), Durable::Later).unwrap();
        confirmed_deletions.extend(self.nodes[node].confirmed_deletions(removal));
        self.nodes[node].apply_removal(removal, self.now);
        self.cut.extend([(node, gone), (gone, node)]);
        if self.nodes[node].up {
            self.event(node, Event::PeerDown(id));
        }
    }

    fn is_invalidated(&self, version: &Intent) -> bool {
        let Some(RemovedNode { removal, .. }) = &self.removed else {
            return false;
        };
        version.dot.writer == removal.node && version.dot.counter > removal.cut
    }

    /// Whether a write is invalidated, or was replaced by an invalidated version on some node.
    pub(super) fn is_affected_by_removal(&self, scope: &Scope, key: &Key, dot: Dot) -> bool {
        let Some(RemovedNode {
            invalidated: covered, ..
        }) = &self.removed
        else {
            return false;
        };
        let made = self
            .written_versions
            .get(&(scope.clone(), key.clone()))
            .into_iter()
            .flatten();
        covered
            .iter()
            .any(|version| version.scope == *scope && version.key == *key && includes(version, dot))
            || made
                .filter(|version| self.is_invalidated(version))
                .any(|version| includes(version, dot))
    }

    /// Stops exempting invalidated versions from the batch atomicity check. Call it once the nodes have converged.
    pub(super) fn clear_invalidated(&mut self) {
        if let Some(out) = &mut self.removed {
            out.invalidated.clear();
        }
    }

    /// Reapplies a known removal, as a real node does at startup.
    pub(super) fn reapply_removal(&mut self, node: usize) {
        if let Some(out) = self.removed.as_ref().filter(|out| out.applied_by.contains(&node)) {
            self.nodes[node].apply_removal(&out.removal, self.now);
        }
    }

    /// Applies the removal on all nodes at the end of a run, and stops expecting the removed node's facts and
    /// invalidated writes.
    pub(super) fn finish_removal(&mut self) {
        for node in 0..self.nodes.len() {
            self.deliver_removal(node);
        }
        let Some(RemovedNode { node, removal, .. }) = &self.removed else {
            return;
        };
        let (node, id, cut) = (*node, removal.node, removal.cut);
        // One cutoff serves all scopes, so a write below it may still have reached no other node.
        let received: BTreeSet<Dot> = self.members().flat_map(|member| member.dots_from(id)).collect();
        self.crash(node);
        self.forget_left_on(node);
        self.cut.clear();
        let counts = |ack: &Ack| match &ack.mark {
            Mark::Facts { origin, .. } => *origin != id,
            Mark::Intents { dots, .. } => {
                let survives = |dot: &Dot| dot.writer != id || dot.counter <= cut && received.contains(dot);
                dots.iter().all(|(_, dot)| survives(dot))
            }
        };
        self.acknowledged.retain(counts);
        self.clients.iter_mut().for_each(|client| client.forget(node));
        let Some(out) = &mut self.removed else { return };
        let is_undone = |dot: Dot| dot.writer == id && dot.counter > cut && !out.confirmed_deletions.contains(&dot);
        let versions = self.written_versions.values_mut();
        out.invalidated = versions
            .flat_map(|versions| versions.extract_if(.., |version| is_undone(version.dot)))
            .collect();
    }

    fn count_invalidated(&self) -> usize {
        let Some(RemovedNode { removal, .. }) = &self.removed else {
            return 0;
        };
        let beyond = |node: &Node| {
            let replica = node.sync.replica();
            let scope = domain("red");
            let of = replica.intents(&scope).flat_map(|(_, siblings)| siblings.all());
            of.filter(|version| version.dot.writer == removal.node && version.dot.counter > removal.cut)
                .count()
        };
        self.members().map(beyond).sum()
    }
}

impl Node {
    /// The dots of a writer's versions that this node stores, current or in the history.
    fn dots_from(&self, writer: NodeId) -> BTreeSet<Dot> {
        let replica = self.sync.replica();
        let replaced = replica.scopes().flat_map(|scope| self.store.history(scope).unwrap());
        let objects = replica.scopes().flat_map(|scope| replica.intents(scope));
        let versions = objects.flat_map(|(_, siblings)| siblings.versions().cloned());
        let dots = replaced.chain(versions).map(|version| version.value().dot);
        dots.filter(|dot| dot.writer == writer).collect()
    }

    /// The deletions that a removal invalidates here, and that a remaining member is known to have confirmed.
    fn confirmed_deletions(&self, removal: &Removal) -> Vec<Dot> {
        let replica = self.sync.replica();
        let is_confirmed = |version: &Intent| {
            let remaining = gc::members(replica)
                .into_iter()
                .filter(|member| *member != removal.node);
            remaining
                .filter_map(|member| gc::seen(replica, &version.scope, member))
                .any(|confirmation| confirmation.seen().contains(version.dot))
        };
        let invalidated = replica.invalidated_by(removal);
        let versions = invalidated.iter().map(|version| version.value());
        let deletions = versions.filter(|version| version.body.is_none() && is_confirmed(version));
        deletions.map(|version| version.dot).collect()
    }

    /// Applies a removal like the real service.
    fn apply_removal(&mut self, removal: &Removal, now: Duration) {
        let past = self
            .store
            .replaced(&self.sync.replica().invalidated_by(removal))
            .unwrap();
        let removed = self.sync.remove(removal, &past, now);
        let kept = self.store.remove(removal.node, &removed.changes, &removed.void);
        kept.unwrap();
    }
}

/// The removed node's last writes reach a minority, where some replace versions that other nodes still have.
#[test]
fn removed_nodes_late_writes_are_invalidated_everywhere() {
    let mut voided = 0;
    for seed in seeds(0, 8, 320) {
        let faults = FaultProfile {
            nodes: 5,
            duration: Duration::from_secs(60),
            partitions: false,
            crashes: seed % 2 == 0,
            restores: false,
            ..default_profile(seed)
        };
        let mut world = World::new(seed, faults);
        world.advance(Duration::from_secs(20));
        world.restart(4);
        world.advance(Duration::from_secs(2));
        world.remove(4, false);
        // From here on only node 3 receives its writes. Node 3 applies the removal at the end of the run.
        for node in 0..3 {
            world.deliver_removal(node);
            world.advance(Duration::from_secs(2));
        }
        voided += world.count_invalidated();
        world.run();
        assert_eq!(world.count_invalidated(), 0, "seed {seed}");
    }
    assert!(voided > 0, "no write was invalidated");
}

#[test]
fn removal_with_zero_cutoff_invalidates_all_writes_of_the_node() {
    let mut voided = 0;
    for seed in seeds(0, 8, 320) {
        let faults = FaultProfile {
            nodes: 5,
            duration: Duration::from_secs(60),
            crashes: seed % 2 == 0,
            restores: false,
            ..default_profile(seed)
        };
        let mut world = World::new(seed, faults);
        world.advance(Duration::from_secs(30));
        world.disown(4);
        for node in 0..3 {
            world.deliver_removal(node);
            world.advance(Duration::from_secs(1));
        }
        voided += world.count_invalidated();
        world.run();
        assert_eq!(world.count_invalidated(), 0, "seed {seed}");
    }
    assert!(voided > 0, "no write was invalidated");
}

/// Node 0 creates an object and node 4 deletes it. Node 4's writes are invalidated after `collected` of the other nodes
/// have collected the tombstone. Returns whether the object exists once the nodes have converged.
fn survives_invalidated_deletion(collected: usize) -> bool {
    let faults = FaultProfile {
        nodes: 5,
        duration: Duration::ZERO,
        ..default_profile(0)
    };
    let mut world = World::new(0, faults);
    let red = domain("red");
    for (node, text) in [(0, Some("1")), (4, None)] {
        world.advance(Duration::from_secs(1));
        world.write_objects(node, red.clone(), vec![write("a", text)]).unwrap();
    }
    world.advance(Duration::from_secs(1));
    let has_collected = |node: &&Node| node.sync.replica().tombstones(&red) == 0;
    while world.nodes[..4].iter().filter(has_collected).count() < collected {
        assert!(world.now < CONVERGENCE_TIMEOUT, "the tombstone was not collected");
        world.step();
    }
    world.disown(4);
    world.finish_removal();
    world.until("no convergence", World::is_converged);
    let siblings = world.nodes[0].sync.replica().intent(&red, &Key::new("K", "a"));
    siblings.is_some_and(|siblings| siblings.visible().body.is_some())
}

#[test]
fn invalidated_deletion_is_undone_everywhere_or_nowhere() {
    let survived = [0, 1, 2, 3].map(survives_invalidated_deletion);
    assert_eq!(survived, [true, false, false, false]);
}

/// Node 2 misses an update and node 4's deletion. The other nodes confirm both before the deletion is invalidated.
#[test]
fn confirmed_deletion_is_undone_if_a_node_still_has_an_older_version() {
    let faults = FaultProfile {
        nodes: 5,
        duration: Duration::ZERO,
        ..default_profile(0)
    };
    let (mut world, red) = (World::new(0, faults), domain("red"));
    let write_at = |world: &mut World, node, text| {
        world.write_objects(node, red.clone(), vec![write("a", text)]).unwrap();
        world.advance(Duration::from_secs(1));
    };
    world.advance(Duration::from_secs(1));
    write_at(&mut world, 0, Some("old"));
    world.cut.extend((0..5).flat_map(|other| [(2, other), (other, 2)]));
    write_at(&mut world, 0, Some("new"));
    write_at(&mut world, 4, None);
    world.disown(4);
    world.until("the deletion was not confirmed", |world| {
        let removal = &world.removed.as_ref().unwrap().removal;
        let has_confirmed = |node: &usize| !world.nodes[*node].confirmed_deletions(removal).is_empty();
        [0, 1, 3].iter().all(has_confirmed)
    });
    world.finish_removal();
    world.until("no convergence", World::is_converged);
    let siblings = world.nodes[2].sync.replica().intent(&red, &Key::new("K", "a"));
    assert_eq!(siblings.unwrap().visible().body.as_ref().unwrap().bytes, "new");
}
