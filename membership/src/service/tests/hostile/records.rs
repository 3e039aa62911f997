//! Tests forged, replayed and future-dated records.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_forged_origin_are_rejected() {
    let mut stage = Harness::new().await;
    stage.publish_node_record().await;
    let root = stage.a.read(|replica| replica.root(&red()));
    let good = stage.sign_facts(&red(), vec![write("a", Some("1"))]);
    // A fact, a head or both name the other peer as their origin.
    let fact = Signed::<Fact>::decode_unverified(good.facts[0].clone())
        .unwrap()
        .value()
        .clone();
    let head = Signed::<crate::record::Head>::decode_unverified(good.head.clone())
        .unwrap()
        .value()
        .clone();
    let (own, other) = (stage.attacker.key.id(), stage.b.id());
    let forged = |origin_of_fact, origin_of_head| {
        let fact = Fact {
            origin: origin_of_fact,
            ..fact.clone()
        };
        let fact = Signed::sign(fact, &stage.attacker.key).unwrap();
        let head = crate::record::Head {
            origin: origin_of_head,
            chain: fact.digest(),
            set: crate::record::Digest::default().plus(fact.digest()),
            ..head.clone()
        };
        RawFacts {
            head: Signed::sign(head, &stage.attacker.key).unwrap().raw().clone(),
            facts: vec![fact.raw().clone()],
        }
    };
    for (fact, head) in [(other, other), (other, own), (own, other)] {
        let before = counter(&stage.a, "bad_frames");
        stage.push(RawBatch::Facts(forged(fact, head)));
        stage.expect_bad_frame(before).await;
    }
    for junk in [&b""[..], b"junk", &[1; 100], &[0xff; 1_000]] {
        let before = counter(&stage.a, "bad_frames");
        stage.send(Bytes::copy_from_slice(junk));
        stage.expect_bad_frame(before).await;
    }
    assert_eq!(
        stage.a.read(|replica| replica.root(&red())),
        root,
        "the replica is unchanged"
    );
    stage.wait_until_converged().await;
    assert_eq!(counter(&stage.b, "bad_frames"), 0, "no bad frame was relayed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replays_and_future_timestamps_have_no_lasting_effect() {
    let mut stage = Harness::new().await;
    stage.publish_node_record().await;
    let first = stage.sign_facts(&red(), vec![write("a", Some("1"))]);
    let second = stage.sign_facts(&red(), vec![write("a", Some("2"))]);
    for batch in [&first, &second] {
        stage.push(RawBatch::Facts(batch.clone()));
    }
    let fact = |peer: &Membership| {
        let shown = |replica: &Replica| {
            Some(
                replica
                    .fact(&red(), stage.attacker.key.id(), &Key::new("K", "a"))?
                    .body
                    .clone()?
                    .bytes,
            )
        };
        peer.read(shown)
    };
    until("both peers have the second fact", || {
        [&stage.a, &stage.b]
            .iter()
            .all(|peer| fact(peer).as_deref() == Some(&b"2"[..]))
    })
    .await;
    let root = stage.a.read(Replica::root_of_roots);
    for _ in 0..50 {
        stage.push(RawBatch::Facts(first.clone()));
        stage.push(RawBatch::Facts(second.clone()));
    }
    let intent = Intent {
        scope: red(),
        key: Key::new("Network", "lan"),
        dot: Dot {
            writer: stage.attacker.key.id(),
            counter: u64::MAX,
        },
        context: VersionVector::default(),
        stamp: stamp(u64::MAX),
        author: "enemy".into(),
        body: write("lan", Some("enemy")).body,
    };
    let version = Signed::sign(intent, &stage.attacker.key).unwrap().raw().clone();
    stage.push(RawBatch::Intents {
        scope: red(),
        after: VersionVector::default(),
        versions: vec![version],
    });
    let shown = |peer: &Membership| {
        peer.read(|replica| {
            let siblings = replica.intent(&red(), &Key::new("Network", "lan"))?;
            Some((siblings.all().count(), siblings.visible().body.clone()?.bytes))
        })
    };
    until("the future-dated object replicates", || shown(&stage.b).is_some()).await;
    let name = stage.name();
    for peer in [&stage.a, &stage.b] {
        until("the future timestamp is counted and reported", || {
            counter(peer, "stamps_ahead") == 1 && has_alarm(peer, "stamps-ahead", &[&name])
        })
        .await;
    }
    // Frames arrive in order, so the replays have been processed. Only the object changed the root hash.
    assert_ne!(stage.a.read(Replica::root_of_roots), root);
    assert_eq!(
        fact(&stage.a).as_deref(),
        Some(&b"2"[..]),
        "a replay does not roll the fact back"
    );
    assert_eq!(counter(&stage.a, "bad_frames"), 0, "a replay is not a bad frame");
    let ahead = Duration::from_millis(stage.a.stamp().millis).saturating_sub(crate::wallclock::since_epoch());
    assert!(
        ahead < Duration::from_secs(60),
        "the clock must not follow the future timestamp: {ahead:?}"
    );

    let ours = IntentWrite {
        key: Key::new("Network", "lan"),
        body: write("lan", Some("ours")).body,
    };
    stage.b.write_intent(red(), "tester", vec![ours]).await.unwrap();
    let wanted = Some((1, Bytes::from_static(b"ours")));
    until("a causally later write replaces the object", || {
        shown(&stage.a) == wanted && shown(&stage.b) == wanted
    })
    .await;
    stage.wait_until_converged().await;
}
