//! Releases claims that this node does not use.
//!
//! The release is first recorded on disk. From then on, this node neither uses nor claims the key until every anchor
//! has freed it. Otherwise a delayed release request could free a new claim. If an anchor is unreachable, the release is
//! *postponed*: it is completed when the anchor returns, unless this node has claimed the key again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;

use super::claiming::{TABLE as HELD, row};
use crate::consensus::claim::Claim;
use crate::id::{NodeId, Scope};
use crate::mesh::Mesh;
use crate::service::rpc::{self, ANCHOR_DEADLINE, Request};
use crate::service::shared::disk::DiskError;
use crate::service::shared::state::{State, lock};
use crate::service::{Membership, WriteError};
use crate::store::{Store, StoreError};

/// Store table of keys whose release has begun, but which an anchor may still hold for this node.
const RELEASING: &str = "claims-given-up";

/// The postponed releases. No request for them is in flight. Entries are removed on the store's thread, which orders a
/// new attempt against a new claim.
pub(crate) type PostponedReleases = BTreeMap<(Scope, String), Postponed>;

#[derive(Debug)]
pub(crate) struct Postponed {
    /// The version of the anchor list that was asked.
    list: u64,
    /// The anchors that have not freed the key.
    missing: Vec<NodeId>,
}

impl Membership {
    /// The keys that this node claimed or tried to claim, except those being released.
    pub async fn keys_held(&self) -> Result<Vec<(Scope, String)>, WriteError> {
        let state = &self.0.state;
        let given_up = BTreeSet::from_iter(keys(state, RELEASING).await?);
        let held = keys(state, HELD).await?.into_iter();
        Ok(held.filter(|key| !given_up.contains(key)).collect())
    }

    /// Adds those keys to [`Self::keys_held`] that the store does not know, as after it was rebuilt.
    pub async fn remember_keys(&self, keys: Vec<(Scope, String)>) -> Result<(), WriteError> {
        let holder = self.id();
        let remembered = self.0.state.disk.run(move |store| {
            let mut rows = keys.iter().filter_map(|(scope, key)| row(scope, key));
            rows.try_for_each(|row| match store.get(HELD, &row)? {
                Some(_) => Ok(()),
                None => discard_proof(store, &row, holder),
            })
        });
        Ok(remembered.await?)
    }

    /// The keys whose release has begun but not finished, except those that only wait for unreachable anchors.
    pub async fn keys_being_released(&self) -> Result<Vec<(Scope, String)>, WriteError> {
        let (state, connected) = (&self.0.state, self.0.mesh.peers());
        let (mut keys, list) = (keys(state, RELEASING).await?, self.cluster().anchors.version);
        let is_reachable = |anchor: &NodeId| *anchor == state.id() || connected.contains_key(anchor);
        let postponed = lock(&state.postponed_releases);
        keys.retain(|key| {
            let release = postponed.get(key);
            release.is_none_or(|it| it.list != list || it.missing.iter().any(is_reachable))
        });
        Ok(keys)
    }

    /// Begins releasing a key: this node stops using and claiming it. Other nodes can claim it only after
    /// [`Self::free`].
    pub async fn begin_release(&self, scope: &Scope, key: &str) -> Result<(), WriteError> {
        Ok(begin_release(&self.0.state, scope, key).await?)
    }

    /// Asks the anchors to free a key after [`Self::begin_release`], and returns whether all did. Call it once no node
    /// can still consider the key this node's, and retry until it returns true.
    pub async fn free(&self, scope: &Scope, key: &str) -> Result<bool, WriteError> {
        let (state, mesh) = (&self.0.state, &self.0.mesh);
        // Wait for the initial comparison with a peer: a restored disk may have release records for keys in use.
        state.wait_for_initial_sync().await;
        let _guard = state.release_lock.read().await;
        let (id, shared) = ((scope.clone(), key.to_owned()), state.clone());
        let Some(row) = row(scope, key) else { return Ok(true) };
        let begun = state.disk.run({
            let (id, row) = (id.clone(), row.clone());
            move |store| {
                lock(&shared.postponed_releases).remove(&id);
                store.get(RELEASING, &row)
            }
        });
        if begun.await?.is_none() {
            return Ok(true);
        }
        let anchors = state.roster().cluster().anchors.clone();
        let asked = anchors
            .nodes
            .iter()
            .map(|anchor| request_release(state, mesh, *anchor, scope, key));
        let answers = anchors.nodes.iter().zip(join_all(asked).await);
        let missing = Vec::from_iter(answers.filter(|(_, freed)| !freed).map(|(anchor, _)| *anchor));
        // A request from an earlier attempt may still be in flight.
        tokio::time::sleep(ANCHOR_DEADLINE).await;
        if state.roster().cluster().anchors != anchors {
            return Ok(false);
        }
        if !missing.is_empty() {
            let list = anchors.version;
            lock(&state.postponed_releases).insert(id, Postponed { list, missing });
            return Ok(false);
        }
        let forgotten = state.disk.run(move |store| {
            store.delete(HELD, &row)?;
            store.delete(RELEASING, &row)
        });
        forgotten.await?;
        Ok(true)
    }
}

/// Whether a release keeps this node from claiming the key, or the store fails. A postponed release is cancelled
/// instead.
pub(crate) async fn blocks_claim(state: &Arc<State>, scope: &Scope, key: &str) -> bool {
    let Some(row) = row(scope, key) else { return true };
    let (id, shared) = ((scope.clone(), key.to_owned()), state.clone());
    let found = state.disk.run(move |store| {
        if lock(&shared.postponed_releases).remove(&id).is_some() {
            discard_proof(store, &row, shared.id())?;
        }
        store.get(RELEASING, &row)
    });
    let found = found.await;
    !matches!(found, Ok(None))
}

/// Records on disk that the key's release has begun.
pub(crate) async fn begin_release(state: &State, scope: &Scope, key: &str) -> Result<(), DiskError> {
    let Some(row) = row(scope, key) else { return Ok(()) };
    state.disk.run(move |store| store.put(RELEASING, &row, &[])).await
}

/// Discards all claim proofs and release records after a disk restore, keeping only the keys. Any key may have been
/// released or claimed since the backup. Keys in use are claimed from the anchors again, and unused ones are released
/// again.
pub(crate) async fn discard_proofs(state: &State) -> Result<(), DiskError> {
    let _nothing_is_freed_meanwhile = state.release_lock.write().await;
    let holder = state.id();
    let forgotten = state.disk.run(move |store| {
        let mut rows = store.entries(HELD)?;
        rows.extend(store.entries(RELEASING)?);
        rows.iter().try_for_each(|(row, _)| discard_proof(store, row, holder))
    });
    forgotten.await
}

/// Reduces a claim to a request that the anchors have not answered, and forgets its release.
fn discard_proof(store: &Store, row: &[u8], holder: NodeId) -> Result<(), StoreError> {
    match unacknowledged_claim(row, holder) {
        Some(asked) => store.put(HELD, row, &asked)?,
        None => store.delete(HELD, row)?,
    }
    store.delete(RELEASING, row)
}

/// The encoded claim for a row, without acknowledgements.
fn unacknowledged_claim(row: &[u8], holder: NodeId) -> Option<Vec<u8>> {
    let (scope, key): (Scope, String) = postcard::from_bytes(row).ok()?;
    let claim = Claim {
        scope,
        key: key.into(),
        holder,
        witnesses: Vec::new(),
    };
    postcard::to_stdvec(&claim).ok()
}

async fn keys(state: &State, table: &'static str) -> Result<Vec<(Scope, String)>, DiskError> {
    let rows = state.disk.run(move |store| store.entries(table)).await?;
    Ok(rows
        .iter()
        .filter_map(|(row, _)| postcard::from_bytes(row).ok())
        .collect())
}

async fn request_release(state: &Arc<State>, mesh: &Mesh, anchor: NodeId, scope: &Scope, key: &str) -> bool {
    let (scope, key) = (scope.clone(), key.to_owned());
    let freed = if anchor == state.id() {
        rpc::release(state, anchor, scope, key).await
    } else {
        rpc::ask(mesh, anchor, &Request::Release { scope, key }).await
    };
    freed
        .inspect_err(|why| tracing::debug!(%anchor, "a key is not free yet: {why}"))
        .is_ok()
}

impl From<DiskError> for WriteError {
    fn from(error: DiskError) -> Self {
        match error {
            DiskError::Closed => Self::Closed,
            DiskError::Store(why) => Self::Store(why),
        }
    }
}
