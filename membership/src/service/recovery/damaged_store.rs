//! Replaces a damaged store. Records come back by replication. An anchor does not vote until it has copied the other
//! anchors' votes, which include every decision that it took part in.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use rand::seq::IteratorRandom as _;
use serde::{Deserialize, Serialize};

use super::{catch_up, superseded};
use crate::consensus::config_change::{AcceptorState, DecidedChange};
use crate::id::NodeId;
use crate::mesh::Mesh;
use crate::service::StartError;
use crate::service::cluster::{config_store, handover, reconfigure};
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::store::{Store, StoreError};

/// The row that marks a store as lacking this node's votes.
const TABLE: &str = "recovery";
const VOTES_LOST: &[u8] = b"votes-lost";
/// After this time, no claim or proposal that counts a forgotten vote is still in progress.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(25);

/// An anchor's part in deciding the configuration.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Votes {
    decided: Vec<DecidedChange>,
    acceptor: AcceptorState,
}

/// Whether the store lacks this node's votes. With `is_replacement`, first records that it does.
pub(crate) fn has_lost_votes(store: &Store, is_replacement: bool) -> Result<bool, StoreError> {
    if is_replacement {
        store.put(TABLE, VOTES_LOST, &[])?;
    }
    Ok(store.get(TABLE, VOTES_LOST)?.is_some())
}

/// Waits until a replaced store has the records again. Before that, the node would take every domain for deleted.
pub(crate) async fn wait_for_records(state: &State, mesh: &Mesh) -> Result<(), StartError> {
    if !state.data_dir.is_store_incomplete() {
        return Ok(());
    }
    tracing::warn!(
        "the store was damaged: waiting for a peer's records, while forwarding continues; if no peer is left, run `fabric-node reset --yes` and `fabric-node init --restore BACKUP`"
    );
    let mut members = state.members_changed.subscribe();
    let superseded = async { while state.superseded().is_none() && members.changed().await.is_ok() {} };
    let fail = |why: &str| Err(StartError::Other(why.to_owned()));
    tokio::select! {
        () = catch_up::wait(state, mesh, || mesh.peers().into_keys().choose(&mut rand::rng())) => {}
        () = superseded => return fail("the cluster was recovered without this node: run `fabric-node reset --yes` and join again"),
        () = state.stop.cancelled() => return fail("the node stopped before it had its records"),
    }
    state
        .disk
        .run(Store::flush)
        .await
        .map_err(|error| StartError::Other(error.to_string()))?;
    let message = format!(
        "the store was damaged, and was rebuilt from the peers; check the disk, then delete {}",
        state.data_dir.damaged_store().display()
    );
    state.raise_alarm("store-replaced", message);
    Ok(state.data_dir.mark_store_complete()?)
}

/// Answers [`Request::Votes`].
pub(crate) async fn serve_votes(state: &State) -> Result<Option<Votes>, String> {
    if state.check_may_vote().is_err() {
        return Ok(None);
    }
    let acceptor = state
        .disk
        .run(config_store::read_acceptor)
        .await
        .map_err(|error| error.to_string())?;
    Ok(Some(Votes {
        decided: state.roster().chain().since(0),
        acceptor,
    }))
}

/// False only if the anchor says that it does not vote, or has missed a recovery.
pub(super) async fn can_vote(state: &State, mesh: &Mesh, anchor: NodeId) -> bool {
    if anchor == state.id() {
        return state.check_may_vote().is_ok();
    }
    match rpc::ask::<Option<Votes>>(mesh, anchor, &Request::Votes).await {
        Ok(votes) => votes.is_some(),
        Err(_) => !superseded::missed_recovery(state, mesh, anchor).await,
    }
}

/// Copies the votes of enough other anchors to intersect every quorum.
pub(crate) async fn restore_votes(state: &Arc<State>, mesh: &Mesh) -> Result<(), String> {
    let config = state.roster().config().clone();
    let anchors = config.cluster().anchors;
    let others = anchors.nodes.iter().filter(|node| **node != state.id());
    let asked = others.map(|node| rpc::ask::<Option<Votes>>(mesh, *node, &Request::Votes));
    let answers = Vec::from_iter(join_all(asked).await.into_iter().flatten().flatten());
    if answers.len() + anchors.majority() <= anchors.nodes.len() {
        return Err("too few other anchors answer".to_owned());
    }
    let mut acceptor = AcceptorState::default();
    for votes in answers {
        reconfigure::learn(state, &votes.decided).await;
        acceptor.merge(votes.acceptor);
    }
    // A former anchor must not serve its empty ledger for any list.
    let (ledger, list) = match config.lists().last().filter(|list| list.nodes.contains(&state.id())) {
        Some(list) => (handover::fetch_ledgers(state, mesh, list, true).await?, list.version),
        None => (Vec::new(), 0),
    };
    let shared = state.clone();
    let install = move |store: &Store| {
        if shared.roster().config().digest() != config.digest() {
            return Ok(());
        }
        handover::install_ledger(&shared, store, &ledger, list)?;
        resume_voting(&shared, store, &acceptor)
    };
    state.disk.run(install).await.map_err(|error| error.to_string())
}

pub(super) fn suspend_voting(state: &State, store: &Store) -> Result<(), StoreError> {
    state.votes_lost.store(true, Ordering::SeqCst);
    store.put(TABLE, VOTES_LOST, &[])
}

pub(super) fn resume_voting(state: &State, store: &Store, acceptor: &AcceptorState) -> Result<(), StoreError> {
    let chain = state.roster().chain().clone();
    config_store::write_acceptor(store, &chain, acceptor)?;
    store.delete(TABLE, VOTES_LOST)?;
    state.votes_lost.store(false, Ordering::SeqCst);
    Ok(())
}
