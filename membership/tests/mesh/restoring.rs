//! Tests restarts from an old copy of a disk, and restoring a cluster from a backup.

use std::path::Path;
use std::time::Duration;

use crate::lab::{DEADLINE, Host, body, counter, free, label, red, until, visible_body, write, write_fact};
use membership::claim::ClaimError;
use membership::hlc::Stamp;
use membership::record::Key;
use membership::service::{FactWrite, Membership, Outcome, Restored, SetupError, StartError, WriteError, init_from};

pub(crate) fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

fn alarms(peer: &Membership) -> Vec<String> {
    peer.alarms().into_iter().map(|alarm| alarm.name).collect()
}

/// Restarts a node, retrying until the previous instance has released the port.
pub(crate) async fn restart_on_same_port(host: &Host) -> Membership {
    let started = tokio::time::timeout(DEADLINE, async {
        loop {
            match host.try_start().await {
                Err(StartError::Other(why)) if why.contains("cannot be bound") => tokio::task::yield_now().await,
                other => return other.unwrap(),
            }
        }
    });
    started.await.unwrap()
}

pub(crate) async fn stop(peer: Membership) {
    peer.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_node_recovers_facts_before_writing() {
    let (_one, a) = Host::start_first("one").await;
    let (mut two, b) = Host::join("two", &a).await;
    write_fact(&b, "early", "1").await;
    // Keep the address, or each start would publish a new node record.
    let own = b.members().into_iter().find(|member| member.id == b.id());
    two.config.listen = own.unwrap().record.addresses[0];
    stop(b).await;
    let backup = tempfile::tempdir().unwrap();
    copy(&two.config.data, backup.path());

    let b = restart_on_same_port(&two).await;
    let late = write_fact(&b, "late", "2").await;
    until("the fact replicates", || a.holds(&late)).await;
    stop(b).await;
    copy(backup.path(), &two.config.data);

    // Write immediately, as a starting daemon does.
    let b = restart_on_same_port(&two).await;
    assert!(!b.holds(&late), "the copy is older");
    let after = write_fact(&b, "after", "3").await;
    until("a has both facts", || a.holds(&late) && a.holds(&after)).await;
    until("the peers converge", || {
        a.read(|r| r.root(&red())) == b.read(|r| r.root(&red()))
    })
    .await;
    assert_eq!(b.read(|r| r.facts(&red()).count()), 3, "nothing was lost");
    assert_eq!(
        (alarms(&a), alarms(&b)),
        (Vec::new(), vec!["store-restored".to_owned()])
    );
    assert_eq!(counter(&a, "bad_frames"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_disk_does_not_free_reclaimed_key() {
    let (_one, a) = Host::start_first("one").await;
    let (mut two, b) = Host::join("two", &a).await;
    let (scope, key, other) = (red(), "10.0.0.1", "10.0.0.2");
    write_fact(&b, "early", "1").await;
    b.claim(scope.clone(), key).await.unwrap();
    b.claim(scope.clone(), other).await.unwrap();
    b.begin_release(&scope, key).await.unwrap();
    let own = b.members().into_iter().find(|member| member.id == b.id());
    two.config.listen = own.unwrap().record.addresses[0];
    stop(b).await;
    let backup = tempfile::tempdir().unwrap();
    copy(&two.config.data, backup.path());

    // After the backup, b frees and reclaims one key, and frees the other for a to claim.
    let b = restart_on_same_port(&two).await;
    free(&b, key).await;
    b.claim(scope.clone(), key).await.unwrap();
    b.begin_release(&scope, other).await.unwrap();
    free(&b, other).await;
    a.claim(scope.clone(), other).await.unwrap();
    let late = write_fact(&b, "late", "2").await;
    until("the fact replicates", || a.holds(&late)).await;
    stop(b).await;
    copy(backup.path(), &two.config.data);

    let b = restart_on_same_port(&two).await;
    assert!(b.free(&scope, key).await.unwrap(), "there is nothing to free");
    let held = |holder: &Membership, key: &str| {
        let (key, holder) = (key.into(), holder.id());
        Err(ClaimError::Held { key, holder })
    };
    assert_eq!(
        a.claim(scope.clone(), key).await,
        held(&b, key),
        "b still holds the key"
    );
    let keys = [key, other].map(|key| (scope.clone(), key.to_owned()));
    assert_eq!(
        b.keys_held().await.unwrap(),
        keys,
        "both keys stay listed for later release"
    );
    assert_eq!(
        b.claim(scope.clone(), other).await,
        held(&a, other),
        "the stale proof is discarded"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_write_after_start_is_not_blocked_by_absent_peers() {
    let (one, a) = Host::start_first("one").await;
    let short = Duration::from_secs(2);
    tokio::time::timeout(short, write_fact(&a, "alone", "1"))
        .await
        .expect("a lone node does not wait");
    let (two, b) = Host::join("two", &a).await;
    b.shutdown().await;
    let b = two.start().await;
    tokio::time::timeout(short, write_fact(&b, "met", "1"))
        .await
        .expect("a healthy restart does not wait long");
    a.shutdown().await;
    b.shutdown().await;
    // Its only peer stays down, so the write proceeds after the timeout.
    let a = one.start().await;
    let mark = write_fact(&a, "alone", "2").await;
    assert!(a.holds(&mark));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_keeps_exactly_the_acknowledged_writes() {
    let (one, a) = Host::start_first("one").await;
    let writer = a.clone();
    let writes = tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        for n in 0.. {
            let write = FactWrite {
                key: Key::new("Attachment", &n.to_string()),
                body: body("x"),
            };
            match writer.write_facts(red(), vec![write]).await {
                Ok(mark) => acknowledged.push(mark),
                Err(WriteError::Closed) => break,
                Err(other) => panic!("{other}"),
            }
        }
        acknowledged
    });
    until("some writes have completed", || {
        a.read(|r| r.facts(&red()).count()) > 20
    })
    .await;
    a.shutdown().await;
    let acknowledged = writes.await.unwrap();
    drop(a);
    let a = one.start().await;
    assert!(acknowledged.iter().all(|mark| a.holds(mark)));
    assert_eq!(a.read(|r| r.facts(&red()).count()), acknowledged.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_created_from_backup_has_its_objects() {
    let host = Host::new();
    let stamp = |millis| Stamp { millis, logical: 7 };
    let restored = |name: &str, millis, text: Option<&str>| Restored {
        scope: red(),
        key: Key::new("Network", name),
        stamp: stamp(millis),
        author: "alice@old".to_owned(),
        body: text.and_then(body),
    };
    let objects = vec![
        restored("net", 10, Some("1")),
        restored("torn", 12, None),
        restored("torn", 11, Some("2")),
    ];
    let made = init_from(&host.config, label("one"), label("lab"), objects.clone()).await;
    assert!(matches!(made, Ok(Outcome::Made { .. })), "{made:?}");
    let again = init_from(&host.config, label("one"), label("lab"), objects).await;
    assert!(matches!(again, Err(SetupError::NotRestored(_))), "{again:?}");

    let a = host.start().await;
    assert_eq!(visible_body(&a, "net").as_deref(), Some("1"));
    let torn = Key::new("Network", "torn");
    let versions = a.read(|replica| {
        let all = replica.intent(&red(), &torn).unwrap().all();
        all.map(|version| (version.stamp, version.author.clone(), version.body.is_some()))
            .collect::<Vec<_>>()
    });
    let alice = || "alice@old".into();
    assert_eq!(
        versions,
        [(stamp(12), alice(), false), (stamp(11), alice(), true)],
        "the conflict is preserved"
    );
    let (_two, b) = Host::join("two", &a).await;
    let mark = write(&b, "torn", "3").await;
    until("the resolving write replicates", || a.holds(&mark)).await;
    until("the restored objects reach b", || visible_body(&b, "net").is_some()).await;
    assert!(
        [&a, &b]
            .iter()
            .all(|peer| visible_body(peer, "torn").as_deref() == Some("3"))
    );
    assert_eq!(alarms(&a), Vec::<String>::new());
}
