//! Decides node removals and applies them on each node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::anchors::{find, require_anchor};
use super::maintenance;
use super::reconfigure::{self, ConfigChangeError};
use crate::consensus::config_change::{ConfigAction, Removal};
use crate::counter::Counter;
use crate::id::{Label, NodeId, Scope};
use crate::mesh::Mesh;
use crate::record::Intent;
use crate::record::signed::Signed;
use crate::replica::Removed;
use crate::replica::writer::COUNTER_LEAD_MAX_MILLIS;
use crate::service::Membership;
use crate::service::records::writing;
use crate::service::rpc::{self, Request};
use crate::service::shared::state::State;
use crate::store::{INVALIDATED_MAX, StoreError};
use crate::wallclock;

/// Timeout for an anchor to handle a leave request.
pub(crate) const LEAVE_DEADLINE: Duration = Duration::from_secs(25);

/// Timeout and poll interval while this node waits to learn that it was removed.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for a node to suspend its writes, and again for its earlier writes to replicate to this node.
const SUSPEND_DEADLINE: Duration = Duration::from_secs(4);
/// Timeout for an anchor to report the highest write counter that it has seen.
const SEEN_DEADLINE: Duration = Duration::from_secs(2);

/// Maximum number of invalidated versions queued for the disk, equal to the number that the store keeps.
const INVALIDATED_QUEUE_MAX: usize = INVALIDATED_MAX;

/// A write that was invalidated because its writer was removed before the write reached the anchors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidatedWrite {
    /// The writer's name, if it is still known.
    pub writer: Option<Label>,
    /// The written version, with its author, timestamp and digest.
    pub record: Signed<Intent>,
}

impl Membership {
    /// Permanently removes a member, given by ID or name. The node is disconnected and its facts are dropped. Writes
    /// beyond the latest one seen in a quorum of the anchors are invalidated. Must be called on an anchor.
    pub async fn remove_node(&self, who: &str) -> Result<NodeId, ConfigChangeError> {
        remove(&self.0.state, &self.0.mesh, who, WritePolicy::KeepUpToCutoff).await
    }

    /// Removes a compromised node and invalidates all its writes. The versions that they replaced are restored if they
    /// are still in the history.
    pub async fn disown_node(&self, who: &str) -> Result<NodeId, ConfigChangeError> {
        remove(&self.0.state, &self.0.mesh, who, WritePolicy::InvalidateAll).await
    }

    /// Removes this node from the cluster.
    pub async fn leave(&self) -> Result<(), ConfigChangeError> {
        leave(&self.0.state, &self.0.mesh).await
    }

    /// The invalidated writes of removed nodes that this node received, sorted by scope and key; at most 1,000.
    pub async fn invalidated_writes(&self) -> Result<Vec<InvalidatedWrite>, String> {
        list_invalidated(&self.0.state).await
    }
}

/// What happens to the objects written by a removed node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WritePolicy {
    /// Writes up to the cutoff stay valid.
    KeepUpToCutoff,
    /// All writes are invalidated.
    InvalidateAll,
}

/// Removes a member, given by ID or name.
async fn remove(state: &Arc<State>, mesh: &Mesh, who: &str, written: WritePolicy) -> Result<NodeId, ConfigChangeError> {
    require_anchor(state)?;
    let node = find(state, who)?;
    remove_node(state, mesh, node, written).await?;
    Ok(node)
}

/// Proposes a member's removal. This node must be an anchor.
async fn remove_node(
    state: &Arc<State>,
    mesh: &Mesh,
    node: NodeId,
    written: WritePolicy,
) -> Result<(), ConfigChangeError> {
    let known = state.roster().record(node).map(|record| record.name.clone());
    let (Some(key), Some(name)) = (maintenance::key_of(state, node), known) else {
        return Err(ConfigChangeError::Unknown(node.to_string()));
    };
    set_writes_suspended(state, mesh, node, true).await;
    let cut = match written {
        // A placeholder: the real cutoff is computed for each ballot.
        WritePolicy::KeepUpToCutoff => 1,
        // Write counters start at 1.
        WritePolicy::InvalidateAll => 0,
    };
    let removal = Removal { node, key, name, cut };
    let removed = reconfigure::decide(state, mesh, ConfigAction::Remove(removal)).await;
    if removed.is_err() {
        set_writes_suspended(state, mesh, node, false).await;
    }
    removed
}

/// Suspends or resumes object writes on a node. After suspending, waits briefly for its accepted writes to arrive, so
/// that they stay valid. A node that does not answer is removed anyway.
async fn set_writes_suspended(state: &State, mesh: &Mesh, node: NodeId, rests: bool) {
    let asked = match node == state.id() {
        true => writing::set_suspended(state, rests.then_some(node))
            .await
            .map_err(|error| error.to_string()),
        false => rpc::ask_with_timeout(mesh, node, &Request::Rest(rests), SUSPEND_DEADLINE).await,
    };
    match asked {
        Ok(last) if rests => {
            let wait = tokio::time::timeout(SUSPEND_DEADLINE, async {
                while highest_seen_counter(state, node) < last {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            });
            if wait.await.is_err() {
                tracing::info!(%node, "some of the node's writes were not received before its removal");
            }
        }
        Ok(_) => {}
        Err(why) => tracing::info!(%node, rests, "cannot suspend or resume writes on the node being removed: {why}"),
    }
}

/// The removal cutoff: the node's highest write counter that any anchor in a quorum has seen.
pub(crate) async fn cutoff(state: &Arc<State>, mesh: &Mesh, node: NodeId) -> Result<u64, ConfigChangeError> {
    let anchors = state.roster().cluster().anchors.clone();
    let asked = anchors.nodes.iter().map(|anchor| async move {
        if *anchor == state.id() {
            return Ok(highest_seen_counter(state, node));
        }
        rpc::ask_with_timeout::<u64>(mesh, *anchor, &Request::Seen { node }, SEEN_DEADLINE).await
    });
    let counters: Vec<u64> = join_all(asked).await.into_iter().flatten().collect();
    if counters.len() < anchors.majority() {
        let agreed = counters.len();
        return Err(ConfigChangeError::NoMajority { agreed, anchors });
    }
    Ok(counters.into_iter().max().unwrap_or_default())
}

/// The highest write counter of `node` that this node has seen.
pub(crate) fn highest_seen_counter(state: &State, node: NodeId) -> u64 {
    let core = state.core();
    let highest = core.replica().highest_counter(node);
    let now = u64::try_from(wallclock::since_epoch().as_millis()).unwrap_or(u64::MAX);
    if highest <= now.saturating_add(COUNTER_LEAD_MAX_MILLIS) {
        return highest;
    }
    // An implausible counter may come from a forged context, so use only the versions that the node signed.
    core.replica().highest_stored_counter(node)
}

/// Handles a leave request. Idempotent, because the node may ask several anchors.
pub(crate) async fn handle_leave(state: &Arc<State>, mesh: &Mesh, node: NodeId) -> Result<(), String> {
    if state.roster().config().removed().contains_key(&node) {
        return Ok(());
    }
    let removed = remove_node(state, mesh, node, WritePolicy::KeepUpToCutoff).await;
    removed.map_err(|error| error.to_string())
}

/// Removes this node. An anchor proposes its own removal; any other node asks an anchor.
pub(crate) async fn leave(state: &Arc<State>, mesh: &Mesh) -> Result<(), ConfigChangeError> {
    if require_anchor(state).is_ok() {
        return remove_node(state, mesh, state.id(), WritePolicy::KeepUpToCutoff).await;
    }
    if state.is_removed() {
        return Ok(());
    }
    let anchors = state.roster().cluster().anchors.clone();
    let mut refused = None;
    for anchor in &anchors.nodes {
        let asked = rpc::ask_with_timeout::<Result<(), String>>(mesh, *anchor, &Request::Leave, LEAVE_DEADLINE).await;
        match asked {
            Ok(Ok(())) => {
                state.mark_left();
                return Ok(());
            }
            Ok(Err(why)) => refused = Some(why),
            Err(why) => tracing::info!(%anchor, "this node could not ask an anchor to be removed: {why}"),
        }
    }
    match refused {
        Some(why) => Err(ConfigChangeError::Refused(why)),
        // The anchor may have closed the connection before its reply arrived.
        None if wait_until_removed(state).await => Ok(()),
        None => Err(ConfigChangeError::NoMajority { agreed: 0, anchors }),
    }
}

/// Waits briefly for evidence that this node was removed: the configuration change, or a rejection by a peer.
async fn wait_until_removed(state: &State) -> bool {
    let refused = || state.counters.value(Counter::RefusedAsRemoved) > 0;
    let wait = tokio::time::timeout(CONFIRM_DEADLINE, async {
        while !state.roster().is_removed() && !refused() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    wait.await.is_ok()
}

/// Applies new removals to the replica and persists them before any later change. Returns the changed scopes.
pub(crate) async fn apply(state: &State, now: Duration) -> BTreeSet<Scope> {
    let config = state.roster().config().clone();
    state.core().follow_readmissions(&config);
    let mut changed = BTreeSet::new();
    for removal in config.removed().values() {
        // A removed node keeps its state. Peers ignore it, and its workloads run until the host is reset.
        if removal.node == state.id() || state.core().replica().is_removed(removal.node) {
            continue;
        }
        changed.extend(apply_one(state, removal, now).await);
        changed.insert(Scope::System);
    }
    changed
}

/// Applies one removal. After a crash or disk failure, the next start repeats it.
async fn apply_one(state: &State, removal: &Removal, now: Duration) -> Vec<Scope> {
    let invalidated = state.core().replica().invalidated_by(removal);
    let past = match invalidated.is_empty() {
        true => Ok(Vec::new()),
        false => state.disk.run(move |store| store.replaced(&invalidated)).await,
    };
    // Apply the removal even if the history could not be read.
    let past_known = past.as_deref().unwrap_or_default();
    let Removed {
        changes,
        void: invalidated,
        scopes,
    } = state.core().remove(removal, past_known, now);
    tracing::info!(node = %removal.node, name = %removal.name, void = invalidated.len(), "a node was removed from the cluster");
    let node = removal.node;
    let kept = match past {
        Ok(_) => {
            state
                .disk
                .run(move |store| store.remove(node, &changes, &invalidated))
                .await
        }
        Err(error) => Err(error),
    };
    if let Err(error) = kept {
        state.raise_alarm("store-failed", error.to_string());
    }
    scopes
}

/// Invalidated versions queued for the disk. Bounded and batched, so that a flood cannot exhaust memory or disk time.
#[derive(Debug, Default)]
pub(crate) struct InvalidatedQueue {
    waiting: Vec<Signed<Intent>>,
    /// Whether a task is draining the queue.
    writer_running: bool,
}

impl InvalidatedQueue {
    /// Queues a version, unless it is a duplicate or the queue is full. Returns whether the caller must start a writer
    /// task.
    fn add(&mut self, version: Signed<Intent>) -> bool {
        let known = self.waiting.iter().any(|waits| waits.digest() == version.digest());
        if !known && self.waiting.len() < INVALIDATED_QUEUE_MAX {
            self.waiting.push(version);
        }
        !std::mem::replace(&mut self.writer_running, true)
    }

    /// Takes all queued versions. After `None`, the writer task must exit.
    fn next(&mut self) -> Option<Vec<Signed<Intent>>> {
        let next = std::mem::take(&mut self.waiting);
        self.writer_running = !next.is_empty();
        self.writer_running.then_some(next)
    }
}

/// Stores a received invalidated version in the background.
pub(crate) fn store_invalidated(state: &Arc<State>, version: Signed<Intent>) {
    if !state.invalidated().add(version) {
        return;
    }
    let state = state.clone();
    tokio::spawn(async move {
        loop {
            let next = state.invalidated().next();
            let Some(next) = next else { return };
            let kept = state.disk.run(move |store| store.record_invalidated(&next)).await;
            if let Err(error) = kept {
                tracing::debug!("cannot save the list of discarded writes: {error}");
            }
        }
    });
}

/// The invalidated writes, sorted by scope and key.
pub(crate) async fn list_invalidated(state: &State) -> Result<Vec<InvalidatedWrite>, String> {
    let read = state
        .disk
        .run(|store| -> Result<_, StoreError> { store.invalidated() })
        .await;
    let versions = read.map_err(|error| error.to_string())?;
    let names: BTreeMap<NodeId, Label> = {
        let roster = state.roster();
        let removed = roster.config().removed().values();
        removed.map(|removal| (removal.node, removal.name.clone())).collect()
    };
    let named = |record: Signed<Intent>| InvalidatedWrite {
        writer: names.get(&record.value().dot.writer).cloned(),
        record,
    };
    let mut invalidated: Vec<InvalidatedWrite> = versions.into_iter().map(named).collect();
    let place = |intent: &Intent| (intent.scope.clone(), intent.key.clone(), intent.dot);
    invalidated.sort_by_cached_key(|invalidated| place(invalidated.record.value()));
    Ok(invalidated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::Replica;
    use crate::sim::fixture::{Host, domain, write};

    #[test]
    fn invalidated_queue_is_deduplicated_and_bounded() {
        let (host, mut replica, mut voids) = (Host::new(1), Replica::default(), InvalidatedQueue::default());
        let mut version = |n: usize| {
            let scope = domain("red");
            let made = host.write_intents(&mut replica, &scope, 1, vec![write(&n.to_string(), Some("x"))]);
            let crate::record::batch::Batch::Intents(batch) = made.batch else {
                unreachable!()
            };
            batch.versions()[0].clone()
        };
        let first = version(0);
        assert!(voids.add(first.clone()), "the first version starts a writer task");
        assert!((0..1_000).all(|_| !voids.add(first.clone())));
        assert_eq!(voids.next().map(|next| next.len()), Some(1));
        assert!((1..INVALIDATED_QUEUE_MAX + 9).all(|n| !voids.add(version(n))));
        assert_eq!(voids.next().map(|next| next.len()), Some(INVALIDATED_QUEUE_MAX));
        assert_eq!(voids.next(), None);
        assert!(voids.add(first), "the previous writer task has exited");
    }
}
