//! The task that stores, publishes and maintains the cluster configuration.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::{handover, reconfigure};
use crate::consensus::decree::{Act, DEFAULT_ANCHORS};
use crate::id::{NodeId, Scope};
use crate::mesh::{Mesh, WeakMesh};
use crate::pki::Leaf;
use crate::record::node::CLUSTER_KIND;
use crate::record::{BATCH_RECORDS_MAX, Digest, Key};
use crate::service::FactWrite;
use crate::service::ca::authority;
use crate::service::records::writing;
use crate::service::shared::roster::decree_fact;
use crate::service::shared::state::State;

const TICK: Duration = Duration::from_secs(1);
/// Ticks between attempts to add an anchor.
const GROW_TICKS: u32 = 3;
/// Ticks between alarms while the ledger handover keeps failing.
const STANDING_TICKS: u32 = 30;

/// State that the maintenance task keeps between rounds.
#[derive(Debug, Default)]
struct Warden {
    kept: Option<Digest>,
    /// Removed nodes whose claims have been released.
    released: BTreeSet<NodeId>,
    until_growing: u32,
    /// Consecutive rounds in which the ledger handover failed.
    standing: u32,
}

/// Runs until the peer stops.
pub(crate) async fn run(state: Weak<State>, mesh: WeakMesh) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut warden = Warden::default();
    loop {
        ticks.tick().await;
        let (Some(state), Some(mesh)) = (state.upgrade(), mesh.upgrade()) else {
            return;
        };
        let stop = state.stop.clone();
        tokio::select! {
            () = stop.cancelled() => return,
            () = warden.round(&state, &mesh) => {}
        }
    }
}

impl Warden {
    async fn round(&mut self, state: &Arc<State>, mesh: &Mesh) {
        self.keep(state).await;
        let anchors = state.roster().cluster().anchors.nodes.clone();
        state.shut_out(mesh.is_shut_out_by(&anchors));
        let anchor = state.roster().standing().seat(state.own()).is_some();
        // Only anchors may keep CA keys. A removed node may never receive its removal, so it also deletes the keys when
        // the anchors reject its connections. If it turns out to still be an anchor, it fetches the key again.
        if !anchor || state.is_out() {
            trouble(state, "authority-not-dropped", authority::drop_all(state));
            return;
        }
        trouble(state, "decrees-not-said", say(state).await);
        if let Err(why) = authority::fetch(state, mesh).await {
            tracing::debug!("the CA key is not available yet: {why}");
        }
        trouble(state, "authority-not-dropped", authority::tidy(state));
        self.release(state).await;
        match handover::take(state, mesh).await {
            Ok(()) => self.standing = 0,
            Err(why) => {
                self.standing += 1;
                if self.standing.is_multiple_of(STANDING_TICKS) {
                    state.note(
                        "anchor-not-seated",
                        format!("this anchor cannot confirm address claims: {why}"),
                    );
                }
            }
        }
        self.grow(state, mesh).await;
    }

    async fn keep(&mut self, state: &State) {
        let digest = state.roster().standing().digest();
        if self.kept == Some(digest) {
            return;
        }
        match reconfigure::keep(state).await {
            Ok(()) => self.kept = Some(digest),
            Err(error) => state.note("store-failed", error.to_string()),
        }
    }

    /// Releases the claims of removed nodes.
    async fn release(&mut self, state: &State) {
        let out = state.roster().banished();
        if out == self.released {
            return;
        }
        let gone = out.clone();
        match state.disk.run(move |store| store.release_all(&gone)).await {
            Ok(_) => self.released = out,
            Err(error) => state.note("store-failed", error.to_string()),
        }
    }

    /// Promotes the first three nodes that joined to anchors. A two-node cluster keeps one anchor, because two anchors
    /// would not tolerate a failure either.
    async fn grow(&mut self, state: &Arc<State>, mesh: &Mesh) {
        if !state.roster().standing().grows() || handover::witnesses_for(state).is_none() || !is_first(state, mesh) {
            return;
        }
        if self.until_growing > 0 {
            self.until_growing -= 1;
            return;
        }
        self.until_growing = GROW_TICKS;
        let (seats, candidates) = {
            let roster = state.roster();
            (roster.standing().seats().len(), roster.candidates())
        };
        let wanted = DEFAULT_ANCHORS - seats;
        let mut ready = Vec::new();
        for node in candidates {
            if ready.len() < wanted && reconfigure::knows_decrees(state, mesh, node).await {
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
        match reconfigure::decide(state, mesh, Act::AddAnchor(key)).await {
            Ok(()) => {
                tracing::info!(node = %NodeId::of_key(&key), "promoted a node to anchor");
                self.until_growing = 0;
            }
            Err(error) => tracing::debug!("cannot add an anchor: {error}"),
        }
    }
}

fn trouble(state: &State, name: &str, done: Result<(), String>) {
    if let Err(why) = done {
        state.note(name, why);
    }
}

/// Whether this node is the first reachable anchor in the list, which handles work that needs only one anchor.
fn is_first(state: &State, mesh: &Mesh) -> bool {
    let seats: Vec<NodeId> = state.roster().standing().seats().iter().map(|seat| seat.node).collect();
    let there = seats.into_iter().find(|node| *node == state.own() || mesh.has(*node));
    there == Some(state.own())
}

/// The public key of a member.
pub(crate) fn key_of(state: &State, node: NodeId) -> Option<[u8; 32]> {
    let roster = state.roster();
    let leaf = Leaf::parse(&roster.record(node)?.certificate).ok()?;
    Some(leaf.key)
}

/// Publishes the retained configuration changes as facts, and withdraws older ones.
async fn say(state: &Arc<State>) -> Result<(), String> {
    let steps = state.roster().decrees().steps().to_vec();
    let mut writes: Vec<FactWrite> = {
        let core = state.core();
        let said = core.replica().facts_from(&Scope::System, state.own());
        let said = said
            .filter(|fact| &*fact.key.kind == CLUSTER_KIND)
            .map(|fact| &fact.key);
        let wanted = |key: &Key| steps.iter().any(|step| *key.name == *step.decree.version.to_string());
        let gone = said.filter(|key| !wanted(key)).cloned();
        gone.map(|key| FactWrite { key, body: None }).collect()
    };
    for sealed in &steps {
        let Some((key, body)) = decree_fact(sealed) else {
            continue;
        };
        let said = {
            let core = state.core();
            core.replica().fact(&Scope::System, state.own(), &key).is_some()
        };
        if !said {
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
