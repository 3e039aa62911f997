//! Fixed scenarios, each with one kind of operational failure.

use std::time::Duration;

use super::*;
use crate::sim::fixture::{domain, write};

/// A profile without random faults.
pub(super) fn no_faults(nodes: u8) -> FaultProfile {
    FaultProfile {
        nodes,
        duration: Duration::from_secs(3_600),
        pause_max_ms: 800,
        loss: 0.0,
        partitions: false,
        crashes: false,
        restores: false,
        mostly_up: false,
        skewed_and_slow: false,
        severe_faults: false,
        removes: false,
        hasty_clients: false,
        dials: false,
    }
}

/// A cluster with continuous random writes and no random faults.
pub(super) fn faultless_world(nodes: u8) -> World {
    World::new(7, no_faults(nodes))
}

impl World {
    /// Heals all faults, and checks convergence and the final invariants.
    fn heal(&mut self) {
        self.faults.duration = self.now;
        self.run();
    }

    fn tombstones(&self, node: usize) -> Tombstones {
        self.nodes[node].sync.tombstones()
    }

    /// Writes an object, waiting until the node is not busy.
    fn write_when_idle(&mut self, node: usize, name: &str, text: Option<&str>) {
        while self
            .write_objects(node, domain("red"), vec![write(name, text)])
            .is_none()
        {
            self.advance(Duration::from_millis(10));
        }
    }

    fn write_random_facts(&mut self, node: usize, scope: Scope) {
        let writes = self.some_writes();
        self.write_facts(node, scope, writes);
    }

    fn collected(&self) -> u64 {
        self.counts.get("tombstones_collected").copied().unwrap_or_default()
    }
}

impl Node {
    /// The (epoch, seq) of the node's own facts in domain red.
    fn seq_of_red(&self) -> HeadPosition {
        head_position(self.sync.replica(), &domain("red"), self.host.id())
    }
}

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn one_minute_partition_heals() {
    let mut world = faultless_world(6);
    world.advance(MINUTE / 4);
    for (from, to) in (0..6).flat_map(|from| (0..6).map(move |to| (from, to))) {
        if from / 3 != to / 3 {
            world.cut.insert((from, to));
        }
    }
    world.advance(MINUTE);
    assert!(!world.is_converged());
    world.heal();
}

/// Partitions of 25 hours and of a month, longer than any timeout in the core.
#[test]
fn very_long_partition_heals() {
    for (hours, haste) in [(25, 240), (24 * 30, 7_200)] {
        let mut world = faultless_world(4);
        world.faults.duration = MINUTE * 60 * (hours + 24);
        world.advance(MINUTE / 4);
        for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))) {
            if from / 2 != to / 2 {
                world.cut.insert((from, to));
            }
        }
        world.time_scale = haste;
        world.advance(MINUTE * 60 * hours);
        world.time_scale = 1;
        assert!(!world.is_converged() && world.acknowledged.len() > 100);
        world.heal();
    }
}

#[test]
fn one_hour_clock_skew_does_not_prevent_convergence() {
    let mut world = faultless_world(3);
    world.nodes[0].skew = HOUR * 2;
    world.nodes[1].skew = Duration::ZERO;
    world.advance(MINUTE * 2);
    assert!(world.collected() > 0);
    world.heal();
}

/// With one to three nodes, the survivors keep accepting writes and a restarted node catches up.
#[test]
fn small_clusters_survive_loss_of_each_member() {
    for nodes in 1..=3 {
        let mut world = faultless_world(nodes);
        world.advance(MINUTE / 6);
        for lost in 0..usize::from(nodes) {
            world.crash(lost);
            let before = world.acknowledged.len();
            world.advance(MINUTE / 6);
            assert_eq!(
                world.acknowledged.len() > before,
                nodes > 1,
                "{nodes} nodes, {lost} is lost"
            );
            world.restart(lost);
            world.advance(MINUTE / 6);
        }
        world.heal();
    }
}

#[test]
fn a_one_way_partition_heals() {
    let mut world = faultless_world(4);
    world.advance(MINUTE / 4);
    world.cut.extend((1..4).map(|other| (other, 0)));
    world.advance(MINUTE);
    world.heal();
}

#[test]
fn offline_member_blocks_tombstone_collection_and_is_reported() {
    let mut world = faultless_world(4);
    world.until("no tombstone was collected with all nodes online", |world| {
        world.collected() > 0
    });
    world.crash(3);
    world.advance(MINUTE * 3);
    let held = world.tombstones(0);
    assert!(
        held.count > 0 && held.waiting_for.contains(&world.nodes[3].host.id()),
        "{held:?}"
    );
    let then = world.collected();
    world.advance(MINUTE * 3);
    assert_eq!(world.collected(), then, "tombstones are never collected by age");
    world.restart(3);
    world.heal();
    assert!(world.collected() > then);
}

#[test]
fn rolling_restarts_converge() {
    let mut world = faultless_world(5);
    for node in (0..5).cycle().take(15) {
        world.advance(MINUTE / 12);
        world.crash(node);
        world.advance(MINUTE / 12);
        world.restart(node);
    }
    world.heal();
}

#[test]
fn many_nodes_join_at_once() {
    let joiners = std::env::var_os("FABRIC_LONG").map_or(40, |_| 100);
    let mut world = faultless_world(3);
    world.advance(MINUTE / 6);
    for number in (10..).take(joiners) {
        world.join(number);
    }
    assert_eq!(world.nodes.len(), 3 + joiners);
    world.advance(MINUTE / 12);
    world.heal();
}

#[test]
fn wiped_node_rejoins_and_its_old_identity_blocks_collection() {
    let mut world = faultless_world(3);
    world.advance(MINUTE);
    world.crash(2);
    let gone = world.nodes[2].host.id();
    world.nodes[2].host = Host::new(99);
    world.nodes[2].disk = CrashDisk::default();
    world.forget_lost();
    world.clients.iter_mut().for_each(|client| client.forget(2));
    world.restart(2);
    world.publish_node_record(2);
    world.write_when_idle(0, "deleted", None);
    world.advance(MINUTE * 2);
    world.faults.duration = world.now;
    world.advance(MINUTE / 4);
    world.until("no convergence", World::is_converged);
    world.check_acknowledged();
    assert!(world.tombstones(0).waiting_for.contains(&gone));
}

#[test]
fn restored_backup_does_not_revive_deleted_object() {
    let mut world = faultless_world(4);
    let scope = domain("red");
    world.advance(MINUTE / 6);
    world.write_when_idle(1, "precious", Some("x"));
    world.advance(MINUTE / 6);
    world.back_up(3);
    world.write_when_idle(2, "precious", None);
    world.advance(MINUTE * 3);
    let key = Key::new("K", "precious");
    assert_eq!(
        world.nodes[0].sync.replica().intent(&scope, &key),
        None,
        "the tombstone was collected"
    );
    world.faults.restores = true;
    world.restore_backup(3);
    assert!(world.nodes[3].sync.replica().intent(&scope, &key).is_some());
    world.heal();
    for node in &world.nodes {
        assert_eq!(node.sync.replica().intent(&scope, &key), None);
    }
    assert!(world.counts.contains_key("versions_given_up"));
}

#[test]
fn two_restored_backups_do_not_revive_deleted_object() {
    let mut world = faultless_world(3);
    let key = Key::new("K", "precious");
    world.advance(MINUTE / 6);
    world.write_when_idle(1, "precious", Some("x"));
    world.advance(MINUTE / 6);
    world.back_up(1);
    world.back_up(2);
    world.write_when_idle(0, "precious", None);
    let is_gone = |world: &World| world.nodes[0].sync.replica().intent(&domain("red"), &key).is_none();
    // A conflict on another object can delay collection.
    for _ in 0..20 {
        if !is_gone(&world) {
            world.advance(MINUTE);
        }
    }
    assert!(is_gone(&world), "the tombstone was collected");
    world.faults.restores = true;
    world.restore_backup(1);
    world.restore_backup(2);
    world.advance(MINUTE);
    world.heal();
    for node in &world.nodes {
        assert_eq!(node.sync.replica().intent(&domain("red"), &key), None);
    }
}

/// The restored node writes past the sequence number that its peers know, so that number cannot reveal the restore.
#[test]
fn restored_node_that_ran_in_isolation_converges() {
    let mut world = faultless_world(4);
    let key = Key::new("K", "precious");
    world.advance(MINUTE / 6);
    world.write_when_idle(1, "precious", Some("x"));
    world.advance(MINUTE / 6);
    world.back_up(3);
    world.write_when_idle(2, "precious", None);
    world.advance(MINUTE * 3);
    assert_eq!(world.nodes[0].sync.replica().intent(&domain("red"), &key), None);
    world.faults.restores = true;
    for other in 0..3 {
        world.cut.extend([(other, 3), (3, other)]);
    }
    world.restore_backup(3);
    let known = head_position(world.nodes[0].sync.replica(), &domain("red"), world.nodes[3].id);
    // No peer answers, so the node writes without the initial comparison.
    world.nodes[3].restored = false;
    while world.nodes[3].seq_of_red() <= known {
        world.write_random_facts(3, domain("red"));
        world.advance(Duration::from_millis(100));
    }
    world.alarms.clear();
    world.cut.clear();
    world.heal();
    for node in &world.nodes {
        assert_eq!(node.sync.replica().intent(&domain("red"), &key), None);
    }
    let origin = world.nodes[3].host.id();
    let scope = domain("red");
    assert!(
        world.alarms.contains(&ReplicationAlarm::Forked { origin, scope }),
        "{:?}",
        world.alarms
    );
}

#[test]
fn restored_node_meeting_stale_peer_first_loses_no_facts() {
    restore_beside_stale_peer(|_| {});
}

#[test]
fn discarded_facts_are_sent_again_if_the_frame_is_lost() {
    restore_beside_stale_peer(|world| {
        world.cut.retain(|link| ![(0, 1), (1, 0)].contains(link));
        world.advance(MINUTE / 6);
    });
}

/// Node 2 is restored and continues from the state of node 1, which is stale. Node 0, which has newer facts, must
/// discard them, report the fork and return them to node 2.
fn restore_beside_stale_peer(before_healing: impl Fn(&mut World)) {
    let mut world = faultless_world(3);
    let (scope, key) = (domain("red"), Key::new("K", "precious"));
    world.quiet = true;
    let say = |world: &mut World, text: &str| {
        world.write_facts(2, domain("red"), vec![write("precious", Some(text))]);
        world.advance(MINUTE / 6);
    };
    say(&mut world, "early");
    world.back_up(2);
    world.cut.extend([(2, 1), (1, 2), (0, 1), (1, 0)]);
    say(&mut world, "late");
    world.faults.restores = true;
    world.cut.clear();
    world.cut.extend([(2, 0), (0, 2), (0, 1), (1, 0)]);
    world.restore_backup(2);
    world.advance(MINUTE / 6);
    world.write_facts(2, domain("red"), vec![write("other", Some("on"))]);
    world.advance(MINUTE / 6);
    world.write_facts(2, domain("red"), vec![write("other", Some("and on"))]);
    world.advance(MINUTE / 6);
    assert!(world.nodes[2].seq_of_red() > head_position(world.nodes[0].sync.replica(), &scope, world.nodes[2].id));
    world.alarms.clear();
    before_healing(&mut world);
    world.heal();
    let origin = world.nodes[2].id;
    for node in &world.nodes {
        let fact = node.sync.replica().fact(&scope, origin, &key);
        let text = fact.and_then(|fact| fact.body.as_ref()).map(|body| &body.bytes[..]);
        assert_eq!(text, Some(&b"late"[..]));
        assert_eq!(
            node.sync.replica().facts_from(&scope, origin).count(),
            2,
            "the fact written after the restore is kept too"
        );
    }
    assert!(
        world.alarms.contains(&ReplicationAlarm::Forked { origin, scope }),
        "{:?}",
        world.alarms
    );
}

#[test]
fn alternating_copies_of_a_disk_converge() {
    let mut world = faultless_world(4);
    world.faults.restores = true;
    world.advance(MINUTE);
    for _ in 0..4 {
        world.back_up(3);
        let other = world.backups[&3].clone();
        world.advance(MINUTE / 2);
        world.back_up(3);
        let mine = world.backups[&3].clone();
        world.backups.insert(3, other);
        world.restore_backup(3);
        world.advance(MINUTE / 2);
        world.backups.insert(3, mine);
        world.restore_backup(3);
    }
    world.heal();
}

const OBJECT: &str = "precious";

/// The visible body of an object on a node.
fn shown(node: &Node, name: &str) -> Option<String> {
    let siblings = node.sync.replica().intent(&domain("red"), &Key::new("K", name))?;
    let body = siblings.visible().body.as_ref()?;
    Some(String::from_utf8(body.bytes.to_vec()).unwrap())
}

/// Five nodes without random writes or faults. The last two, a writer and the node to be removed, have just been
/// partitioned from the others.
fn partitioned_world() -> World {
    let mut world = faultless_world(5);
    world.quiet = true;
    world.advance(MINUTE / 6);
    for (from, to) in (0..3).flat_map(|from| [(from, 3), (from, 4)]) {
        world.cut.extend([(from, to), (to, from)]);
    }
    world
}

impl World {
    /// Removes the last node. The majority side applies the removal at once, the minority side at the end of the run.
    fn remove_the_last(&mut self) {
        let last = self.nodes.len() - 1;
        self.remove(last, false);
        for node in 0..3 {
            self.deliver_removal(node);
        }
    }

    fn assert_visible_everywhere(&self, name: &str, text: Option<&str>) {
        for node in self.members() {
            assert_eq!(shown(node, name).as_deref(), text, "{:?}", node.sync);
        }
    }
}

#[test]
fn unreplicated_version_replaced_by_invalidated_write_is_restored() {
    for crashes in [false, true] {
        let mut world = partitioned_world();
        world.write_when_idle(3, OBJECT, Some("kept"));
        world.advance(MINUTE / 30);
        world.write_when_idle(4, OBJECT, Some("void"));
        world.advance(MINUTE / 6);
        world.write_when_idle(4, OBJECT, Some("void too"));
        world.advance(MINUTE / 6);
        assert_eq!(shown(&world.nodes[3], OBJECT).as_deref(), Some("void too"));
        world.remove_the_last();
        if crashes {
            world.crash(3);
            world.restart(3);
        }
        world.heal();
        world.assert_visible_everywhere(OBJECT, Some("kept"));
    }
}

#[test]
fn unreplicated_deletion_replaced_by_invalidated_write_is_restored() {
    let mut world = partitioned_world();
    world.write_when_idle(3, OBJECT, Some("x"));
    world.write_when_idle(3, OBJECT, None);
    world.advance(MINUTE / 30);
    world.write_when_idle(4, OBJECT, Some("void"));
    world.advance(MINUTE / 6);
    world.remove_the_last();
    world.heal();
    world.assert_visible_everywhere(OBJECT, None);
}

/// The node to be removed recreates an object whose tombstone all nodes have collected.
#[test]
fn invalidating_a_write_does_not_revive_collected_object() {
    let mut world = partitioned_world();
    let cut = std::mem::take(&mut world.cut);
    world.write_when_idle(3, OBJECT, Some("x"));
    world.advance(MINUTE / 6);
    world.write_when_idle(2, OBJECT, None);
    let key = Key::new("K", OBJECT);
    world.until("the tombstone was not collected", |world| {
        let held = |node: &Node| node.sync.replica().intent(&domain("red"), &key).is_some();
        !world.nodes.iter().any(held)
    });
    world.cut = cut;
    world.write_when_idle(4, OBJECT, Some("void"));
    world.advance(MINUTE / 6);
    assert_eq!(shown(&world.nodes[3], OBJECT).as_deref(), Some("void"));
    world.remove_the_last();
    world.heal();
    world.assert_visible_everywhere(OBJECT, None);
}

#[test]
fn write_that_supersedes_invalidated_write_stays_valid() {
    let mut world = partitioned_world();
    world.write_when_idle(3, OBJECT, Some("x"));
    world.advance(MINUTE / 30);
    world.write_when_idle(4, OBJECT, Some("void"));
    world.advance(MINUTE / 6);
    world.write_when_idle(3, OBJECT, Some("over it"));
    world.advance(MINUTE / 6);
    world.write_when_idle(4, OBJECT, Some("void too"));
    world.advance(MINUTE / 6);
    world.remove_the_last();
    world.heal();
    world.assert_visible_everywhere(OBJECT, Some("over it"));
}

/// Node 5 receives a write that is later invalidated, but not the version that this write replaced. It then publishes a
/// garbage collection confirmation for the replaced version's writer.
#[test]
fn confirmation_does_not_block_restoring_replaced_version() {
    let mut world = faultless_world(7);
    world.quiet = true;
    world.advance(MINUTE / 6);
    world.write_when_idle(1, "a", Some("x"));
    world.advance(MINUTE / 6);
    // Keep a tombstone uncollected, so that all nodes publish confirmations.
    world.crash(0);
    world.write_when_idle(1, "a", None);
    world.advance(MINUTE / 6);
    for (from, to) in (0..4).flat_map(|from| (4..7).map(move |to| (from, to))) {
        world.cut.extend([(from, to), (to, from)]);
    }
    world.cut.extend([(4, 5), (5, 4)]);
    world.write_when_idle(4, OBJECT, Some("kept"));
    world.advance(MINUTE / 200);
    world.write_when_idle(6, OBJECT, Some("void"));
    world.advance(MINUTE / 6);
    world.cut.retain(|cut| ![(4, 5), (5, 4)].contains(cut));
    world.restart(0);
    world.advance(MINUTE);
    assert_eq!(shown(&world.nodes[5], OBJECT).as_deref(), Some("void"));
    world.remove(6, false);
    for node in [0, 1, 2, 3, 5] {
        world.deliver_removal(node);
    }
    world.cut.clear();
    world.advance(MINUTE);
    world.heal();
    world.assert_visible_everywhere(OBJECT, Some("kept"));
}
