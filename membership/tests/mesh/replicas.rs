//! Tests waiting until a write is on other nodes' disks.

use std::time::Duration;

use crate::lab::{DEADLINE, Host, label, red, wait_for_liveness, write};
use membership::service::{Liveness, Mark, ReplicaPeers, join};
use membership::store::Store;
use membership::wire::Versions;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_confirm_that_write_is_synced() {
    let (_one, a) = Host::start_first_at("one", 1).await;
    let (two, b) = Host::join("two", &a).await;
    let mut old = Host::new();
    old.config.wire = Versions::up_to(1).unwrap();
    let token = a.create_token(1, DEADLINE).await.unwrap();
    join(&old.config, label("old"), &token).await.unwrap();
    let c = old.start().await;
    wait_for_liveness(&a, &[(&b, Liveness::Live), (&c, Liveness::Live)]).await;
    let keepers = ReplicaPeers {
        able: vec![b.id()],
        too_old: vec![c.id()],
    };
    assert_eq!(a.replica_peers(), keepers);
    assert_eq!(
        c.replica_peers().able,
        [],
        "a version 1 node cannot request confirmations"
    );

    let mark = write(&a, "net", "1").await;
    assert_eq!(a.replicated(std::slice::from_ref(&mark), 1, DEADLINE).await, 1);
    // Copy the file as a power failure would leave it, without unsynced data.
    let copy = two.file("copy");
    std::fs::copy(two.file("store.redb"), &copy).unwrap();
    let left = Store::open(&copy).unwrap().load(b.id()).unwrap().replica;
    let Mark::Intents { versions, .. } = &mark else {
        panic!("expected a mark for objects")
    };
    assert!(left.has_version(&red(), &versions[0].0, versions[0].1));
    let many = vec![mark.clone(); 50_000];
    assert_eq!(
        a.replicated(&many, 1, DEADLINE).await,
        1,
        "the marks are split across requests"
    );

    let few = a.replicated(&[mark], 2, Duration::from_secs(3)).await;
    assert_eq!(few, 1, "the version 1 node is not asked, so the wait times out");
    b.shutdown().await;
    let alone = write(&a, "net", "2").await;
    assert_eq!(a.replicated(&[alone], 1, Duration::from_secs(1)).await, 0);
}
