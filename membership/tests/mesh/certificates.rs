//! Tests certificate renewal: before expiry under traffic, and after expiry through the join listener, for members
//! only.

use std::time::Duration;

use membership::id::NodeId;
use membership::pki::Leaf;
use membership::service::{Liveness, Membership, init, join};

use crate::admission::now;
use crate::lab::{DEADLINE, Host, counter, label, until, wait_for_liveness, write};

/// A certificate lifetime short enough to observe renewals.
const SHORT: Duration = Duration::from_secs(6);

/// A host whose node issues certificates with this lifetime.
pub(crate) fn host(life: Duration) -> Host {
    let mut host = Host::new();
    host.config.certificate_life = life;
    host
}

/// Starts the first node of a cluster.
pub(crate) async fn start_first(name: &str, life: Duration) -> (Host, Membership) {
    let host = host(life);
    init(&host.config, label(name), label("lab")).await.unwrap();
    let peer = host.start().await;
    (host, peer)
}

/// Joins and starts another node.
pub(crate) async fn start_joined(name: &str, anchor: &Membership, life: Duration) -> (Host, Membership) {
    let host = host(life);
    let token = anchor.create_token(1, DEADLINE).await.unwrap();
    join(&host.config, label(name), &token).await.unwrap();
    let peer = host.start().await;
    (host, peer)
}

/// A node's published certificate, as known to this peer.
pub(crate) fn leaf(peer: &Membership, of: NodeId) -> Leaf {
    let member = peer.members().into_iter().find(|member| member.id == of).unwrap();
    Leaf::parse(&member.record.certificate).unwrap()
}

pub(crate) fn connected(peer: &Membership) -> usize {
    peer.members().iter().filter(|member| member.rtt.is_some()).count()
}

fn alarm(peer: &Membership, name: &str) -> Option<String> {
    let alarms = peer.alarms().into_iter();
    alarms
        .filter(|alarm| alarm.name == name)
        .map(|alarm| alarm.message)
        .next()
}

/// Fixes the listen address, so that peers find the node after a restart.
fn pin_address(host: &mut Host, peer: &Membership) {
    let own = peer.members().into_iter().find(|member| member.id == peer.id());
    host.config.listen = own.unwrap().record.addresses[0];
}

/// Restarts a node, retrying until the previous instance's last task has released the port.
pub(crate) async fn restart(host: &Host) -> Membership {
    let started = tokio::time::timeout(DEADLINE, async {
        loop {
            if let Ok(peer) = host.try_start().await {
                return peer;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    started.await.unwrap()
}

async fn wait_for_expiry(leaf: &Leaf) {
    until("the certificate has expired", || {
        now() > leaf.not_after + Duration::from_secs(1)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_under_traffic_drops_no_connection() {
    let (_one, a) = start_first("one", SHORT).await;
    let (_two, b) = start_joined("two", &a, SHORT).await;
    let (three, c) = start_joined("three", &a, SHORT).await;
    let all = [&a, &b, &c];
    until("all are connected", || all.iter().all(|peer| connected(peer) == 2)).await;
    let first = all.map(|peer| leaf(peer, peer.id()));
    let mut lost = all.map(|peer| counter(peer, "links_down"));
    let mut changed = c.credentials_changed();
    let mut n = 0;
    let renewed = |of: usize| leaf(all[of], all[of].id()) != first[of];
    let renewed_twice = |of: usize| {
        let peer: &Membership = all[of];
        leaf(all[(of + 1) % 3], peer.id()).not_after > first[of].not_after + SHORT
    };
    let limit = now() + DEADLINE;
    while !(0..3).all(renewed_twice) {
        assert!(now() < limit, "not renewed in time: {:?}", a.alarms());
        n += 1;
        if !(0..3).any(renewed) {
            // Simultaneous dials close one duplicate link. That is over long before the first renewal.
            lost = all.map(|peer| counter(peer, "links_down"));
        }
        let mark = write(all[n % 3], "net", &n.to_string()).await;
        until("the write replicates", || all.iter().all(|peer| peer.holds(&mark))).await;
    }
    assert_eq!(all.map(|peer| counter(peer, "links_down")), lost, "after {n} writes");
    assert!(changed.has_changed().unwrap());
    changed.mark_unchanged();
    // The initial certificates have expired, so a new node can connect only if the renewed ones are in use.
    assert!(first.iter().all(|leaf| leaf.not_after < now()));
    let (_four, d) = start_joined("four", &a, SHORT).await;
    until("the fourth node connects to all members", || connected(&d) == 3).await;
    c.shutdown().await;
    let c = restart(&three).await;
    until("c reconnects with its renewed certificate", || connected(&c) == 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_member_renews_through_join_listener() {
    // The anchor's own certificate has the normal lifetime.
    let (mut one, a) = Host::start_first("one").await;
    a.shutdown().await;
    one.config.certificate_life = Duration::from_secs(3);
    let a = restart(&one).await;
    let (two, b) = start_joined("two", &a, SHORT).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    // With three nodes running, the others would become anchors, and `a` would have no quorum without them.
    b.shutdown().await;
    until("b is disconnected", || connected(&a) == 0).await;
    // A host that joined but never started.
    let (never, token) = (Host::new(), a.create_token(1, DEADLINE).await.unwrap());
    join(&never.config, label("never"), &token).await.unwrap();
    // A node that will be removed while it is offline.
    let (three, c) = start_joined("three", &a, SHORT).await;
    let gone = c.id();
    until("c is a member", || a.members().iter().any(|member| member.id == gone)).await;
    c.shutdown().await;
    until("c is disconnected", || connected(&a) == 0).await;
    a.remove_node("three").await.unwrap();
    let last = [
        leaf(&a, b.id()),
        Leaf::parse(&std::fs::read(three.file("node.der")).unwrap()).unwrap(),
    ];
    let last = last.into_iter().max_by_key(|leaf| leaf.not_after).unwrap();
    wait_for_expiry(&last).await;

    let b = two.start().await;
    until("b reconnects", || connected(&a) == 1 && connected(&b) == 1).await;
    until("a sees b's renewed certificate", || leaf(&a, b.id()).not_after > now()).await;

    let (stranger, c) = (never.start().await, three.start().await);
    for (peer, why) in [(&stranger, "not known here as a member"), (&c, "was removed")] {
        until("the alarm gives the reason for the refusal", || {
            alarm(peer, "certificate-expired").is_some_and(|words| words.contains(why))
        })
        .await;
    }
    until("their mesh connections are refused", || {
        counter(&a, "refused_certificate") > 0
    })
    .await;
    assert_eq!((connected(&stranger), connected(&c)), (0, 0));
    let known: Vec<NodeId> = a.members().into_iter().map(|member| member.id).collect();
    assert!(!known.contains(&gone) && !known.contains(&stranger.id()));
    let leaf = Leaf::parse(&std::fs::read(three.file("node.der")).unwrap()).unwrap();
    assert!(leaf.not_after < now(), "the removed node got no new certificate");
}

/// The only anchor that the member knows has been demoted, and the current one joined while it was offline.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_member_finds_anchors_that_changed_while_offline() {
    let (_one, a) = start_first("one", SHORT).await;
    let (two, b) = start_joined("two", &a, SHORT).await;
    until("both are connected", || connected(&a) == 1 && connected(&b) == 1).await;
    b.shutdown().await;
    until("b is disconnected", || connected(&a) == 0).await;
    let last = leaf(&a, b.id());
    let (three, c) = start_joined("three", &a, SHORT).await;
    until("c is connected", || connected(&a) == 1 && connected(&c) == 1).await;
    a.add_anchor("three").await.unwrap();
    until("c holds the CA key", || three.file("authority.key").exists()).await;
    c.drop_anchor("one").await.unwrap();
    until("c is the only anchor", || a.cluster().anchors.nodes == [c.id()]).await;
    wait_for_expiry(&last).await;

    let b = restart(&two).await;
    until("b reconnects", || connected(&b) == 2).await;
    assert_eq!(b.cluster().anchors.nodes, [c.id()]);
    until("a sees b's renewed certificate", || leaf(&a, b.id()).not_after > now()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_when_half_the_certificates_expire() {
    let (_one, a) = start_first("one", SHORT).await;
    let (_two, b) = start_joined("two", &a, SHORT).await;
    let (three, c) = start_joined("three", &a, SHORT).await;
    until("all three nodes are anchors", || {
        [&a, &b, &c].iter().all(|peer| peer.cluster().anchors.nodes.len() == 3)
    })
    .await;
    let (four, d) = start_joined("four", &a, SHORT).await;
    let (five, e) = start_joined("five", &a, SHORT).await;
    let (_six, f) = start_joined("six", &a, SHORT).await;
    until("three are anchors, and all are connected", || {
        [&a, &b, &c, &d, &e, &f]
            .iter()
            .all(|peer| connected(peer) == 5 && peer.cluster().anchors.nodes.len() == 3)
    })
    .await;
    until("c holds the CA key", || three.file("authority.key").exists()).await;
    let ends = [&c, &d, &e].map(|peer| leaf(peer, peer.id()));
    for peer in [&c, &d, &e] {
        peer.shutdown().await;
    }
    let last = ends.into_iter().max_by_key(|leaf| leaf.not_after).unwrap();
    wait_for_expiry(&last).await;
    let mark = write(&a, "net", "while they were away").await;
    let (c, d, e) = (restart(&three).await, restart(&four).await, restart(&five).await);
    let all = [&a, &b, &c, &d, &e, &f];
    until("all are connected again", || {
        all.iter().all(|peer| connected(peer) == 5)
    })
    .await;
    until("all nodes converge", || {
        let root = a.read(|replica| replica.root_of_roots());
        all.iter()
            .all(|peer| peer.holds(&mark) && peer.read(|replica| replica.root_of_roots()) == root)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_restarts_after_all_certificates_expire() {
    let (mut one, a) = start_first("one", SHORT).await;
    let (mut two, b) = start_joined("two", &a, SHORT).await;
    until("both are connected", || connected(&a) == 1 && connected(&b) == 1).await;
    for (host, peer) in [(&mut one, &a), (&mut two, &b)] {
        pin_address(host, peer);
    }
    let ends = [leaf(&a, a.id()), leaf(&b, b.id())];
    for peer in [a, b] {
        peer.shutdown().await;
    }
    let last = ends.into_iter().max_by_key(|leaf| leaf.not_after).unwrap();
    wait_for_expiry(&last).await;
    let b = restart(&two).await;
    until("b reports its expired certificate", || {
        alarm(&b, "certificate-expired").is_some()
    })
    .await;
    let a = restart(&one).await;
    until("both are connected again", || connected(&a) == 1 && connected(&b) == 1).await;
    until("the alarms clear", || {
        alarm(&a, "certificate-expired").is_none() && alarm(&b, "certificate-expired").is_none()
    })
    .await;
}
