//! Turns of one running peer. Its disk is kept busy until all that shall be in a turn waits.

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

async fn founded() -> (Host, Membership) {
    let host = Host::new();
    setup::init(&host.config, label("one"), label("lab"), None).unwrap();
    let peer = host.start().await;
    (host, peer)
}

async fn say(peer: &Membership, name: &str) -> Result<Mark, WriteError> {
    let Write { key, body } = write(name, Some("said"));
    peer.write_facts(red(), vec![FactWrite { key, body }]).await
}

async fn want(peer: &Membership, names: std::ops::Range<u32>, text: Option<&str>) -> Result<Mark, WriteError> {
    let wanted = names.map(|name| write(&name.to_string(), text));
    let writes = wanted.map(|Write { key, body }| IntentWrite { key, body }).collect();
    peer.write_intent(red(), "tester", writes).await
}

/// What becomes of writes that are made in one turn, behind one that is there before them. `meanwhile` is done to the store
/// before either is committed.
async fn in_one_turn<F: Future>(
    peer: &Membership,
    writes: Vec<F>,
    meanwhile: impl FnOnce(&Store) -> Result<(), StoreError> + Send + 'static,
) -> Vec<F::Output> {
    let (open, gate) = std::sync::mpsc::channel();
    let (commits, wishes) = (counter(peer, "own_commits"), &peer.0.state.wishes);
    let busy = peer.0.state.disk.run(move |store| {
        gate.recv().expect("it is opened");
        meanwhile(store)
    });
    let (all, is_made) = (writes.len(), || counter(peer, "own_commits") > commits);
    let behind = async {
        until("the first is made", is_made).await;
        join_all(writes).await
    };
    let opens = async {
        until("the others wait", || is_made() && wishes.capacity() + all <= WAITING).await;
        open.send(()).unwrap();
    };
    let (busy, _first, made, ()) = tokio::join!(busy, say(peer, "first"), behind, opens);
    busy.unwrap();
    made
}

fn seq(mark: &Mark) -> u64 {
    match mark {
        Mark::Facts { seq, .. } => *seq,
        Mark::Intents { .. } => panic!("facts were written"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_fails_fails_all_of_its_turn_and_nothing_after_it() {
    let (host, peer) = founded().await;
    let before = say(&peer, "before").await.unwrap();
    let writes = ["a", "b", "c"].map(|name| say(&peer, name)).into();
    let failed = in_one_turn(&peer, writes, Store::refuse_facts).await;
    assert!(
        failed.iter().all(|made| matches!(made, Err(WriteError::Store(_)))),
        "{failed:?}"
    );
    peer.0.state.disk.run(Store::take_facts).await.unwrap();
    let after = say(&peer, "after").await.unwrap();
    assert_eq!(seq(&after), seq(&before) + 1, "none of them was ever made");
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
async fn a_word_is_replaced_only_while_it_stands() {
    let (_host, peer) = founded().await;
    let (stale, stands) = (say(&peer, "a").await.unwrap(), say(&peer, "a").await.unwrap());
    let instead = async |over: &Mark| {
        let Mark::Facts { epoch, seq, .. } = over else {
            panic!("facts were written")
        };
        let Write { key, body } = write("a", None);
        let writes = vec![(FactWrite { key, body }, (*epoch, *seq))];
        peer.write_facts_instead(red(), writes).await.unwrap()
    };
    assert!(instead(&stale).await.is_none());
    assert!(instead(&stands).await.is_some());
    assert_eq!(peer.read(|replica| replica.facts(&red()).count()), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_turn_deletes_leaves_no_less_room_for_others() {
    let (_host, peer) = founded().await;
    let limits = Limits {
        versions: 32,
        ..Limits::default()
    };
    peer.0.state.core().allow(limits);
    want(&peer, 0..28, Some("x")).await.unwrap();
    let writes = vec![want(&peer, 0..4, None), want(&peer, 28..29, Some("x"))];
    let made = in_one_turn(&peer, writes, |_| Ok(())).await;
    assert!(made.iter().all(Result::is_ok), "{made:?}");
    let full = want(&peer, 29..40, Some("x")).await;
    assert!(matches!(full, Err(WriteError::TooLarge(_))), "{full:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_hear_of_a_turn_once_for_each_scope() {
    let (_host, peer) = founded().await;
    let changes = peer.changes();
    let names: Vec<String> = (0..TURN_MAX).map(|name| name.to_string()).collect();
    let writes = names.iter().map(|name| say(&peer, name)).collect();
    let made = in_one_turn(&peer, writes, |_| Ok(())).await;
    assert!(made.iter().all(Result::is_ok));
    assert!(changes.len() <= 4, "{} for two turns", changes.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_engine_the_peer_stops_and_what_was_begun_is_told_after_the_next_start() {
    let (host, peer) = founded().await;
    let engine = state::lock(&peer.0.engine).take().unwrap();
    engine.abort();
    timeout(Duration::from_secs(10), peer.stopped()).await.unwrap();
    // One whose turn had begun.
    let (reply, done) = oneshot::channel();
    let what = What::Facts(red(), vec![write("late", Some("said"))]);
    let made = make(&peer.0.state, &mut [Wish { what, reply }].into());
    finish(&peer.0.state, made).await;
    assert!(matches!(done.await, Ok(Ok(Some(_)))), "it is on disk");
    assert!(matches!(say(&peer, "later").await, Err(WriteError::Closed)));
    peer.shutdown().await;
    let told = host.start().await.read(|replica| replica.facts(&red()).count());
    assert_eq!(told, 1, "only what was acknowledged");
}
