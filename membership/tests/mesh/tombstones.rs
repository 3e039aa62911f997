//! Tests that tombstones are collected, and that a restored disk does not revive deleted objects.

use std::time::Duration;

use crate::lab::{Host, counter, red, visible_body, write};
use crate::restoring::{copy, restart_on_same_port, stop};
use membership::record::Key;
use membership::service::{IntentWrite, Membership};

/// Collection takes three rounds of confirmations, each 10 to 20 s.
const DEADLINE: Duration = Duration::from_secs(300);

async fn until(what: &str, holds: impl Fn() -> bool) {
    let met = tokio::time::timeout(DEADLINE, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    assert!(met.await.is_ok(), "timed out: {what}");
}

fn is_collected(peer: &Membership, name: &str) -> bool {
    peer.read(|replica| replica.intent(&red(), &Key::new("Network", name)).is_none())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_disk_does_not_revive_collected_object() {
    let (_one, a) = Host::start_first("one").await;
    let (mut two, b) = Host::join("two", &a).await;
    write(&a, "kept", "1").await;
    let mark = write(&a, "gone", "1").await;
    until("the write replicates", || b.holds(&mark)).await;
    let own = b.members().into_iter().find(|member| member.id == b.id());
    two.config.listen = own.unwrap().record.addresses[0];
    stop(b).await;
    let backup = tempfile::tempdir().unwrap();
    copy(&two.config.data, backup.path());

    let b = restart_on_same_port(&two).await;
    let delete = IntentWrite {
        key: Key::new("Network", "gone"),
        body: None,
    };
    a.write_intent(red(), "tester", vec![delete]).await.unwrap();
    until("the tombstone is collected", || {
        is_collected(&a, "gone") && is_collected(&b, "gone")
    })
    .await;
    assert_eq!(a.tombstones().count, 0);
    stop(b).await;
    copy(backup.path(), &two.config.data);

    let b = restart_on_same_port(&two).await;
    until("b drops the stale version", || {
        is_collected(&b, "gone") && counter(&b, "versions_given_up") == 1
    })
    .await;
    let same = || a.read(|replica| replica.root(&red())) == b.read(|replica| replica.root(&red()));
    until("the peers converge", same).await;
    assert!(is_collected(&a, "gone") && is_collected(&b, "gone"));
    assert_eq!(visible_body(&b, "kept").as_deref(), Some("1"));
    stop(b).await;
    stop(a).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_member_blocking_collection_is_reported() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, b) = Host::join("two", &a).await;
    let mark = write(&a, "gone", "1").await;
    until("the write replicates", || b.holds(&mark)).await;
    stop(b).await;
    let delete = IntentWrite {
        key: Key::new("Network", "gone"),
        body: None,
    };
    a.write_intent(red(), "tester", vec![delete]).await.unwrap();
    until("an alarm names the dead member", || {
        let mut alarms = a.alarms().into_iter();
        alarms.any(|alarm| {
            alarm.name == "tombstones-held-back"
                && alarm.message.contains("(1, ")
                && alarm.message.contains("confirm: two;")
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_fresh_tombstones_raise_no_alarm() {
    let (_one, a) = Host::start_first("one").await;
    let (_two, _b) = Host::join("two", &a).await;
    for batch in 0..4 {
        let deletions = (0..250).map(|index| IntentWrite {
            key: Key::new("Network", &format!("n-{batch}-{index}")),
            body: None,
        });
        a.write_intent(red(), "tester", deletions.collect()).await.unwrap();
    }
    assert_eq!(a.tombstones().count, 1000);
    until("they are collected", || {
        assert!(a.alarms().iter().all(|alarm| alarm.name != "tombstones-held-back"));
        a.tombstones().count < 1000
    })
    .await;
}
