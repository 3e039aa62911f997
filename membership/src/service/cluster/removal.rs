//! Decides node removals and applies them on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::anchors::{find, only_on_anchors};
use super::maintenance;
use super::reconfigure::{self, DecreeError};
use crate::consensus::decree::{Act, Removal};
use crate::counter::Counter;
use crate::id::{Label, NodeId, Scope};
use crate::mesh::Mesh;
use crate::record::Intent;
use crate::record::signed::Signed;
use crate::replica::Removed;
use crate::replica::writer::BELIEVED_AHEAD;
use crate::service::Membership;
use crate::service::records::writing;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::store::{StoreError, VOID_MAX};
use crate::wallclock;

/// How long an anchor may take to remove a node that asks for it.
pub(crate) const LEAVE_DEADLINE: Duration = Duration::from_secs(25);

/// How long to wait for the word that this node is out, and how often to look.
const HEARD_DEADLINE: Duration = Duration::from_secs(5);
const HEARD_PAUSE: Duration = Duration::from_millis(50);

/// How long a node may take that is asked to take no more changes, and then what it took, to come here.
const REST_DEADLINE: Duration = Duration::from_secs(4);
/// How long an anchor may take to say what it has seen.
const SEEN_DEADLINE: Duration = Duration::from_secs(2);

/// Most void versions that wait for the disk: as many as it keeps.
const VOIDS_WAITING: usize = VOID_MAX;

/// A write that counts nowhere: the node that took it was removed, and had not told it to the anchors by then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Void {
    /// What that node was called, where its removal is still known by name.
    pub writer: Option<Label>,
    /// What was written, with its author, its time and its digest.
    pub record: Signed<Intent>,
}

impl Membership {
    /// Removes a member for good, by its id or name: it is cut off, what it said of itself is forgotten, and what it wrote
    /// that no majority of the anchors had seen is void. Only an anchor can.
    pub async fn remove_node(&self, who: &str) -> Result<NodeId, DecreeError> {
        remove(&self.0.state, &self.0.mesh, who, Written::Counts).await
    }

    /// The same for a node in others' hands: all that it ever wrote is void, and what that replaced counts again, as far as
    /// it is remembered.
    pub async fn disown_node(&self, who: &str) -> Result<NodeId, DecreeError> {
        remove(&self.0.state, &self.0.mesh, who, Written::Void).await
    }

    /// Has this node removed from the cluster.
    pub async fn leave(&self) -> Result<(), DecreeError> {
        leave(&self.0.state, &self.0.mesh).await
    }

    /// Writes of removed nodes that count nowhere, as far as they came here, by scope and key; at most 1,000.
    pub async fn void_records(&self) -> Result<Vec<Void>, String> {
        void(&self.0.state).await
    }
}

/// What becomes of the objects that a node wrote which is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Written {
    /// What a majority of the anchors had seen counts.
    Counts,
    /// Nothing counts.
    Void,
}

/// Removes a member, by its id or name.
async fn remove(state: &Arc<State>, mesh: &Mesh, who: &str, written: Written) -> Result<NodeId, DecreeError> {
    only_on_anchors(state)?;
    let node = find(state, who)?;
    remove_node(state, mesh, node, written).await?;
    Ok(node)
}

/// Removes a member, as an anchor.
async fn remove_node(state: &Arc<State>, mesh: &Mesh, node: NodeId, written: Written) -> Result<(), DecreeError> {
    let known = state.roster().record(node).map(|record| record.name.clone());
    let (Some(key), Some(name)) = (maintenance::key_of(state, node), known) else {
        return Err(DecreeError::Unknown(node.to_string()));
    };
    rest(state, mesh, node, true).await;
    let cut = match written {
        // It is found out when this is proposed.
        Written::Counts => 1,
        // No write has a lower number than 1.
        Written::Void => 0,
    };
    let removal = Removal { node, key, name, cut };
    let removed = reconfigure::decide(state, mesh, Act::Remove(removal)).await;
    if removed.is_err() {
        rest(state, mesh, node, false).await;
    }
    removed
}

/// Asks a node to take no more changes, and waits a moment for those that it took, for they shall count; or asks it to take
/// changes again. Who does not answer is removed all the same.
async fn rest(state: &State, mesh: &Mesh, node: NodeId, rests: bool) {
    let asked = match node == state.own() {
        true => writing::rest(state, rests.then_some(node))
            .await
            .map_err(|error| error.to_string()),
        false => rpc::ask_for(mesh, node, &Request::Rest(rests), REST_DEADLINE).await,
    };
    match asked {
        Ok(last) if rests => {
            let heard = tokio::time::timeout(REST_DEADLINE, async {
                while seen(state, node) < last {
                    tokio::time::sleep(HEARD_PAUSE).await;
                }
            });
            if heard.await.is_err() {
                tracing::info!(%node, "some of the node's writes were not received before its removal");
            }
        }
        Ok(_) => {}
        Err(why) => tracing::info!(%node, rests, "a node that is to be removed was not asked about changes: {why}"),
    }
}

/// Up to where the node's writes count: the furthest that any of a majority of the anchors has seen.
pub(crate) async fn cut(state: &Arc<State>, mesh: &Mesh, node: NodeId) -> Result<u64, DecreeError> {
    let anchors = state.roster().cluster().anchors.clone();
    let asked = anchors.nodes.iter().map(|anchor| async move {
        if *anchor == state.own() {
            return Ok(seen(state, node));
        }
        rpc::ask_for::<u64>(mesh, *anchor, &Request::Seen { node }, SEEN_DEADLINE).await
    });
    let counters: Vec<u64> = join_all(asked).await.into_iter().flatten().collect();
    if counters.len() < anchors.majority() {
        let agreed = counters.len();
        return Err(DecreeError::NoMajority { agreed, anchors });
    }
    Ok(counters.into_iter().max().unwrap_or_default())
}

/// The highest counter of a node that this one has seen.
pub(crate) fn seen(state: &State, node: NodeId) -> u64 {
    let core = state.core();
    let highest = core.replica().highest_counter(node);
    let now = u64::try_from(wallclock::since_epoch().as_millis()).unwrap_or(u64::MAX);
    if highest <= now.saturating_add(BELIEVED_AHEAD) {
        return highest;
    }
    // Anybody can say that it saw more of that node than there is.
    core.replica().highest_held(node)
}

/// Removes a node that asks for it; the same one may ask several anchors.
pub(crate) async fn let_go(state: &Arc<State>, mesh: &Mesh, node: NodeId) -> Result<(), String> {
    if state.roster().standing().removed().contains_key(&node) {
        return Ok(());
    }
    let removed = remove_node(state, mesh, node, Written::Counts).await;
    removed.map_err(|error| error.to_string())
}

/// Has this node removed: by itself if it is an anchor, else by one of them.
pub(crate) async fn leave(state: &Arc<State>, mesh: &Mesh) -> Result<(), DecreeError> {
    if only_on_anchors(state).is_ok() {
        return remove_node(state, mesh, state.own(), Written::Counts).await;
    }
    if state.is_out() {
        return Ok(());
    }
    let anchors = state.roster().cluster().anchors.clone();
    let mut refused = None;
    for anchor in &anchors.nodes {
        let asked = rpc::ask_for::<Result<(), String>>(mesh, *anchor, &Request::Leave, LEAVE_DEADLINE).await;
        match asked {
            Ok(Ok(())) => {
                state.left();
                return Ok(());
            }
            Ok(Err(why)) => refused = Some(why),
            Err(why) => tracing::info!(%anchor, "this node could not ask an anchor to be removed: {why}"),
        }
    }
    match refused {
        Some(why) => Err(DecreeError::Refused(why)),
        // Who removed it may have cut it off before the answer was here.
        None if is_out(state).await => Ok(()),
        None => Err(DecreeError::NoMajority { agreed: 0, anchors }),
    }
}

/// Waits a moment whether this node hears that it is out: from a decree, or from peers that refuse it.
async fn is_out(state: &State) -> bool {
    let refused = || state.counters.value(Counter::RefusedAsRemoved) > 0;
    let heard = tokio::time::timeout(HEARD_DEADLINE, async {
        while !state.roster().is_out() && !refused() {
            tokio::time::sleep(HEARD_PAUSE).await;
        }
    });
    heard.await.is_ok()
}

/// Does what follows from removals that this node did not know of, on disk before anything else is. Tells which scopes changed.
pub(crate) async fn apply(state: &State, now: Duration) -> BTreeSet<Scope> {
    let known: Vec<Removal> = {
        let roster = state.roster();
        roster.standing().removed().values().cloned().collect()
    };
    let mut changed = BTreeSet::new();
    for removal in known {
        // A node that is out keeps what it has: nobody hears it, and its workloads go on until its host is told.
        if removal.node == state.own() || state.core().replica().is_out(removal.node) {
            continue;
        }
        changed.extend(carry_out(state, &removal, now).await);
        changed.insert(Scope::System);
    }
    changed
}

/// After a crash, or if the disk fails, the next start does the same again.
async fn carry_out(state: &State, removal: &Removal, now: Duration) -> Vec<Scope> {
    let void = state.core().replica().void_after(removal);
    let past = match void.is_empty() {
        true => Ok(Vec::new()),
        false => state.disk.run(move |store| store.replaced(&void)).await,
    };
    // It is out, whatever the disk says.
    let past_known = past.as_deref().unwrap_or_default();
    let Removed { changes, void, scopes } = state.core().remove(removal, past_known, now);
    tracing::info!(node = %removal.node, name = %removal.name, void = void.len(), "a node was removed from the cluster");
    let node = removal.node;
    let kept = match past {
        Ok(_) => state.disk.run(move |store| store.remove(node, &changes, &void)).await,
        Err(error) => Err(error),
    };
    if let Err(error) = kept {
        state.note("store-failed", error.to_string());
    }
    scopes
}

/// Void versions that wait for the disk. Whoever hands on many must not fill the memory, or keep the disk from others.
#[derive(Debug, Default)]
pub(crate) struct Voids {
    waiting: Vec<Signed<Intent>>,
    /// Somebody writes them already.
    writes: bool,
}

impl Voids {
    /// Takes one more, unless it is there or they are many. Says whether somebody has to begin writing.
    fn add(&mut self, version: Signed<Intent>) -> bool {
        let known = self.waiting.iter().any(|waits| waits.digest() == version.digest());
        if !known && self.waiting.len() < VOIDS_WAITING {
            self.waiting.push(version);
        }
        !std::mem::replace(&mut self.writes, true)
    }

    /// All that wait. If none do, whoever writes is done.
    fn next(&mut self) -> Option<Vec<Signed<Intent>>> {
        let next = std::mem::take(&mut self.waiting);
        self.writes = !next.is_empty();
        self.writes.then_some(next)
    }
}

/// Keeps a version that came and is void.
pub(crate) fn keep_void(state: &Arc<State>, version: Signed<Intent>) {
    if !state.voids().add(version) {
        return;
    }
    let state = state.clone();
    tokio::spawn(async move {
        loop {
            let next = state.voids().next();
            let Some(next) = next else { return };
            let kept = state.disk.run(move |store| store.keep_void(&next)).await;
            if let Err(error) = kept {
                tracing::debug!("cannot save the list of discarded writes: {error}");
            }
        }
    });
}

/// The writes that count nowhere, by scope and key.
pub(crate) async fn void(state: &State) -> Result<Vec<Void>, String> {
    let read = state.disk.run(|store| -> Result<_, StoreError> { store.void() }).await;
    let versions = read.map_err(|error| error.to_string())?;
    let names: BTreeMap<NodeId, Label> = {
        let roster = state.roster();
        let removed = roster.standing().removed().values();
        removed.map(|removal| (removal.node, removal.name.clone())).collect()
    };
    let named = |record: Signed<Intent>| Void {
        writer: names.get(&record.value().dot.writer).cloned(),
        record,
    };
    let mut void: Vec<Void> = versions.into_iter().map(named).collect();
    let place = |intent: &Intent| (intent.scope.clone(), intent.key.clone(), intent.dot);
    void.sort_by_cached_key(|void| place(void.record.value()));
    Ok(void)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Replica;
    use crate::sim::fixture::{Host, domain, write};

    #[test]
    fn void_versions_wait_once_each_and_are_not_too_many() {
        let (host, mut replica, mut voids) = (Host::new(1), Replica::default(), Voids::default());
        let mut version = |n: usize| {
            let scope = domain("red");
            let made = host.wants(&mut replica, &scope, 1, vec![write(&n.to_string(), Some("x"))]);
            let crate::record::batch::Batch::Intents(batch) = made.batch else {
                unreachable!()
            };
            batch.versions()[0].clone()
        };
        let first = version(0);
        assert!(voids.add(first.clone()), "the first one has somebody write");
        assert!((0..1_000).all(|_| !voids.add(first.clone())));
        assert_eq!(voids.next().map(|next| next.len()), Some(1));
        assert!((1..VOIDS_WAITING + 9).all(|n| !voids.add(version(n))));
        assert_eq!(voids.next().map(|next| next.len()), Some(VOIDS_WAITING));
        assert_eq!(voids.next(), None);
        assert!(voids.add(first), "nobody writes any more");
    }
}
