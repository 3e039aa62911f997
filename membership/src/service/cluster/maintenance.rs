//! The task that stores, publishes and maintains the cluster configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::{handover, reconfigure};
use crate::consensus::config_change::{ConfigAction, DEFAULT_ANCHORS};
use crate::id::{NodeId, Scope};
use crate::mesh::{Mesh, WeakMesh};
use crate::pki::Leaf;
use crate::record::node::CLUSTER_KIND;
use crate::record::{BATCH_RECORDS_MAX, Digest, Key};
use crate::service::FactWrite;
use crate::service::ca::authority;
use crate::service::records::writing;
use crate::service::recovery::damaged_store;
use crate::service::shared::roster::change_fact;
use crate::service::shared::state::State;
use crate::timer::interval;

const TICK: Duration = Duration::from_secs(1);
/// Ticks between attempts to add an anchor.
const GROW_TICKS: u32 = 3;
/// Ticks between alarms while the ledger handover keeps failing.
const HANDOVER_ALARM_TICKS: u32 = 30;

/// State that the maintenance task keeps between rounds.
#[derive(Debug, Default)]
struct Maintenance {
    persisted: Option<Digest>,
    /// The configuration and the members' addresses that the bootstrap file has.
    saved: (Digest, BTreeMap<NodeId, Vec<SocketAddr>>),
    /// The version of the member list at the last comparison with `saved`.
    compared: Option<u64>,
    first_round: Option<Instant>,
    /// Removed nodes whose claims have been released.
    released: BTreeSet<NodeId>,
    grow_cooldown: u32,
    /// Consecutive rounds in which the ledger handover failed.
    handover_failures: u32,
}

/// Runs until the peer stops.
pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    let mut ticks = interval(TICK);
    let mut maintenance = Maintenance::default();
    loop {
        ticks.tick().await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let stop = state.stop.clone();
        tokio::select! {
            () = stop.cancelled() => return,
            () = maintenance.round(&state, &mesh) => {}
        }
    }
}

impl Maintenance {
    async fn round(&mut self, state: &Arc<State>, mesh: &Mesh) {
        self.persist_config(state).await;
        alarm_on_error(state, "store-failed", self.save_bootstrap(state).await);
        mesh.set_seeds(state.data_dir.seeds());
        let has_settled = self.first_round.get_or_insert_with(Instant::now).elapsed() >= damaged_store::SETTLE_TIME;
        if state.has_lost_votes()
            && has_settled
            && let Err(why) = damaged_store::restore_votes(state, mesh).await
        {
            tracing::debug!("cannot restore this node's votes: {why}");
        }
        let anchors = state.roster().cluster().anchors.nodes.clone();
        state.set_rejected_as_removed(mesh.is_refused_as_removed_by(&anchors));
        let anchor = state.roster().config().anchor(state.id()).is_some();
        // Only anchors may keep CA keys. A removed node may never receive its removal, so it also deletes the keys when
        // the anchors reject its connections. If it turns out to still be an anchor, it fetches the key again.
        if !anchor || state.is_removed() {
            alarm_on_error(state, "authority-not-dropped", authority::delete_all_keys(state));
            return send_unpublished_changes(state, mesh, &anchors).await;
        }
        alarm_on_error(state, "decrees-not-said", publish_changes(state).await);
        if let Err(why) = authority::fetch(state, mesh).await {
            tracing::debug!("the CA key is not available yet: {why}");
        }
        alarm_on_error(state, "authority-not-dropped", authority::delete_obsolete_keys(state));
        self.release_claims_of_removed_nodes(state).await;
        match handover::run_pending(state, mesh).await {
            Ok(()) => self.handover_failures = 0,
            Err(why) => {
                self.handover_failures += 1;
                if self.handover_failures.is_multiple_of(HANDOVER_ALARM_TICKS) {
                    state.raise_alarm(
                        "anchor-not-seated",
                        format!("this anchor cannot confirm address claims: {why}"),
                    );
                }
            }
        }
        self.grow_anchor_list(state, mesh).await;
    }

    /// Keeps the bootstrap file current, so that the node finds its peers even if the store is damaged.
    async fn save_bootstrap(&mut self, state: &State) -> Result<(), String> {
        let version = Some(*state.members_changed.borrow());
        if self.compared == version {
            return Ok(());
        }
        let digest = state.roster().config().digest();
        let current = (digest, state.roster().addresses());
        if self.saved != current {
            let (data_dir, bootstrap) = (state.data_dir.clone(), state.roster().bootstrap());
            // The store thread has ended when a shutdown returns, so this cannot follow a reset.
            let written = state.disk.run(move |_| Ok(data_dir.store_bootstrap(&bootstrap))).await;
            written
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())?;
        }
        (self.saved, self.compared) = (current, version);
        Ok(())
    }

    async fn persist_config(&mut self, state: &Arc<State>) {
        let digest = state.roster().config().digest();
        if self.persisted == Some(digest) {
            return;
        }
        match reconfigure::persist(state).await {
            Ok(()) => self.persisted = Some(digest),
            Err(error) => state.raise_alarm("store-failed", error.to_string()),
        }
    }

    /// Releases the claims of removed nodes.
    async fn release_claims_of_removed_nodes(&mut self, state: &State) {
        let out = state.roster().removed_nodes();
        if out == self.released {
            return;
        }
        let gone = out.clone();
        match state.disk.run(move |store| store.release_all(&gone)).await {
            Ok(_) => self.released = out,
            Err(error) => state.raise_alarm("store-failed", error.to_string()),
        }
    }

    /// Promotes live members until there are three anchors, also after one was removed. A two-node cluster keeps one
    /// anchor, because two would not tolerate a failure either.
    async fn grow_anchor_list(&mut self, state: &Arc<State>, mesh: &Mesh) {
        let lacks_anchors = state.roster().lacks_anchors();
        if !lacks_anchors || handover::granting_list(state).is_none() || !is_first_reachable_anchor(state, mesh) {
            return;
        }
        if self.grow_cooldown > 0 {
            self.grow_cooldown -= 1;
            return;
        }
        self.grow_cooldown = GROW_TICKS;
        let (anchors, candidates) = {
            let roster = state.roster();
            (roster.config().anchors().len(), roster.anchor_candidates())
        };
        let wanted = DEFAULT_ANCHORS.saturating_sub(anchors);
        let mut ready = Vec::new();
        for node in candidates {
            if ready.len() < wanted && reconfigure::send_changes(state, mesh, node).await {
                ready.push(node);
            }
        }
        // Add one anchor per round, and only if enough nodes are ready to reach the target.
        let Some(key) = ready
            .first()
            .filter(|_| ready.len() == wanted)
            .and_then(|node| key_of(state, *node))
        else {
            return;
        };
        match reconfigure::decide(state, mesh, ConfigAction::AddAnchor(key)).await {
            Ok(()) => {
                tracing::info!(node = %NodeId::of_key(&key), "promoted a node to anchor");
                self.grow_cooldown = 0;
            }
            Err(error) => tracing::debug!("cannot add an anchor: {error}"),
        }
    }
}

fn alarm_on_error(state: &State, name: &str, done: Result<(), String>) {
    if let Err(why) = done {
        state.raise_alarm(name, why);
    }
}

/// Whether this node is the first reachable anchor in the list, which handles work that needs only one anchor.
fn is_first_reachable_anchor(state: &State, mesh: &Mesh) -> bool {
    let anchors: Vec<NodeId> = state
        .roster()
        .config()
        .anchors()
        .iter()
        .map(|anchor| anchor.node)
        .collect();
    let there = anchors
        .into_iter()
        .find(|node| *node == state.id() || mesh.is_connected(*node));
    there == Some(state.id())
}

/// The public key of a member.
pub(crate) fn key_of(state: &State, node: NodeId) -> Option<[u8; 32]> {
    let roster = state.roster();
    let leaf = Leaf::parse(&roster.record(node)?.certificate).ok()?;
    Some(leaf.key)
}

/// Publishes the retained configuration changes as facts, and withdraws older ones.
async fn publish_changes(state: &Arc<State>) -> Result<(), String> {
    let steps = state.roster().chain().changes().to_vec();
    let mut writes: Vec<FactWrite> = {
        let core = state.core();
        let published = core.replica().facts_from(&Scope::System, state.id());
        let published = published
            .filter(|fact| &*fact.key.kind == CLUSTER_KIND)
            .map(|fact| &fact.key);
        let wanted = |key: &Key| steps.iter().any(|step| *key.name == *step.decree.version.to_string());
        let gone = published.filter(|key| !wanted(key)).cloned();
        gone.map(|key| FactWrite { key, body: None }).collect()
    };
    for decided in &steps {
        let Some((key, body)) = change_fact(decided) else {
            continue;
        };
        let published = {
            let core = state.core();
            core.replica().fact(&Scope::System, state.id(), &key).is_some()
        };
        if !published {
            writes.push(FactWrite { key, body: Some(body) });
        }
    }
    writes.truncate(BATCH_RECORDS_MAX);
    if writes.is_empty() {
        return Ok(());
    }
    let written = writing::facts(state, Scope::System, writes).await;
    written.map(|_| ()).map_err(|error| error.to_string())
}

/// Sends the anchors a change that none of them publishes. Only this node may know that it has stepped down.
async fn send_unpublished_changes(state: &Arc<State>, mesh: &Mesh, anchors: &[NodeId]) {
    let Some((key, _)) = state.roster().chain().changes().last().and_then(change_fact) else {
        return;
    };
    let is_published = {
        let core = state.core();
        core.replica().facts_with_key(&Scope::System, &key).next().is_some()
    };
    if !is_published && state.is_initial_sync_done() {
        join_all(anchors.iter().map(|node| reconfigure::send_changes(state, mesh, *node))).await;
    }
}
