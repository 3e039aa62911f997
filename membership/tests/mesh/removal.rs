//! Tests removing and leaving nodes, and what happens to their facts, objects and claims.

use crate::anchors::{anchors, three_anchors};
use crate::lab::{DEADLINE, Host, body, label, red, until, visible_body, wait_for_liveness, write, write_fact};
use membership::claim::ClaimError;
use membership::id::NodeId;
use membership::record::Key;
use membership::service::{
    ConfigChangeError, IntentWrite, InvalidatedWrite, Liveness, Mark, Membership, SetupError, WriteError, join,
};

fn ids(peer: &Membership) -> Vec<NodeId> {
    peer.members().into_iter().map(|member| member.id).collect()
}

fn fact_count(peer: &Membership, node: NodeId) -> usize {
    peer.read(|replica| replica.facts_from(&red(), node).count())
}

fn has_alarm(peer: &Membership, name: &str) -> bool {
    peer.alarms().iter().any(|alarm| alarm.name == name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_disconnects_node_and_drops_its_facts_and_claims() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let first = a.create_token(1, DEADLINE).await.unwrap();
    let (four, d) = Host::join_with_token("four", &first).await;
    wait_for_liveness(&d, &[(&a, Liveness::Live), (&b, Liveness::Live), (&c, Liveness::Live)]).await;
    let wrote = write(&d, "net", "of four").await;
    let fact = write_fact(&d, "port", "on four").await;
    let claimed = d.claim(red(), "10.0.0.1").await;
    assert!(claimed.is_ok(), "{claimed:?}");
    until("the writes replicate", || {
        [&a, &b, &c].iter().all(|peer| peer.holds(&wrote) && peer.holds(&fact))
    })
    .await;
    assert!(
        matches!(d.remove_node("one").await, Err(ConfigChangeError::NotAnchor(_))),
        "only anchors can remove nodes"
    );
    assert!(matches!(
        a.remove_node("none").await,
        Err(ConfigChangeError::Unknown(_))
    ));
    let blocked = b.claim(red(), "10.0.0.1").await;
    assert!(
        matches!(blocked, Err(ClaimError::Held { holder, .. }) if holder == d.id()),
        "{blocked:?}"
    );

    assert_eq!(a.remove_node("four").await.ok(), Some(d.id()));
    for peer in [&a, &b, &c] {
        until("d leaves the member list", || !ids(peer).contains(&d.id())).await;
        until("d's facts are dropped", || fact_count(peer, d.id()) == 0).await;
        assert_eq!(
            visible_body(peer, "net").as_deref(),
            Some("of four"),
            "its earlier objects remain"
        );
    }
    until("d reports its removal", || has_alarm(&d, "node-removed")).await;
    assert!(matches!(d.check_member(), Err(WriteError::Removed)));
    until("d has no connections", || {
        d.members().iter().all(|member| member.rtt.is_none())
    })
    .await;
    for gone in [d.id().as_str(), "four"] {
        let again = a.remove_node(gone).await;
        assert!(matches!(again, Err(ConfigChangeError::Gone(_))), "{again:?}");
    }
    claim_once_released(&b).await;

    // Its key is refused from now on, under any name and token.
    d.shutdown().await;
    let back = four.start().await;
    let wrote = IntentWrite {
        key: Key::new("Network", "net"),
        body: body("from outside"),
    };
    let wrote = back.write_intent(red(), "tester", vec![wrote]).await;
    let again = write_fact(&back, "port", "from outside").await;
    until("the restarted node reports its removal", || {
        has_alarm(&back, "node-removed")
    })
    .await;
    let hears = |mark: &Mark| [&a, &b, &c].iter().any(|peer| peer.holds(mark));
    assert!(!hears(&again), "its fact must not replicate");
    match wrote {
        Ok(mark) => assert!(!hears(&mark), "its object must not replicate"),
        Err(error) => assert!(matches!(error, WriteError::Removed), "{error}"),
    }
    assert!(!ids(&a).contains(&back.id()));
    std::fs::remove_file(four.file("node.json")).unwrap();
    std::fs::remove_file(four.file("setup.lock")).unwrap();
    back.shutdown().await;
    std::fs::remove_file(four.file("store.redb")).unwrap();
    std::fs::remove_file(four.file("generation")).unwrap();
    let second = b.create_token(1, DEADLINE).await.unwrap();
    for (name, token) in [("four", first), ("again", second)] {
        let joined = join(&four.config, label(name), &token).await;
        assert!(
            matches!(&joined, Err(SetupError::NotLetIn(why)) if why.contains("was removed")),
            "{joined:?}"
        );
    }
}

/// The removal is slow here, because the anchors first have to complete a ledger handover.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_acknowledged_during_removal_stay_valid() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let (_four, d) = Host::join("four", &a).await;
    until("all anchors list d", || {
        [&a, &b, &c].iter().all(|peer| ids(peer).len() == 4)
    })
    .await;
    let writer = d.clone();
    let writes = tokio::spawn(async move {
        let mut taken = Vec::new();
        for n in 0.. {
            let write = IntentWrite {
                key: Key::new("Network", &n.to_string()),
                body: body("x"),
            };
            match writer.write_intent(red(), "tester", vec![write]).await {
                Ok(mark) => taken.push(mark),
                Err(WriteError::Leaving | WriteError::Removed) => break,
                Err(other) => panic!("{other}"),
            }
        }
        taken
    });
    until("d's writes arrive", || {
        a.read(|replica| replica.intents(&red()).count()) > 20
    })
    .await;
    a.add_anchor("four").await.unwrap();
    a.remove_node("four").await.unwrap();
    let taken = writes.await.unwrap();
    until("all acknowledged writes replicate", || {
        [&a, &b, &c]
            .iter()
            .all(|peer| taken.iter().all(|mark| peer.holds(mark)))
    })
    .await;
    let shown = a.read(|replica| replica.intents(&red()).count());
    assert_eq!(shown, taken.len());
    assert_eq!(a.invalidated_writes().await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_removal_resumes_writes() {
    let (one, a) = Host::start_first("one").await;
    let refused = a.leave().await;
    assert!(matches!(refused, Err(ConfigChangeError::Illegal(_))), "{refused:?}");
    write(&a, "net", "1").await;
    drop(one);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disowning_invalidates_writes_and_restores_replaced_versions() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let (_four, d) = Host::join("four", &a).await;
    until("all anchors list d", || {
        [&a, &b, &c].iter().all(|peer| ids(peer).len() == 4)
    })
    .await;
    let first = write(&a, "net", "good").await;
    until("the write reaches d", || d.holds(&first)).await;
    let bad = [write(&d, "net", "bad").await, write(&d, "other", "bad").await];
    let has_all = |peer: &Membership| bad.iter().all(|mark| peer.holds(mark));
    until("d's writes replicate", || [&a, &b, &c].iter().all(|peer| has_all(peer))).await;
    assert_eq!(a.disown_node("four").await.ok(), Some(d.id()));
    for peer in [&a, &b, &c] {
        until("d's writes are invalidated", || {
            visible_body(peer, "net").as_deref() == Some("good") && visible_body(peer, "other").is_none()
        })
        .await;
    }
    let invalidated = wait_for_invalidated(&b, 2).await;
    assert!(invalidated.iter().all(|it| it.record.value().dot.writer == d.id()));
}

/// The ledger handover to the new anchor list must not restore the removed anchor's claims.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_anchors_claims_are_released() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let claimed = c.claim(red(), "10.0.0.1").await;
    assert!(claimed.is_ok(), "{claimed:?}");
    a.remove_node("three").await.unwrap();
    claim_once_released(&b).await;
    let held = a.claim(red(), "10.0.0.1").await;
    assert!(
        matches!(&held, Err(ClaimError::Held { holder, .. }) if *holder == b.id()),
        "{held:?}"
    );
}

/// Waits until the peer can claim the removed node's address, which each anchor frees when it applies the removal. A
/// failed attempt must itself be freed before the next one.
async fn claim_once_released(peer: &Membership) {
    let freed = tokio::time::timeout(DEADLINE, async {
        while !matches!(peer.free(&red(), "10.0.0.1").await, Ok(true)) || peer.claim(red(), "10.0.0.1").await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    assert!(freed.await.is_ok(), "the address of the removed node is not free");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_in_minority_partition_are_invalidated_everywhere() {
    let (mut hosts, [a, b, c]) = three_anchors().await;
    for (host, peer) in hosts.iter_mut().zip([&a, &b, &c]) {
        // All three will be down at once, so they must keep their addresses.
        let own = peer.members().into_iter().find(|member| member.id == peer.id());
        host.config.listen = own.unwrap().record.addresses[0];
    }
    let (four, d) = Host::join("four", &a).await;
    let (five, e) = Host::join("five", &a).await;
    let (six, f) = Host::join("six", &a).await;
    wait_for_liveness(
        &d,
        &[
            (&a, Liveness::Live),
            (&b, Liveness::Live),
            (&c, Liveness::Live),
            (&e, Liveness::Live),
            (&f, Liveness::Live),
        ],
    )
    .await;
    let before = write(&d, "net", "1").await;
    until("the write replicates", || {
        [&a, &b, &c, &e].iter().all(|peer| peer.holds(&before))
    })
    .await;
    for peer in [a, b, c] {
        peer.shutdown().await;
    }
    f.shutdown().await;
    let alone = write(&d, "net", "2").await;
    let fresh = write(&d, "other", "1").await;
    until("the writes reach e in the same partition", || {
        e.holds(&alone) && e.holds(&fresh)
    })
    .await;
    e.shutdown().await;
    d.shutdown().await;

    let (a, b, c) = (
        restart(&hosts[0]).await,
        restart(&hosts[1]).await,
        restart(&hosts[2]).await,
    );
    let connected = |peer: &Membership| peer.members().iter().filter(|member| member.rtt.is_some()).count();
    until("the anchors reconnect", || {
        [&a, &b, &c].iter().all(|peer| connected(peer) == 2)
    })
    .await;
    a.remove_node("four").await.unwrap();
    let e = five.start().await;
    until("e drops d from its members", || !ids(&e).contains(&d.id())).await;
    until("e applies the removal to its replica", || {
        e.read(|r| r.is_removed(d.id()))
    })
    .await;
    let invalidated = wait_for_invalidated(&e, 2).await;
    let names: Vec<&str> = invalidated
        .iter()
        .map(|it| it.record.value().key.name.as_ref())
        .collect();
    assert_eq!(names, ["net", "other"]);
    for it in &invalidated {
        assert_eq!(it.record.value().dot.writer, d.id());
        assert_eq!(it.writer.as_ref().map(|name| name.as_str()), Some("four"));
        assert!(it.record.value().body.is_some(), "the invalidated body is kept");
    }
    until("all nodes converge", || {
        let root = a.read(|r| r.root(&red()));
        [&b, &c, &e].iter().all(|peer| peer.read(|r| r.root(&red())) == root)
    })
    .await;
    assert_eq!(
        (visible_body(&e, "net").as_deref(), visible_body(&e, "other")),
        (Some("1"), None)
    );
    // A node that was offline throughout learns of the removal first, and then receives the records.
    let f = six.start().await;
    until("f catches up", || {
        f.read(|r| r.root(&red())) == a.read(|r| r.root(&red())) && f.read(|r| r.is_removed(d.id()))
    })
    .await;
    drop(four);
}

/// Restarts a node, retrying until the previous instance's last task has released the port.
async fn restart(host: &Host) -> Membership {
    let started = tokio::time::timeout(DEADLINE, async {
        loop {
            if let Ok(peer) = host.try_start().await {
                return peer;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    });
    started.await.unwrap()
}

async fn wait_for_invalidated(peer: &Membership, wanted: usize) -> Vec<InvalidatedWrite> {
    let mut invalidated = Vec::new();
    let kept = tokio::time::timeout(DEADLINE, async {
        while invalidated.len() < wanted {
            invalidated = peer.invalidated_writes().await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    });
    assert!(kept.await.is_ok(), "{invalidated:?}");
    invalidated
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutual_removal_removes_exactly_one_anchor() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let (first, second) = tokio::join!(a.remove_node("two"), b.remove_node("one"));
    let (stays, goes) = match (&first, &second) {
        (Ok(_), Err(_)) => (&a, &b),
        (Err(_), Ok(_)) => (&b, &a),
        both => panic!("exactly one removal must succeed: {both:?}"),
    };
    until("c applies the removal", || !ids(&c).contains(&goes.id())).await;
    assert!(ids(&c).contains(&stays.id()));
    until("two anchors are left", || {
        anchors(&c).len() == 2 && anchors(stays).len() == 2
    })
    .await;
    until("the removed node reports its removal", || {
        has_alarm(goes, "node-removed")
    })
    .await;
    let mark = write(stays, "net", "1").await;
    until("the remaining nodes keep replicating", || c.holds(&mark)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_and_anchors_can_leave() {
    let (_hosts, [a, b, c]) = three_anchors().await;
    let (_four, d) = Host::join("four", &a).await;
    wait_for_liveness(&d, &[(&a, Liveness::Live), (&b, Liveness::Live), (&c, Liveness::Live)]).await;
    d.leave().await.unwrap();
    assert!(
        matches!(d.check_member(), Err(WriteError::Removed)),
        "a node that left must refuse writes"
    );
    until("d leaves the member list", || {
        ![&a, &b, &c].iter().any(|peer| ids(peer).contains(&d.id()))
    })
    .await;
    b.leave().await.unwrap();
    until("the anchor leaves the member list", || {
        ![&a, &c].iter().any(|peer| ids(peer).contains(&b.id()))
    })
    .await;
    assert_eq!(anchors(&a).len(), 2);
    c.leave().await.unwrap();
    let last = a.leave().await;
    assert!(matches!(last, Err(ConfigChangeError::Illegal(_))), "{last:?}");
}
