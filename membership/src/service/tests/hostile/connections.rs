//! Tests protocol violations and idle connections.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protocol_violation_closes_stream_or_connection() {
    let stage = Harness::new().await;
    // Close the attacker's mesh, which would redial whenever a test connection replaces its own.
    stage.mesh.close().await;
    let before = counter(&stage.b, "links_down");
    let protocol = VarInt::from_u32(Close::Protocol as u32);
    let large = u32::try_from(FRAME_MAX + 1).unwrap().to_be_bytes();

    let junk = stage.close_code_after(&record_stream(b"")).await;
    let other = stage.close_code_after(&[0x77]).await;
    let older = stage.close_code_after(&hello((90, 99))).await;
    let oversized = stage.close_code_after(&[&[RECORDS][..], &large].concat()).await;
    assert_eq!([junk, other, oversized], [protocol; 3]);
    assert_eq!(older, VarInt::from_u32(Close::WireVersion as u32));
    until("the refusals are counted", || {
        counter(&stage.a, "refused_protocol") == 3 && counter(&stage.a, "refused_wire_version") == 1
    })
    .await;

    // After a valid hello, oversized gossip and an unknown stream type close only their streams. An oversized frame
    // closes the connection.
    let good = hello(Versions::SUPPORTED.pair());
    let gossip = [&[GOSSIP][..], &vec![0; crate::mesh::frame::GOSSIP_MAX + 1]].concat();
    let (_endpoint, connection) = stage.connect().await;
    let mut records = connection.open_uni().await.unwrap();
    records.write_all(&good).await.unwrap();
    for stream in [gossip, vec![0x77]] {
        let mut uni = connection.open_uni().await.unwrap();
        // The peer may stop the stream before everything is written.
        let _result = uni.write_all(&stream).await;
        let _ended = uni.finish();
    }
    until("both invalid streams are counted", || {
        counter(&stage.a, "gossip_invalid") == 2
    })
    .await;
    assert_eq!(connection.close_reason(), None, "the connection stays open");
    assert_eq!(counter(&stage.a, "links_broken"), 0);
    records.write_all(&large).await.unwrap();
    let ended = timeout(DEADLINE, connection.closed()).await.unwrap();
    assert!(
        matches!(&ended, ConnectionError::ApplicationClosed(close) if close.error_code == protocol),
        "{ended}"
    );
    until("the broken link is counted", || counter(&stage.a, "links_broken") == 1).await;
    assert!(
        has_alarm(&stage.a, "peer-refused", &["links_broken", &stage.name()]),
        "{:?}",
        stage.a.alarms()
    );
    stage.wait_until_converged().await;
    assert_eq!(counter(&stage.b, "links_down"), before, "the others stayed connected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_idle_connections_are_closed() {
    let stage = Harness::new().await;
    stage.mesh.close().await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(stage.connect().await);
    }
    let mut codes = Vec::new();
    for (_endpoint, connection) in &silent {
        match timeout(DEADLINE, connection.closed()).await.unwrap() {
            ConnectionError::ApplicationClosed(close) => codes.push(close.error_code),
            other => panic!("{other}"),
        }
    }
    let count = |close: Close| {
        codes
            .iter()
            .filter(|code| **code == VarInt::from_u32(close as u32))
            .count()
    };
    let (busy, slow) = (count(Close::Busy), count(Close::Slow));
    assert!(busy > 0 && slow >= 4 && busy + slow == 20, "{busy} {slow}");
    until("an alarm names the attacker", || {
        has_alarm(&stage.a, "peer-refused", &["refused_busy", &stage.name()])
    })
    .await;
    stage.wait_until_converged().await;
}
