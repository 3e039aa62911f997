//! Tests when the tombstones of deleted objects are garbage-collected, and when they must be kept.

use super::*;
use crate::record::Dot;
use crate::record::batch::{Batch, FactBatch, IntentBatch};
use crate::record::signed::Signer;
use crate::replica::{Change, writer};
use crate::sim::fixture::{Host, domain, write};

/// A simulated cluster whose members exchange records only when the test tells them to.
struct Cluster {
    hosts: Vec<Host>,
    replicas: Vec<Replica>,
    at: u64,
}

impl Cluster {
    fn new(nodes: u8) -> Self {
        let mut cluster = Self {
            hosts: (1..=nodes).map(Host::new).collect(),
            replicas: (0..nodes).map(|_| Replica::default()).collect(),
            at: 1,
        };
        for node in 0..cluster.hosts.len() {
            let record = cluster.hosts[node].record();
            let host = cluster.hosts[node].clone();
            host.write_facts(&mut cluster.replicas[node], &Scope::System, 1, vec![record]);
        }
        cluster.replicate_all();
        cluster
    }

    fn id(&self, node: usize) -> NodeId {
        self.hosts[node].id()
    }

    fn write_object(&mut self, node: usize, name: &str, text: Option<&str>) -> Dot {
        self.at += 1;
        let host = self.hosts[node].clone();
        host.write_intents(
            &mut self.replicas[node],
            &domain("red"),
            self.at,
            vec![write(name, text)],
        )
        .dots[0]
            .1
    }

    fn replicate(&mut self, to: usize, from: usize) {
        let theirs = &self.replicas[from];
        let mut batches = Vec::new();
        for scope in theirs.scopes() {
            let heads = theirs.heads(scope);
            batches.extend(heads.map(|held| Batch::Facts(FactBatch::new(held.head.clone(), held.after(0)).unwrap())));
            let versions = theirs.intents(scope).flat_map(|(_, siblings)| siblings.versions());
            let alive = versions.filter(|version| !self.replicas[to].is_obsolete(scope, version.value()));
            batches.push(Batch::Intents(
                IntentBatch::new(scope.clone(), alive.cloned().collect()).unwrap(),
            ));
        }
        for batch in batches {
            self.replicas[to].merge(&batch).unwrap();
        }
    }

    fn replicate_all(&mut self) {
        let nodes = self.hosts.len();
        for (to, from) in (0..nodes).flat_map(|to| (0..nodes).map(move |from| (to, from))) {
            self.replicate(to, from);
        }
    }

    /// Runs one garbage collection round on a node, which publishes its confirmations if they changed.
    fn confirm(&mut self, node: usize) {
        let members = members(&self.replicas[node]);
        let observer = GcPlanner {
            replica: &self.replicas[node],
            scope: &domain("red"),
            me: self.id(node),
            members: &members,
            gathered: true,
        };
        if let Some(seen) = observer.plan().say {
            self.publish(node, &seen);
        }
    }

    fn publish(&mut self, node: usize, seen: &Seen) {
        self.at += 1;
        let (host, red) = (self.hosts[node].clone(), domain("red"));
        let write = writer::Write {
            key: key(),
            body: seen.body(),
        };
        host.write_facts(&mut self.replicas[node], &red, self.at, vec![write]);
        let replica = &mut self.replicas[node];
        replica.set_floor(&red, seen.floor());
        if let Some(change) = replica.collectable(&red) {
            replica.apply(&Change::Intents(change));
        }
    }

    fn round(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.confirm(node);
        }
        self.replicate_all();
    }

    fn tombstone_counts(&self) -> Vec<usize> {
        let left = |replica: &Replica| replica.tombstones(&domain("red"));
        self.replicas.iter().map(left).collect()
    }
}

#[test]
fn tombstone_is_collected_once_all_members_confirm() {
    let mut cluster = Cluster::new(3);
    cluster.write_object(0, "a", Some("1"));
    cluster.write_object(0, "kept", Some("1"));
    cluster.replicate_all();
    cluster.write_object(1, "a", None);
    cluster.replicate_all();
    for _ in 0..5 {
        cluster.round(&[0, 1]);
        assert_eq!(
            cluster.tombstone_counts(),
            [1, 1, 1],
            "the third member has not confirmed"
        );
    }
    let members = members(&cluster.replicas[0]);
    let observer = GcPlanner {
        replica: &cluster.replicas[0],
        scope: &domain("red"),
        me: cluster.id(0),
        members: &members,
        gathered: true,
    };
    assert_eq!(observer.blocking_members(), [cluster.id(2)].into());
    for _ in 0..4 {
        cluster.round(&[0, 1, 2]);
    }
    assert_eq!(cluster.tombstone_counts(), [0, 0, 0]);
    let roots: BTreeSet<_> = cluster.replicas.iter().map(|it| it.root(&domain("red"))).collect();
    assert_eq!(roots.len(), 1);
    let before: Vec<_> = cluster.replicas.iter().map(Replica::root_of_roots).collect();
    cluster.round(&[0, 1, 2]);
    cluster.round(&[0, 1, 2]);
    let after: Vec<_> = cluster.replicas.iter().map(Replica::root_of_roots).collect();
    assert_eq!(before, after, "nothing is published after collection");
}

#[test]
fn node_does_not_confirm_a_peers_writes_while_it_lacks_one() {
    let mut cluster = Cluster::new(2);
    cluster.write_object(0, "a", Some("1"));
    cluster.replicate_all();
    // The second node receives the deletion of `a`, but not the write of `b` that came before it.
    cluster.write_object(0, "b", Some("1"));
    let hidden = cluster.write_object(0, "a", None);
    let red = domain("red");
    let replica = &cluster.replicas[0];
    let only = replica
        .intent(&red, &Key::new("K", "a"))
        .unwrap()
        .versions()
        .cloned()
        .collect();
    let only = Batch::Intents(IntentBatch::new(red.clone(), only).unwrap());
    cluster.replicas[1].merge(&only).unwrap();
    cluster.confirm(0);
    let all = cluster.replicas[0].origin(&red, cluster.id(0)).unwrap();
    let facts = Batch::Facts(FactBatch::new(all.head.clone(), all.after(0)).unwrap());
    cluster.replicas[1].merge(&facts).unwrap();
    cluster.confirm(1);
    let said = seen(&cluster.replicas[1], &red, cluster.id(1)).unwrap();
    assert!(!said.seen().contains(hidden), "{said:?}");
    cluster.replicate_all();
    cluster.confirm(1);
    let said = seen(&cluster.replicas[1], &red, cluster.id(1)).unwrap();
    assert!(said.seen().contains(hidden), "{said:?}");
}

#[test]
fn tombstone_is_kept_while_it_conflicts_with_a_concurrent_update() {
    let mut cluster = Cluster::new(2);
    cluster.write_object(0, "a", Some("1"));
    cluster.replicate_all();
    cluster.write_object(0, "a", None);
    cluster.write_object(1, "a", Some("2"));
    cluster.replicate_all();
    for _ in 0..5 {
        cluster.round(&[0, 1]);
    }
    assert_eq!(cluster.tombstone_counts(), [1, 1]);
    cluster.write_object(1, "a", None);
    cluster.replicate_all();
    for _ in 0..5 {
        cluster.round(&[0, 1]);
    }
    assert_eq!(cluster.tombstone_counts(), [0, 0]);
}

#[test]
fn one_member_lying_about_confirmations_does_not_get_a_tombstone_collected() {
    let mut cluster = Cluster::new(4);
    cluster.write_object(0, "a", Some("1"));
    cluster.replicate_all();
    let dot = cluster.write_object(0, "a", None);
    cluster.replicate(1, 0);
    // The last node claims that all members confirmed everything, although the third has confirmed nothing.
    let all = WriterCounters {
        want: 0,
        seen: u64::MAX,
        floor: u64::MAX,
    };
    let seen = Seen {
        epoch: 1,
        list: list_digest(&members(&cluster.replicas[3])),
        stated: Vec::new(),
        columns: [(cluster.id(0), all)].into(),
    };
    cluster.publish(3, &seen);
    for _ in 0..5 {
        for (to, from) in [(0, 3), (1, 3), (0, 1), (1, 0)] {
            cluster.replicate(to, from);
        }
        cluster.confirm(0);
        cluster.confirm(1);
    }
    for replica in &cluster.replicas[..2] {
        assert!(!replica.floor(&domain("red")).unwrap().contains(dot));
    }
    assert_eq!(cluster.tombstone_counts()[..2], [1, 1]);
}

#[test]
fn conflict_on_one_object_does_not_block_collecting_earlier_tombstones() {
    let mut cluster = Cluster::new(3);
    let first = cluster.write_object(0, "a", Some("1"));
    cluster.write_object(0, "b", Some("1"));
    cluster.replicate_all();
    cluster.write_object(0, "a", None);
    cluster.write_object(0, "b", None);
    cluster.write_object(1, "b", Some("2"));
    cluster.replicate_all();
    for _ in 0..4 {
        cluster.round(&[0, 1, 2]);
    }
    assert_eq!(cluster.tombstone_counts(), [1, 1, 1]);
    for replica in &cluster.replicas {
        assert!(replica.floor(&domain("red")).unwrap().contains(first));
    }
    cluster.write_object(2, "b", Some("3"));
    cluster.replicate_all();
    assert_eq!(cluster.tombstone_counts(), [0, 0, 0]);
}

#[test]
fn gc_state_is_ignored_if_its_epoch_differs_from_that_of_its_fact() {
    let mut cluster = Cluster::new(1);
    let red = domain("red");
    let old = Seen {
        epoch: 0,
        ..Seen::default()
    };
    cluster.publish(0, &old);
    assert!(is_invalidated(&cluster.replicas[0], &red, cluster.id(0)));
    assert_eq!(seen(&cluster.replicas[0], &red, cluster.id(0)), None);
}

#[test]
fn tombstone_of_a_large_object_takes_at_most_184_bytes() {
    let mut cluster = Cluster::new(1);
    cluster.write_object(0, "an-endpoint-of-usual-length", Some(&"x".repeat(2_000)));
    cluster.at = 1_800_000_000_000;
    cluster.write_object(0, "an-endpoint-of-usual-length", None);
    let survey = cluster.replicas[0].tombstone_summary(&domain("red"));
    assert!(survey.count == 1 && survey.bytes <= 64 + 120, "{survey:?}");
}

#[test]
fn largest_garbage_collection_state_fits_in_one_record() {
    let writer = |n: u64| NodeId::of_key(&[u8::try_from(n % 256).unwrap(); 32]);
    let column = WriterCounters {
        want: u64::MAX,
        seen: u64::MAX,
        floor: u64::MAX,
    };
    let stated = Statement {
        writer: writer(0),
        upto: u64::MAX,
        sum: Digest([255; 32]),
    };
    let seen = Seen {
        epoch: u64::MAX,
        list: Digest::default(),
        stated: vec![stated; STATEMENTS_MAX],
        columns: (0..WRITERS_MAX as u64).map(|n| (writer(n), column)).collect(),
    };
    assert_eq!(seen.columns.len(), WRITERS_MAX);
    assert!(seen.body().unwrap().bytes.len() < crate::record::RECORD_MAX - 500);
}

#[test]
fn collection_spares_the_later_writes_of_a_lost_node() {
    let (mut cluster, red) = (Cluster::new(2), domain("red"));
    cluster.write_object(1, "old", Some("text"));
    cluster.replicate_all();
    cluster.write_object(0, "old", None);
    cluster.write_object(1, "unreplicated", Some("text"));
    let lost = cluster.id(1);
    let survivor = &mut cluster.replicas[0];
    survivor.forget_facts(&Scope::System, lost);
    survivor.removed.insert(lost, 1000);
    survivor.lost.insert(lost);
    (0..3).for_each(|_| cluster.confirm(0));
    assert_eq!(cluster.replicas[0].intents(&red).count(), 0);
    cluster.replicas[0].removed.clear();
    cluster.replicate(0, 1);
    let names = Vec::from_iter(cluster.replicas[0].intents(&red).map(|(key, _)| &*key.name));
    assert_eq!(names, ["unreplicated"]);
}
