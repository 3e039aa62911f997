//! Tests floods of gossip, frames and RPCs.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn floods_are_limited_and_reported_without_affecting_others() {
    let mut stage = Harness::new().await;
    stage.publish_node_record().await;
    let (to, cluster) = (stage.a.id(), stage.attacker.manifest.cluster);
    let invented: Vec<_> = (0..200).map(|n| NodeId::of_key(&[n; 32])).collect();
    let poison = syn_of(cluster, &invented);
    let (mesh, stop) = (stage.mesh.clone(), tokio_util::sync::CancellationToken::new());
    let stopped = stop.clone();
    let flood = tokio::spawn(async move {
        while !stopped.is_cancelled() {
            mesh.gossip(to, poison.clone());
            mesh.gossip(to, Bytes::from_static(b"junk"));
            // If the attacker's own queue is full, the RPC below lets it drain.
            let _room = mesh.send(to, Bytes::from_static(b"junk"));
            let _answer = mesh
                .call(
                    to,
                    Class::Internal,
                    Bytes::from_static(&[0xff; 4_096]),
                    Duration::from_secs(1),
                )
                .await;
            // While the link is down, the call fails without yielding.
            tokio::task::yield_now().await;
        }
    });
    until("the flood is limited and reported", || {
        counter(&stage.a, "gossip_flood") > 100
            && has_alarm(&stage.a, "peer-refused", &["gossip_flood", &stage.name()])
            && has_alarm(&stage.a, "bad-gossip", &[&stage.name()])
            && has_alarm(&stage.a, "bad-frame", &[&stage.name()])
    })
    .await;
    // Honest writes keep replicating during the flood.
    for n in 0..20 {
        let name = format!("net-{n}");
        let write = IntentWrite {
            key: Key::new("Network", &name),
            body: write(&name, Some("x")).body,
        };
        let mark = stage.b.write_intent(red(), "tester", vec![write]).await.unwrap();
        until("the write replicates", || stage.a.holds(&mark)).await;
        assert_eq!(liveness(&stage.a, stage.b.id()), Some(Liveness::Live));
        assert_eq!(liveness(&stage.b, stage.a.id()), Some(Liveness::Live));
    }
    stop.cancel();
    flood.await.unwrap();
    stage.wait_until_converged().await;
    assert_eq!(stage.a.members().len(), 3, "no fake node became a member");
    assert_eq!(
        counter(&stage.a, "gossip_restarts") + counter(&stage.b, "gossip_restarts"),
        0
    );
    assert!(
        stage.a.alarms().len() < 64,
        "alarms are bounded: {:?}",
        stage.a.alarms()
    );
    assert!(
        stage
            .b
            .alarms()
            .iter()
            .all(|alarm| alarm.name != "bad-frame" && alarm.name != "bad-gossip")
    );
}
