//! Tests clusters with mixed wire versions, and raising the cluster version.

use crate::anchors::three_anchors_at;
use crate::lab::{DEADLINE, Host, label, red, until, visible_body, wait_for_liveness, write, write_fact};
use membership::service::{ConfigChangeError, Liveness, Membership, SetupError, join};
use membership::wire::Versions;

fn alarm(peer: &Membership, name: &str, words: &[&str]) -> bool {
    let mut alarms = peer.alarms().into_iter();
    alarms.any(|alarm| alarm.name == name && words.iter().all(|word| alarm.message.contains(word)))
}

fn agreed(peer: &Membership) -> u16 {
    peer.upgrade().agreed
}

async fn restarted(host: &mut Host, peer: Membership, newest: u16) -> Membership {
    peer.shutdown().await;
    drop(peer);
    host.config.wire = Versions::up_to(newest).unwrap();
    host.start().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_version_works_until_upgrade_then_is_refused() {
    let (_hosts, [a, b, c]) = three_anchors_at(1).await;
    let mut old = Host::new();
    old.config.wire = Versions::up_to(1).unwrap();
    let token = a.create_token(1, DEADLINE).await.unwrap();
    join(&old.config, label("old"), &token).await.unwrap();
    let d = old.start().await;
    let all = [(&a, Liveness::Live), (&b, Liveness::Live), (&c, Liveness::Live)];
    wait_for_liveness(&d, &all).await;
    until("all anchors see the old node as live", || {
        let seen = |peer: &Membership| {
            let it = peer.members().into_iter().find(|member| member.id == d.id());
            it.is_some_and(|it| it.liveness == Liveness::Live && it.record.wire == (1, 1))
        };
        [&a, &b, &c].into_iter().all(seen)
    })
    .await;
    // Writes replicate in both directions between versions.
    let (down, up) = (write(&a, "net", "from 2").await, write_fact(&d, "port", "from 1").await);
    until("both writes replicate", || {
        d.holds(&down) && [&a, &b, &c].iter().all(|peer| peer.holds(&up))
    })
    .await;

    let state = a.upgrade();
    assert_eq!((state.agreed, state.next, state.nodes.len()), (1, Some(2), 4));
    let obstacles: Vec<_> = state
        .nodes
        .iter()
        .filter_map(|node| Some((node.id, node.obstacle.clone()?)))
        .collect();
    assert_eq!(obstacles, [(d.id(), "speaks 1".to_owned())]);
    assert_eq!(d.upgrade().next, None, "the old node supports no newer version");
    let refused = a.finish_upgrade().await.unwrap_err();
    assert!(
        matches!(refused, ConfigChangeError::Unspoken { version: 2, .. }),
        "{refused}"
    );
    let words = refused.to_string();
    assert!(words.contains(&format!("old ({}) speaks 1", d.id())), "{words}");
    assert!(matches!(d.finish_upgrade().await, Err(ConfigChangeError::NotAnchor(_))));

    // The node is upgraded, but then goes offline.
    let d = restarted(&mut old, d, 2).await;
    until("d advertises version 2", || {
        a.members()
            .iter()
            .any(|member| member.id == d.id() && member.record.wire == (1, 2))
    })
    .await;
    d.shutdown().await;
    drop(d);
    until("the offline node blocks the upgrade", || {
        a.upgrade().nodes.iter().any(|node| node.obstacle.is_some())
    })
    .await;
    let away = a.finish_upgrade().await.unwrap_err().to_string();
    assert!(away.contains("is not there"), "{away}");

    let d = old.start().await;
    until("no member blocks the upgrade", || {
        a.upgrade().nodes.iter().all(|node| node.obstacle.is_none())
    })
    .await;
    assert_eq!(a.finish_upgrade().await.unwrap(), 2);
    until("all use version 2", || {
        [&a, &b, &c, &d].iter().all(|peer| agreed(peer) == 2)
    })
    .await;
    assert!(matches!(
        a.finish_upgrade().await,
        Err(ConfigChangeError::Unspoken { version: 3, .. })
    ));
    let after = write(&d, "net", "agreed").await;
    until("d's write replicates", || {
        [&a, &b, &c].iter().all(|peer| peer.holds(&after))
    })
    .await;

    // A node that supports only version 1 cannot join.
    let mut late = Host::new();
    late.config.wire = Versions::up_to(1).unwrap();
    let token = a.create_token(1, DEADLINE).await.unwrap();
    let joined = join(&late.config, label("late"), &token).await;
    assert!(
        matches!(&joined, Err(SetupError::NotLetIn(why)) if why.contains("uses wire version 2")),
        "{joined:?}"
    );

    // Downgrade the node to version 1.
    let d = restarted(&mut old, d, 1).await;
    assert_eq!(agreed(&d), 2, "the cluster version is persisted");
    let (own, other) = (d.id().to_string(), a.id().to_string());
    let upgrade = format!("upgrade node {own}");
    until("both sides report which node to upgrade", || {
        let there = alarm(&a, "peer-refused", &["refused_wire_version", &own, &upgrade]);
        let here = alarm(&d, "peer-refused", &["refused_wire_version", &other, &upgrade]);
        there && here && alarm(&d, "wire-version-too-old", &["version 2", "[wire]"])
    })
    .await;
    assert!(
        d.members().iter().all(|member| member.rtt.is_none()),
        "the downgraded node has no connections"
    );
    let missed = write(&a, "net", "unheard").await;
    assert!(!d.holds(&missed));

    let d = restarted(&mut old, d, 2).await;
    until("the upgraded node catches up", || d.holds(&missed)).await;
    assert_eq!(visible_body(&d, "net").as_deref(), Some("unheard"));
    assert_eq!(agreed(&d), 2);
    assert!(d.read(|replica| replica.facts_from(&red(), d.id()).count()) == 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_dead_member_unblocks_upgrade() {
    let (_hosts, [a, b, c]) = three_anchors_at(1).await;
    until("no member blocks the upgrade", || {
        a.upgrade().nodes.iter().all(|node| node.obstacle.is_none())
    })
    .await;
    let gone = c.id();
    c.shutdown().await;
    drop(c);
    until("the dead node blocks the upgrade", || {
        a.upgrade().nodes.iter().any(|node| node.obstacle.is_some())
    })
    .await;
    assert!(matches!(
        a.finish_upgrade().await,
        Err(ConfigChangeError::Unspoken { .. })
    ));
    assert_eq!(a.remove_node("three").await.unwrap(), gone);
    until("c leaves the member list", || a.upgrade().nodes.len() == 2).await;
    assert_eq!(a.finish_upgrade().await.unwrap(), 2);
    for next in 3..=Versions::SUPPORTED.max() {
        until("b applies the previous upgrade", || agreed(&b) == next - 1).await;
        assert_eq!(a.finish_upgrade().await.unwrap(), next);
    }
    assert!(matches!(a.finish_upgrade().await, Err(ConfigChangeError::Newest(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_starts_at_the_newest_version() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    assert_eq!([agreed(&a), agreed(&b)], [Versions::SUPPORTED.max(); 2]);
}
