//! Tests the basics with two or three peers: replication, persistence, exclusive claims, RPCs and data directory
//! checks.

use std::time::Duration;

use crate::lab::{
    DEADLINE, Host, body, counter, free, label, red, until, visible_body, wait_for_liveness, write, write_fact,
};
use futures::future::join_all;
use membership::claim::ClaimError;
use membership::history::Timeline;
use membership::id::Scope;
use membership::record::Key;
use membership::replica::Siblings;
use membership::service::{
    CallError, ExpectedVersions, IntentWrite, Liveness, SetupError, StartError, WriteError, init, join, lock_data_dir,
};
use membership::store::Store;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_peers_replicate_and_persist_writes() {
    let (_one, a) = Host::start_first("one").await;
    let early = write(&a, "early", "1").await;
    let (two, b) = Host::join("two", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    assert_eq!((a.cluster(), a.cluster().anchors.nodes), (b.cluster(), vec![a.id()]));

    until("the write from before the join arrives", || b.holds(&early)).await;
    let intent = write(&b, "net", "1").await;
    let fact = write_fact(&b, "port", "here").await;
    until("an object and a fact arrive", || a.holds(&intent) && a.holds(&fact)).await;
    assert_eq!(visible_body(&a, "net").as_deref(), Some("1"));
    until("roots are equal", || {
        a.read(|r| r.root(&red())) == b.read(|r| r.root(&red()))
    })
    .await;

    b.shutdown().await;
    let missed = write(&a, "net", "2").await;
    let b = two.start().await;
    assert!(b.holds(&intent) && b.holds(&fact), "both records are persisted");
    until("the missed write arrives", || b.holds(&missed)).await;
    assert_eq!(visible_body(&b, "net").as_deref(), Some("2"));
    let after = write_fact(&b, "port", "there").await;
    until("b's next fact replicates", || a.holds(&after)).await;
    assert_eq!(
        (a.alarms(), b.alarms()),
        (Vec::new(), Vec::new()),
        "no alarm was raised"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_detect_failure_and_recovery() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    let (three, c) = Host::join("three", &a).await;
    for (peer, others) in [(&a, [&b, &c]), (&b, [&a, &c]), (&c, [&a, &b])] {
        wait_for_liveness(peer, &others.map(|other| (other, Liveness::Live))).await;
    }
    let connected = |peer: &membership::service::Membership| peer.members().iter().filter(|m| m.rtt.is_some()).count();
    assert_eq!([connected(&a), connected(&b), connected(&c)], [2, 2, 2]);
    let mark = write(&c, "net", "1").await;
    until("the write replicates", || a.holds(&mark) && b.holds(&mark)).await;

    c.shutdown().await;
    for (peer, other) in [(&a, &b), (&b, &a)] {
        wait_for_liveness(peer, &[(other, Liveness::Live), (&c, Liveness::Dead)]).await;
    }
    let mark = write(&a, "net", "2").await;
    until("the remaining peers keep replicating", || b.holds(&mark)).await;
    let c = three.start().await;
    for (peer, others) in [(&a, [&b, &c]), (&b, [&a, &c]), (&c, [&a, &b])] {
        wait_for_liveness(peer, &others.map(|other| (other, Liveness::Live))).await;
    }
    until("c catches up", || c.holds(&mark)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_key_is_unclaimable_until_all_anchors_free_it() {
    let (one, a) = Host::start_first("one").await;
    let (two, b) = Host::join("two", &a).await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    until("the anchor lists b", || a.members().len() == 2).await;
    let (scope, key) = (red(), "10.0.0.1");
    let held = |holder: &membership::service::Membership| {
        let (key, holder) = (key.into(), holder.id());
        Err(ClaimError::Held { key, holder })
    };
    b.claim(scope.clone(), key).await.unwrap();
    assert_eq!(b.keys_held().await.unwrap(), [(scope.clone(), key.to_owned())]);

    b.begin_release(&scope, key).await.unwrap();
    assert_eq!(b.keys_held().await.unwrap(), []);
    assert_eq!(b.claim(scope.clone(), key).await, held(&b), "b cannot claim it again");
    assert_eq!(a.claim(scope.clone(), key).await, held(&b), "a cannot claim it either");

    // The release stays pending across restarts of the node and of the anchor.
    b.shutdown().await;
    let b = two.start().await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    // Each start picks a new port. The two would lose each other if the anchor restarted without b's.
    let addresses_of_b = |peer: &membership::service::Membership| {
        let listed = peer.members().into_iter().find(|member| member.id == b.id());
        listed.map(|member| member.record.addresses)
    };
    until("the anchor has b's new address", || {
        addresses_of_b(&a) == addresses_of_b(&b)
    })
    .await;
    a.shutdown().await;
    assert!(!b.free(&scope, key).await.unwrap(), "the anchor is down");
    assert_eq!(b.keys_being_released().await.unwrap(), [], "the release is postponed");
    // An unanswered claim may still have been granted, so it is listed as held.
    assert!(b.claim(scope.clone(), "10.0.0.2").await.is_err());
    assert_eq!(b.keys_held().await.unwrap(), [(scope.clone(), "10.0.0.2".to_owned())]);
    b.begin_release(&scope, "10.0.0.2").await.unwrap();

    let a = one.start().await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    assert_eq!(b.keys_being_released().await.unwrap().len(), 2);
    for key in [key, "10.0.0.2"] {
        free(&b, key).await;
        assert!(
            a.free(&scope, key).await.unwrap(),
            "a frees its own failed claim the same way"
        );
        assert_eq!(a.claim(scope.clone(), key).await.unwrap().holder, a.id());
    }
    assert_eq!(b.keys_being_released().await.unwrap(), []);
    assert_eq!(b.claim(scope.clone(), key).await, held(&a));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_claims_have_one_winner() {
    let (one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    until("the anchor lists b", || a.members().len() == 2).await;

    let (first, second) = tokio::join!(a.claim(red(), "10.0.0.1"), b.claim(red(), "10.0.0.1"));
    let (held, other) = match (&first, &second) {
        (Ok(claim), Err(error)) => ((a.id(), claim), error),
        (Err(error), Ok(claim)) => ((b.id(), claim), error),
        both => panic!("exactly one claim must succeed: {both:?}"),
    };
    assert_eq!(held.1.holder, held.0);
    assert_eq!(
        *other,
        ClaimError::Held {
            key: "10.0.0.1".into(),
            holder: held.0
        }
    );
    let given_up = [(red(), "10.0.0.1".to_owned())];
    let (winner, loser) = if held.0 == a.id() { (&a, &b) } else { (&b, &a) };
    assert_eq!(
        loser.keys_being_released().await.unwrap(),
        given_up,
        "the loser releases its partial claim"
    );
    assert_eq!(winner.keys_being_released().await.unwrap(), []);
    for no_key in [String::new(), "x".repeat(201)] {
        assert_eq!(b.claim(red(), &no_key).await, Err(ClaimError::Key(no_key.len())));
    }
    let own = b.claim(red(), "10.0.0.2").await.unwrap();
    assert_eq!(b.claim(red(), "10.0.0.2").await, Ok(own.clone()));
    assert!(
        b.claim(Scope::Domain(label("blue")), "10.0.0.1").await.is_ok(),
        "keys are per scope"
    );

    a.shutdown().await;
    assert_eq!(
        b.claim(red(), "10.0.0.2").await,
        Ok(own),
        "an existing claim needs no anchor"
    );
    assert!(matches!(
        b.claim(red(), "10.0.0.3").await,
        Err(ClaimError::NoMajority { answered: 0, .. })
    ));
    let a = one.start().await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    assert!(
        matches!(a.claim(red(), "10.0.0.2").await, Err(ClaimError::Held { .. })),
        "the ledger is on disk"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_are_answered_refused_and_bounded() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
    assert_eq!(a.call(b.id(), "hello".into(), DEADLINE).await.unwrap(), "hello");
    assert_eq!(a.call(a.id(), "self".into(), DEADLINE).await.unwrap(), "self");
    let refused = a.call(b.id(), "fail".into(), DEADLINE).await;
    assert!(matches!(refused, Err(CallError::Refused(node, why)) if node == b.id() && why == "as asked"));
    let large = vec![7; 1024 * 1024];
    assert_eq!(a.call(b.id(), large.clone().into(), DEADLINE).await.unwrap(), large);
    let larger = a.call(b.id(), vec![7; 1024 * 1024 + 1].into(), DEADLINE).await;
    assert!(matches!(larger, Err(CallError::Refused(..))));
    let unknown = "aaaaaaaaaaaa".parse().unwrap();
    assert!(matches!(
        a.call(unknown, "x".into(), DEADLINE).await,
        Err(CallError::NotConnected(_))
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_init_and_join_check_the_data_directory() {
    let (one, a) = Host::start_first("one").await;
    let echo = std::sync::Arc::new(|_, request| -> futures::future::BoxFuture<'static, _> {
        Box::pin(std::future::ready(Ok(request)))
    });
    let second = membership::service::Membership::start(one.config.clone(), echo.clone()).await;
    assert!(matches!(second, Err(StartError::InUse(path)) if path == one.config.data));
    let none = membership::service::Membership::start(Host::new().config.clone(), echo.clone()).await;
    assert!(matches!(none, Err(StartError::NoNode(_))));

    assert!(
        matches!(init(&one.config, label("one"), label("lab")).await, Ok(o) if matches!(o, membership::service::Outcome::Already { .. }))
    );
    let other = init(&one.config, label("one"), label("other")).await;
    assert!(matches!(other, Err(SetupError::OtherCluster { name, .. }) if name == label("lab")));
    let token = a.create_token(1, Duration::from_secs(60)).await.unwrap();
    let again = join(&one.config, label("one"), &token).await;
    assert!(matches!(again, Ok(membership::service::Outcome::Already { node, .. }) if node == a.id()));
    let (two, b) = Host::start_first("two").await;
    let foreign = join(&two.config, label("two"), &token).await;
    assert!(matches!(foreign, Err(SetupError::OtherCluster { .. })));
    assert_ne!(a.cluster().id, b.cluster().id);

    a.shutdown().await;
    let manifest = std::fs::read_to_string(one.file("node.json")).unwrap();
    let copied = manifest.replace("\"machine\": \"", "\"machine\": \"0");
    assert_ne!(copied, manifest, "this machine has an id");
    std::fs::write(one.file("node.json"), copied).unwrap();
    let clone = membership::service::Membership::start(one.config.clone(), echo).await;
    assert!(matches!(clone, Err(StartError::Cloned(_))));
}

/// Single-threaded, so that all writes are queued before the first is processed.
#[tokio::test]
async fn queued_writes_share_commits_and_apply_in_order() {
    let (one, a) = Host::start_first("one").await;
    let before = counter(&a, "own_commits");
    let names: Vec<String> = (0..64).map(|n| n.to_string()).collect();
    let wrote = join_all(names.iter().map(|name| write(&a, name, "x")));
    let facts = join_all(names.iter().map(|name| write_fact(&a, name, "x")));
    let again = join_all(["1", "2", "3"].map(|text| write(&a, "same", text)));
    let once = join_all([(); 3].map(|()| {
        let key = Key::new("Network", "once");
        let (write, versions) = (body("x"), None);
        let precondition = ExpectedVersions {
            key: key.clone(),
            versions,
        };
        let write = IntentWrite { key, body: write };
        a.write_intent_if(red(), "tester", vec![write], vec![precondition])
    }));
    let (wrote, facts, again, once) = tokio::join!(wrote, facts, again, once);
    assert!(wrote.iter().chain(&facts).chain(&again).all(|mark| a.holds(mark)));
    let commits = counter(&a, "own_commits") - before;
    assert!(commits < 32, "{commits} commits for 134 writes");
    let refused = once
        .iter()
        .filter(|written| matches!(written, Err(WriteError::Changed(_))));
    assert_eq!(refused.count(), 2, "{once:?}");
    let versions = |name: &str| {
        a.read(|replica| {
            replica
                .intent(&red(), &Key::new("Network", name))
                .map(|all| all.all().count())
        })
    };
    assert_eq!(
        (versions("same"), versions("once")),
        (Some(1), Some(1)),
        "a node's own writes must not conflict"
    );

    let root = a.read(|replica| replica.root(&red()));
    a.shutdown().await;
    let a = one.start().await;
    assert_eq!(a.read(|replica| replica.root(&red())), root, "all writes are persisted");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_intent_refuses_objects_and_names_another() {
    let (_one, a) = Host::start_first("one").await;
    let mut two = Host::new();
    two.config.intent = false;
    let token = a.create_token(1, DEADLINE).await.unwrap();
    join(&two.config, label("two"), &token).await.unwrap();
    let b = two.start().await;
    wait_for_liveness(&b, &[(&a, Liveness::Live)]).await;
    let write = IntentWrite {
        key: Key::new("Network", "lan"),
        body: body("x"),
    };
    let refused = b.write_intent(red(), "tester", vec![write]).await;
    assert!(
        matches!(&refused, Err(error @ WriteError::NotHere(_)) if error.to_string().ends_with("make them on one")),
        "{refused:?}"
    );
    let fact = write_fact(&b, "port", "facts go on").await;
    until("the fact replicates", || a.holds(&fact)).await;
    let takes = |member: membership::service::Member| (member.id, member.record.intent);
    let takers: std::collections::BTreeMap<_, _> = a.members().into_iter().map(takes).collect();
    assert_eq!((takers[&a.id()], takers[&b.id()]), (true, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_refuses_to_start_without_its_store() {
    let (one, a) = Host::start_first("one").await;
    a.claim(red(), "10.0.0.1").await.unwrap();
    a.shutdown().await;
    let kept = std::fs::read(one.file("store.redb")).unwrap();
    std::fs::remove_file(one.file("store.redb")).unwrap();
    for _ in 0..2 {
        let lost = one.try_start().await;
        assert!(
            matches!(&lost, Err(error @ StartError::NoStore(_)) if error.to_string().contains("fabric-node reset")),
            "{lost:?}"
        );
        // An empty file is refused too, even after an unconfirmed `reset` has opened it.
        std::fs::write(one.file("store.redb"), "").unwrap();
        drop(lock_data_dir(&one.config.data).unwrap());
    }
    std::fs::write(one.file("store.redb"), kept).unwrap();
    let a = one.start().await;
    assert!(matches!(lock_data_dir(&one.config.data), Err(StartError::InUse(data)) if data == one.config.data));
    let held = a.keys_held().await.unwrap();
    assert_eq!(
        held,
        [(red(), "10.0.0.1".to_owned())],
        "the restored file still has the claim"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_refuses_another_nodes_store() {
    let (one, a) = Host::start_first("one").await;
    let (two, b) = Host::join("two", &a).await;
    let other = b.id();
    a.shutdown().await;
    b.shutdown().await;
    let own = std::fs::read(one.file("store.redb")).unwrap();
    std::fs::copy(two.file("store.redb"), one.file("store.redb")).unwrap();
    let foreign = one.try_start().await;
    assert!(
        matches!(&foreign, Err(StartError::ForeignStore(_, node)) if *node == other),
        "{foreign:?}"
    );
    // Stores of earlier releases have no owner. The next start records it.
    std::fs::write(one.file("store.redb"), own).unwrap();
    let disown = |host: &Host| Store::open(&host.file("store.redb")).unwrap().delete("owner", b"node");
    disown(&one).unwrap();
    one.start().await.shutdown().await;
    std::fs::copy(one.file("store.redb"), two.file("store.redb")).unwrap();
    assert!(matches!(two.try_start().await, Err(StartError::ForeignStore(..))));
    // A store with neither an owner nor records counts as missing.
    let (one, alone) = Host::start_first("alone").await;
    alone.shutdown().await;
    std::fs::remove_file(one.file("store.redb")).unwrap();
    disown(&one).unwrap();
    assert!(matches!(one.try_start().await, Err(StartError::NoStore(_))));
}

/// The peer's runtime ends without a shutdown, as if its process were killed.
#[test]
fn killed_peer_is_detected_and_rejoins() {
    let runtime = || {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap()
    };
    let (ours, theirs) = (runtime(), runtime());
    let (_one, a) = ours.block_on(Host::start_first("one"));
    let mut two = Host::new();
    // Use a fixed port, so that packets for the dead peer reach its replacement.
    two.config.listen = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let token = ours.block_on(a.create_token(1, DEADLINE)).unwrap();
    ours.block_on(join(&two.config, label("two"), &token)).unwrap();
    let b = theirs.block_on(two.start());
    let mark = ours.block_on(async {
        wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
        let mark = write(&a, "net", "1").await;
        until("the write reaches b", || b.holds(&mark)).await;
        mark
    });
    theirs.shutdown_background();
    ours.block_on(wait_for_liveness(&a, &[(&b, Liveness::Dead)]));
    drop(b);
    ours.block_on(async {
        let mut started = two.try_start().await;
        let opened = tokio::time::timeout(DEADLINE, async {
            // The old runtime releases the store and the port when its threads exit.
            while started.is_err() {
                started = two.try_start().await;
            }
        });
        opened.await.unwrap();
        let b = started.unwrap();
        assert!(b.holds(&mark), "the merged write is persisted");
        wait_for_liveness(&a, &[(&b, Liveness::Live)]).await;
        let mark = write(&b, "net", "2").await;
        until("the write reaches a", || a.holds(&mark)).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_write_fails_if_object_changed() {
    let (_one, a) = Host::start_first("one").await;
    let key = Key::new("Network", "net");
    let precondition = || ExpectedVersions {
        key: key.clone(),
        versions: a.read(|replica| replica.intent(&red(), &key).map(Siblings::digest)),
    };
    let wants = |text: &str, precondition: ExpectedVersions| {
        let write = IntentWrite {
            key: key.clone(),
            body: body(text),
        };
        let a = a.clone();
        async move {
            a.write_intent_if(red(), "tester", vec![write], vec![precondition])
                .await
        }
    };
    let nothing = precondition();
    wants("1", nothing.clone()).await.unwrap();
    let first = precondition();
    wants("2", first.clone()).await.unwrap();
    for stale in [nothing, first] {
        assert!(matches!(wants("3", stale).await, Err(WriteError::Changed(of)) if of == key));
    }
    assert_eq!(visible_body(&a, "net").as_deref(), Some("2"));
    wants("3", precondition()).await.unwrap();
    let texts: Vec<_> = Timeline::new(a.history(&red()).await.unwrap())
        .entries()
        .iter()
        .filter_map(|entry| Some(entry.version.value().body.clone()?.bytes))
        .collect();
    assert_eq!(texts, ["3", "2", "1"], "the history has every version");

    let deletion = IntentWrite {
        key: key.clone(),
        body: None,
    };
    a.write_intent(red(), "tester", vec![deletion]).await.unwrap();
    let deleted = a.read(|replica| ExpectedVersions::unchanged(key.clone(), replica.intent(&red(), &key)));
    assert_eq!(
        deleted.versions, None,
        "it must also hold once the tombstone is collected"
    );
    wants("4", deleted.clone()).await.unwrap();
    assert!(wants("5", deleted).await.is_err());
}
