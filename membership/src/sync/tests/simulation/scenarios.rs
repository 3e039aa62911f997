//! Fixed scenarios, each with one kind of operational failure.

use std::time::Duration;

use super::*;
use crate::sim::fixture::{domain, write};

/// A profile without random faults.
pub(super) fn calm(nodes: u8) -> Weather {
    Weather {
        nodes,
        rough: Duration::from_secs(3_600),
        pause: 800,
        loss: 0.0,
        cuts: false,
        crashes: false,
        restores: false,
        rarely: false,
        odd: false,
        storms: false,
        removes: false,
        hasty: false,
        dials: false,
    }
}

/// A cluster with continuous random writes and no random faults.
pub(super) fn quiet(nodes: u8) -> World {
    World::new(7, calm(nodes))
}

impl World {
    /// Heals all faults, and checks convergence and the final invariants.
    fn heal(&mut self) {
        self.weather.rough = self.now;
        self.run();
    }

    fn tombstones(&self, node: usize) -> Tombstones {
        self.nodes[node].sync.tombstones()
    }

    /// Writes an object, waiting until the node is not busy.
    fn surely(&mut self, node: usize, name: &str, text: Option<&str>) {
        while self.want(node, domain("red"), vec![write(name, text)]).is_none() {
            self.go_on(Duration::from_millis(10));
        }
    }

    fn say_in(&mut self, node: usize, scope: Scope) {
        let writes = self.some_writes();
        self.say_these(node, scope, writes);
    }

    fn collected(&self) -> u64 {
        self.counts.get("tombstones_collected").copied().unwrap_or_default()
    }
}

impl Node {
    /// The (epoch, seq) of the node's own facts in domain red.
    fn seq_of_red(&self) -> Known {
        known(self.sync.replica(), &domain("red"), self.host.id())
    }
}

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn one_minute_partition_heals() {
    let mut world = quiet(6);
    world.go_on(MINUTE / 4);
    for (from, to) in (0..6).flat_map(|from| (0..6).map(move |to| (from, to))) {
        if from / 3 != to / 3 {
            world.cut.insert((from, to));
        }
    }
    world.go_on(MINUTE);
    assert!(!world.agree());
    world.heal();
}

/// Partitions of 25 hours and of a month, longer than any timeout in the core.
#[test]
fn very_long_partition_heals() {
    for (hours, haste) in [(25, 240), (24 * 30, 7_200)] {
        let mut world = quiet(4);
        world.weather.rough = MINUTE * 60 * (hours + 24);
        world.go_on(MINUTE / 4);
        for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))) {
            if from / 2 != to / 2 {
                world.cut.insert((from, to));
            }
        }
        world.haste = haste;
        world.go_on(MINUTE * 60 * hours);
        world.haste = 1;
        assert!(!world.agree() && world.acknowledged.len() > 100);
        world.heal();
    }
}

#[test]
fn one_hour_clock_skew_does_not_prevent_convergence() {
    let mut world = quiet(3);
    world.nodes[0].skew = HOUR * 2;
    world.nodes[1].skew = Duration::ZERO;
    world.go_on(MINUTE * 2);
    assert!(world.collected() > 0);
    world.heal();
}

/// With one to three nodes, the survivors keep accepting writes and a restarted node catches up.
#[test]
fn small_clusters_survive_loss_of_each_member() {
    for nodes in 1..=3 {
        let mut world = quiet(nodes);
        world.go_on(MINUTE / 6);
        for lost in 0..usize::from(nodes) {
            world.crash(lost);
            let before = world.acknowledged.len();
            world.go_on(MINUTE / 6);
            assert_eq!(
                world.acknowledged.len() > before,
                nodes > 1,
                "{nodes} nodes, {lost} is lost"
            );
            world.restart(lost);
            world.go_on(MINUTE / 6);
        }
        world.heal();
    }
}

#[test]
fn a_one_way_partition_heals() {
    let mut world = quiet(4);
    world.go_on(MINUTE / 4);
    world.cut.extend((1..4).map(|other| (other, 0)));
    world.go_on(MINUTE);
    world.heal();
}

#[test]
fn offline_member_blocks_tombstone_collection_and_is_reported() {
    let mut world = quiet(4);
    world.until("no tombstone was collected with all nodes online", |world| {
        world.collected() > 0
    });
    world.crash(3);
    world.go_on(MINUTE * 3);
    let held = world.tombstones(0);
    assert!(
        held.count > 0 && held.waiting_for.contains(&world.nodes[3].host.id()),
        "{held:?}"
    );
    let then = world.collected();
    world.go_on(MINUTE * 3);
    assert_eq!(world.collected(), then, "tombstones are never collected by age");
    world.restart(3);
    world.heal();
    assert!(world.collected() > then);
}

#[test]
fn rolling_restarts_converge() {
    let mut world = quiet(5);
    for node in (0..5).cycle().take(15) {
        world.go_on(MINUTE / 12);
        world.crash(node);
        world.go_on(MINUTE / 12);
        world.restart(node);
    }
    world.heal();
}

#[test]
fn many_nodes_join_at_once() {
    let joiners = std::env::var_os("FABRIC_LONG").map_or(40, |_| 100);
    let mut world = quiet(3);
    world.go_on(MINUTE / 6);
    for number in (10..).take(joiners) {
        world.join(number);
    }
    assert_eq!(world.nodes.len(), 3 + joiners);
    world.go_on(MINUTE / 12);
    world.heal();
}

#[test]
fn wiped_node_rejoins_and_its_old_identity_blocks_collection() {
    let mut world = quiet(3);
    world.go_on(MINUTE);
    world.crash(2);
    let gone = world.nodes[2].host.id();
    world.nodes[2].host = Host::new(99);
    world.nodes[2].disk = CrashDisk::default();
    world.forget_lost();
    world.clients.iter_mut().for_each(|client| client.forget(2));
    world.restart(2);
    world.introduce(2);
    world.surely(0, "deleted", None);
    world.go_on(MINUTE * 2);
    world.weather.rough = world.now;
    world.go_on(MINUTE / 4);
    world.until("no convergence", World::agree);
    world.check_acknowledged();
    assert!(world.tombstones(0).waiting_for.contains(&gone));
}

#[test]
fn restored_backup_does_not_revive_deleted_object() {
    let mut world = quiet(4);
    let scope = domain("red");
    world.go_on(MINUTE / 6);
    world.surely(1, "precious", Some("x"));
    world.go_on(MINUTE / 6);
    world.keep_copy(3);
    world.surely(2, "precious", None);
    world.go_on(MINUTE * 3);
    let key = Key::new("K", "precious");
    assert_eq!(
        world.nodes[0].sync.replica().intent(&scope, &key),
        None,
        "the tombstone was collected"
    );
    world.weather.restores = true;
    world.put_copy_back(3);
    assert!(world.nodes[3].sync.replica().intent(&scope, &key).is_some());
    world.heal();
    for node in &world.nodes {
        assert_eq!(node.sync.replica().intent(&scope, &key), None);
    }
    assert!(world.counts.contains_key("versions_given_up"));
}

#[test]
fn two_restored_backups_do_not_revive_deleted_object() {
    let mut world = quiet(3);
    let key = Key::new("K", "precious");
    world.go_on(MINUTE / 6);
    world.surely(1, "precious", Some("x"));
    world.go_on(MINUTE / 6);
    world.keep_copy(1);
    world.keep_copy(2);
    world.surely(0, "precious", None);
    let is_gone = |world: &World| world.nodes[0].sync.replica().intent(&domain("red"), &key).is_none();
    // A conflict on another object can delay collection.
    for _ in 0..20 {
        if !is_gone(&world) {
            world.go_on(MINUTE);
        }
    }
    assert!(is_gone(&world), "the tombstone was collected");
    world.weather.restores = true;
    world.put_copy_back(1);
    world.put_copy_back(2);
    world.go_on(MINUTE);
    world.heal();
    for node in &world.nodes {
        assert_eq!(node.sync.replica().intent(&domain("red"), &key), None);
    }
}

/// The restored node writes past the sequence number that its peers know, so that number cannot reveal the restore.
#[test]
fn restored_node_that_ran_in_isolation_converges() {
    let mut world = quiet(4);
    let key = Key::new("K", "precious");
    world.go_on(MINUTE / 6);
    world.surely(1, "precious", Some("x"));
    world.go_on(MINUTE / 6);
    world.keep_copy(3);
    world.surely(2, "precious", None);
    world.go_on(MINUTE * 3);
    assert_eq!(world.nodes[0].sync.replica().intent(&domain("red"), &key), None);
    world.weather.restores = true;
    for other in 0..3 {
        world.cut.extend([(other, 3), (3, other)]);
    }
    world.put_copy_back(3);
    let known = known(world.nodes[0].sync.replica(), &domain("red"), world.nodes[3].id);
    // No peer answers, so the node writes without the initial comparison.
    world.nodes[3].restored = false;
    while world.nodes[3].seq_of_red() <= known {
        world.say_in(3, domain("red"));
        world.go_on(Duration::from_millis(100));
    }
    world.troubles.clear();
    world.cut.clear();
    world.heal();
    for node in &world.nodes {
        assert_eq!(node.sync.replica().intent(&domain("red"), &key), None);
    }
    let origin = world.nodes[3].host.id();
    let scope = domain("red");
    assert!(
        world.troubles.contains(&Trouble::Forked { origin, scope }),
        "{:?}",
        world.troubles
    );
}

/// The restored node continues from the stale peer's state. A peer with newer facts must discard them, report the fork
/// and return them to the node.
#[test]
fn restored_node_meeting_stale_peer_first_loses_no_facts() {
    let mut world = quiet(3);
    let (scope, key) = (domain("red"), Key::new("K", "precious"));
    world.quiet = true;
    let say = |world: &mut World, text: &str| {
        world.say_these(2, domain("red"), vec![write("precious", Some(text))]);
        world.go_on(MINUTE / 6);
    };
    say(&mut world, "early");
    world.keep_copy(2);
    world.cut.extend([(2, 1), (1, 2), (0, 1), (1, 0)]);
    say(&mut world, "late");
    world.weather.restores = true;
    world.cut.clear();
    world.cut.extend([(2, 0), (0, 2), (0, 1), (1, 0)]);
    world.put_copy_back(2);
    world.go_on(MINUTE / 6);
    world.say_these(2, domain("red"), vec![write("other", Some("on"))]);
    world.go_on(MINUTE / 6);
    world.say_these(2, domain("red"), vec![write("other", Some("and on"))]);
    world.go_on(MINUTE / 6);
    assert!(world.nodes[2].seq_of_red() > known(world.nodes[0].sync.replica(), &scope, world.nodes[2].id));
    world.troubles.clear();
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
        world.troubles.contains(&Trouble::Forked { origin, scope }),
        "{:?}",
        world.troubles
    );
}

#[test]
fn alternating_copies_of_a_disk_converge() {
    let mut world = quiet(4);
    world.weather.restores = true;
    world.go_on(MINUTE);
    for _ in 0..4 {
        world.keep_copy(3);
        let other = world.backups[&3].clone();
        world.go_on(MINUTE / 2);
        world.keep_copy(3);
        let mine = world.backups[&3].clone();
        world.backups.insert(3, other);
        world.put_copy_back(3);
        world.go_on(MINUTE / 2);
        world.backups.insert(3, mine);
        world.put_copy_back(3);
    }
    world.heal();
}

const PRECIOUS: &str = "precious";

/// The visible body of an object on a node.
fn shown(node: &Node, name: &str) -> Option<String> {
    let siblings = node.sync.replica().intent(&domain("red"), &Key::new("K", name))?;
    let body = siblings.shown().body.as_ref()?;
    Some(String::from_utf8(body.bytes.to_vec()).unwrap())
}

/// Five nodes without random writes or faults. The last two, a writer and the node to be removed, have just been
/// partitioned from the others.
fn split_of_two() -> World {
    let mut world = quiet(5);
    world.quiet = true;
    world.go_on(MINUTE / 6);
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
            self.tell(node);
        }
    }

    fn all_show(&self, name: &str, text: Option<&str>) {
        for node in self.members() {
            assert_eq!(shown(node, name).as_deref(), text, "{:?}", node.sync);
        }
    }
}

#[test]
fn unreplicated_version_replaced_by_invalidated_write_is_restored() {
    for crashes in [false, true] {
        let mut world = split_of_two();
        world.surely(3, PRECIOUS, Some("kept"));
        world.go_on(MINUTE / 30);
        world.surely(4, PRECIOUS, Some("void"));
        world.go_on(MINUTE / 6);
        world.surely(4, PRECIOUS, Some("void too"));
        world.go_on(MINUTE / 6);
        assert_eq!(shown(&world.nodes[3], PRECIOUS).as_deref(), Some("void too"));
        world.remove_the_last();
        if crashes {
            world.crash(3);
            world.restart(3);
        }
        world.heal();
        world.all_show(PRECIOUS, Some("kept"));
    }
}

#[test]
fn unreplicated_deletion_replaced_by_invalidated_write_is_restored() {
    let mut world = split_of_two();
    world.surely(3, PRECIOUS, Some("x"));
    world.surely(3, PRECIOUS, None);
    world.go_on(MINUTE / 30);
    world.surely(4, PRECIOUS, Some("void"));
    world.go_on(MINUTE / 6);
    world.remove_the_last();
    world.heal();
    world.all_show(PRECIOUS, None);
}

/// The node to be removed recreates an object whose tombstone all nodes have collected.
#[test]
fn invalidating_a_write_does_not_revive_collected_object() {
    let mut world = split_of_two();
    let cut = std::mem::take(&mut world.cut);
    world.surely(3, PRECIOUS, Some("x"));
    world.go_on(MINUTE / 6);
    world.surely(2, PRECIOUS, None);
    let key = Key::new("K", PRECIOUS);
    world.until("the tombstone was not collected", |world| {
        let held = |node: &Node| node.sync.replica().intent(&domain("red"), &key).is_some();
        !world.nodes.iter().any(held)
    });
    world.cut = cut;
    world.surely(4, PRECIOUS, Some("void"));
    world.go_on(MINUTE / 6);
    assert_eq!(shown(&world.nodes[3], PRECIOUS).as_deref(), Some("void"));
    world.remove_the_last();
    world.heal();
    world.all_show(PRECIOUS, None);
}

#[test]
fn write_that_supersedes_invalidated_write_stays_valid() {
    let mut world = split_of_two();
    world.surely(3, PRECIOUS, Some("x"));
    world.go_on(MINUTE / 30);
    world.surely(4, PRECIOUS, Some("void"));
    world.go_on(MINUTE / 6);
    world.surely(3, PRECIOUS, Some("over it"));
    world.go_on(MINUTE / 6);
    world.surely(4, PRECIOUS, Some("void too"));
    world.go_on(MINUTE / 6);
    world.remove_the_last();
    world.heal();
    world.all_show(PRECIOUS, Some("over it"));
}

/// Node 5 receives a write that is later invalidated, but not the version that this write replaced. It then publishes a
/// garbage collection confirmation for the replaced version's writer.
#[test]
fn confirmation_does_not_block_restoring_replaced_version() {
    let mut world = quiet(7);
    world.quiet = true;
    world.go_on(MINUTE / 6);
    world.surely(1, "a", Some("x"));
    world.go_on(MINUTE / 6);
    // Keep a tombstone uncollected, so that all nodes publish confirmations.
    world.crash(0);
    world.surely(1, "a", None);
    world.go_on(MINUTE / 6);
    for (from, to) in (0..4).flat_map(|from| (4..7).map(move |to| (from, to))) {
        world.cut.extend([(from, to), (to, from)]);
    }
    world.cut.extend([(4, 5), (5, 4)]);
    world.surely(4, PRECIOUS, Some("kept"));
    world.go_on(MINUTE / 200);
    world.surely(6, PRECIOUS, Some("void"));
    world.go_on(MINUTE / 6);
    world.cut.retain(|cut| ![(4, 5), (5, 4)].contains(cut));
    world.restart(0);
    world.go_on(MINUTE);
    assert_eq!(shown(&world.nodes[5], PRECIOUS).as_deref(), Some("void"));
    world.remove(6, false);
    for node in [0, 1, 2, 3, 5] {
        world.tell(node);
    }
    world.cut.clear();
    world.go_on(MINUTE);
    world.heal();
    world.all_show(PRECIOUS, Some("kept"));
}
