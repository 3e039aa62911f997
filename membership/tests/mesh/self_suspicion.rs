//! Tests that a node which loses all peers at once suspects that it is partitioned itself.

use std::time::Duration;

use crate::anchors::three_anchors;
use crate::lab::{Host, label, until, wait_for_liveness};
use membership::service::{Liveness, Membership, SetupError, join};

fn has_alarm(peer: &Membership, alarm: &str) -> bool {
    peer.alarms().iter().any(|raised| raised.name == alarm)
}

/// Whether the peer considers the other members' liveness reliable.
fn is_liveness_reliable(peer: &Membership) -> bool {
    let mut others = peer.members().into_iter().filter(|member| member.id != peer.id());
    others.all(|member| member.certain)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_all_peers_at_once_suspends_liveness_decisions() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    until("liveness is reliable", || {
        a.may_act_on_liveness() && is_liveness_reliable(&a)
    })
    .await;
    tokio::join!(b.shutdown(), c.shutdown());
    until("liveness becomes unreliable", || {
        !a.may_act_on_liveness() && !is_liveness_reliable(&a)
    })
    .await;
    // On a busy machine its timers may also fire late, and that alarm takes precedence.
    assert!(
        has_alarm(&a, "mass-death") || has_alarm(&a, "ticks-late"),
        "{:?}",
        a.alarms()
    );
    wait_for_liveness(&a, &[(&b, Liveness::Dead), (&c, Liveness::Dead)]).await;
    until("liveness becomes reliable again", || {
        a.may_act_on_liveness() && is_liveness_reliable(&a)
    })
    .await;
    assert!(!has_alarm(&a, "mass-death"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_member_keeps_its_name_until_it_is_removed() {
    // Two nodes keep a single anchor, so it has a quorum alone.
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    b.shutdown().await;
    wait_for_liveness(&a, &[(&b, Liveness::Dead)]).await;
    let token = a.create_token(1, Duration::from_secs(60)).await.unwrap();
    let host = Host::new();
    let early = join(&host.config, label("two"), &token).await;
    assert!(
        matches!(&early, Err(SetupError::NotLetIn(why)) if why.contains("node remove")),
        "{early:?}"
    );
    a.remove_node("two").await.unwrap();
    join(&host.config, label("two"), &token)
        .await
        .expect("the name is free");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_one_of_three_nodes_raises_no_mass_death_alarm() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    let (_three, c) = Host::join("three", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live), (&c, Liveness::Live)]).await;
    c.shutdown().await;
    wait_for_liveness(&a, &[(&b, Liveness::Live), (&c, Liveness::Dead)]).await;
    assert!(!has_alarm(&a, "mass-death"), "{:?}", a.alarms());
}
