//! Tests group commits on a running peer. The store thread is blocked until all writes of a group are queued.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::*;
use crate::replica::Limits;
use crate::service::setup;
use crate::service::shared::state;
use crate::service::tests::hostile::{Host, counter, label, red, until};
use crate::sim::fixture::write;
use crate::store::{Store, StoreError};

async fn single_node() -> (Host, Membership) {
    let host = Host::new();
    setup::init(&host.config, label("one"), label("lab"), None).unwrap();
    let peer = host.start().await;
    (host, peer)
}

async fn write_fact(peer: &Membership, name: &str) -> Result<Mark, WriteError> {
    let Write { key, body } = write(name, Some("said"));
    peer.write_facts(red(), vec![FactWrite { key, body }]).await
}

async fn write_objects(peer: &Membership, names: std::ops::Range<u32>, text: Option<&str>) -> Result<Mark, WriteError> {
    let wanted = names.map(|name| write(&name.to_string(), text));
    let writes = wanted.map(|Write { key, body }| IntentWrite { key, body }).collect();
    peer.write_intent(red(), "tester", writes).await
}

/// Runs `writes` as one group commit, queued behind an initial write, and returns their results. `meanwhile` runs on
/// the store before either is committed.
async fn in_one_group<F: Future>(
    peer: &Membership,
    writes: Vec<F>,
    meanwhile: impl FnOnce(&Store) -> Result<(), StoreError> + Send + 'static,
) -> Vec<F::Output> {
    let (open, gate) = std::sync::mpsc::channel();
    let (commits, write_queue) = (counter(peer, "own_commits"), &peer.0.state.write_queue);
    let busy = peer.0.state.disk.run(move |store| {
        gate.recv().expect("the gate is opened");
        meanwhile(store)
    });
    let (all, is_made) = (writes.len(), || counter(peer, "own_commits") > commits);
    let behind = async {
        until("the first commit has started", is_made).await;
        join_all(writes).await
    };
    let opens = async {
        until("the other writes are queued", || {
            is_made() && write_queue.capacity() + all <= QUEUE_CAPACITY
        })
        .await;
        open.send(()).unwrap();
    };
    let (busy, _first, made, ()) = tokio::join!(busy, write_fact(peer, "first"), behind, opens);
    busy.unwrap();
    made
}

fn seq(mark: &Mark) -> u64 {
    match mark {
        Mark::Facts { seq, .. } => *seq,
        Mark::Intents { .. } => panic!("expected a mark for facts"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_commit_fails_only_its_own_group() {
    let (host, peer) = single_node().await;
    let before = write_fact(&peer, "before").await.unwrap();
    let writes = ["a", "b", "c"].map(|name| write_fact(&peer, name)).into();
    let failed = in_one_group(&peer, writes, Store::refuse_facts).await;
    assert!(
        failed.iter().all(|made| matches!(made, Err(WriteError::Store(_)))),
        "{failed:?}"
    );
    peer.0.state.disk.run(Store::accept_facts).await.unwrap();
    let after = write_fact(&peer, "after").await.unwrap();
    assert_eq!(
        seq(&after),
        seq(&before) + 1,
        "failed writes consume no sequence numbers"
    );
    let facts = |peer: &Membership| {
        let names = |replica: &Replica| replica.facts(&red()).map(|fact| fact.key.name.to_string()).collect();
        let names: Vec<String> = peer.read(names);
        names
    };
    assert_eq!(facts(&peer), ["after", "before"]);
    peer.shutdown().await;
    assert_eq!(facts(&host.start().await), ["after", "before"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_fact_write_requires_current_version() {
    let (_host, peer) = single_node().await;
    let (stale, current) = (
        write_fact(&peer, "a").await.unwrap(),
        write_fact(&peer, "a").await.unwrap(),
    );
    let instead = async |over: &Mark| {
        let Mark::Facts { epoch, seq, .. } = over else {
            panic!("expected a mark for facts")
        };
        let Write { key, body } = write("a", None);
        let writes = vec![(FactWrite { key, body }, (*epoch, *seq))];
        peer.replace_facts(red(), writes).await.unwrap()
    };
    assert!(instead(&stale).await.is_none());
    assert!(instead(&current).await.is_some());
    assert_eq!(peer.read(|replica| replica.facts(&red()).count()), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletions_do_not_reduce_quota_for_rest_of_group() {
    let (_host, peer) = single_node().await;
    let limits = Limits {
        versions: 32,
        ..Limits::default()
    };
    peer.0.state.core().set_limits(limits);
    write_objects(&peer, 0..28, Some("x")).await.unwrap();
    let writes = vec![
        write_objects(&peer, 0..4, None),
        write_objects(&peer, 28..29, Some("x")),
    ];
    let made = in_one_group(&peer, writes, |_| Ok(())).await;
    assert!(made.iter().all(Result::is_ok), "{made:?}");
    let full = write_objects(&peer, 29..40, Some("x")).await;
    assert!(matches!(full, Err(WriteError::TooLarge(_))), "{full:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_are_notified_once_per_scope_and_group() {
    let (_host, peer) = single_node().await;
    let changes = peer.changes();
    let names: Vec<String> = (0..GROUP_MAX).map(|name| name.to_string()).collect();
    let writes = names.iter().map(|name| write_fact(&peer, name)).collect();
    let made = in_one_group(&peer, writes, |_| Ok(())).await;
    assert!(made.iter().all(Result::is_ok));
    assert!(changes.len() <= 4, "{} notifications for two groups", changes.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn engine_failure_stops_peer_and_keeps_committed_write() {
    let (host, peer) = single_node().await;
    let engine = state::lock(&peer.0.engine).take().unwrap();
    engine.abort();
    timeout(Duration::from_secs(10), peer.stopped()).await.unwrap();
    // Simulate a write whose group commit had already started.
    let (reply, done) = oneshot::channel();
    let what = WriteOp::Facts(red(), vec![write("late", Some("said"))]);
    let made = build_group(&peer.0.state, &mut [PendingWrite { op: what, reply }].into());
    commit_group(&peer.0.state, made).await;
    assert!(matches!(done.await, Ok(Ok(Some(_)))), "the write is on disk");
    assert!(matches!(write_fact(&peer, "later").await, Err(WriteError::Closed)));
    peer.shutdown().await;
    let count = host.start().await.read(|replica| replica.facts(&red()).count());
    assert_eq!(count, 1, "only the acknowledged write survives");
}
