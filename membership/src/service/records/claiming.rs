//! Claims an exclusive key from the anchors and keeps the proof.
//!
//! The `releasing` module frees keys that were claimed but are unused.
//!
//! An anchor's acknowledgement becomes invalid when the anchor is removed from the cluster. A claim is *firm* once it
//! would survive the removal of any one anchor. Until then, its holder asks for more acknowledgements.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::releasing;
use crate::consensus::claim::{Acknowledgement, Claim, ClaimError, KEY_MAX};
use crate::id::{NodeId, Scope};
use crate::mesh::Mesh;
use crate::record::node::Cluster;
use crate::service::rpc::{self, Claimed, NOT_SEATED, Request};
use crate::service::shared::state::State;
use crate::wallclock;

/// Store table of this node's claims. Claims that were requested but not granted have no acknowledgements.
pub(crate) const TABLE: &str = "claims-held";
/// Timeout and poll interval while an anchor completes its ledger handover.
const SEAT_DEADLINE: Duration = Duration::from_secs(10);
const SEAT_PAUSE: Duration = Duration::from_millis(250);
/// How long to retry anchors that do not answer. Connecting after a failure or restart takes a second or two.
const PATIENCE: Duration = Duration::from_secs(4);
/// How long to wait for the remaining anchors after a quorum has answered, so that a hung anchor delays little.
const GRACE: Duration = Duration::from_millis(250);

/// Claims a key for this node, or returns its existing claim.
pub(crate) async fn claim(state: &Arc<State>, mesh: &Mesh, scope: Scope, key: &str) -> Result<Claim, ClaimError> {
    if !(1..=KEY_MAX).contains(&key.len()) {
        return Err(ClaimError::Key(key.len()));
    }
    // Wait for the initial comparison with a peer, because a restored disk may hold claims that were since released.
    state.settled().await;
    let began = wallclock::monotonic();
    if releasing::is_given_up(state, &scope, key).await {
        // The release may still be on its way to an anchor.
        let (key, holder) = (key.into(), state.own());
        return Err(ClaimError::Held { key, holder });
    }
    if let Some(held) = held(state, &scope, key).await {
        return Ok(firmer(state, mesh, held).await);
    }
    // Record the attempt first: whatever the outcome, an anchor may grant the key and it must be released later.
    let asked = Claim {
        scope: scope.clone(),
        key: key.into(),
        holder: state.own(),
        witnesses: Vec::new(),
    };
    keep(state, &asked).await;
    loop {
        let cluster = state.roster().cluster().clone();
        let answers = ask_all(state, mesh, &cluster, &scope, key).await;
        let claim = Claim {
            scope: scope.clone(),
            key: key.into(),
            holder: state.own(),
            witnesses: answers.given.clone(),
        };
        if is_witnessed(state, &claim) {
            keep(state, &claim).await;
            return Ok(claim);
        }
        // A majority of acknowledgements without a valid proof means that the anchor list changed meanwhile.
        let changed = answers.given.len() >= cluster.anchors.majority();
        if let Some(holder) = answers.held {
            // Release the partial claim through the normal procedure. If it were freed immediately, a delayed request
            // could free a later claim.
            if let Err(error) = releasing::give_up(state, &scope, key).await {
                state.note("store-failed", error.to_string());
            }
            let key = key.into();
            return Err(ClaimError::Held { key, holder });
        }
        let patience = if answers.soon || changed {
            SEAT_DEADLINE
        } else {
            PATIENCE
        };
        if wallclock::monotonic() >= began + patience {
            return Err(ClaimError::NoMajority {
                answered: answers.given.len(),
                anchors: cluster.anchors,
            });
        }
        tokio::time::sleep(SEAT_PAUSE).await;
    }
}

/// The reachable anchors that have not acknowledged the claim. Empty if the claim is firm.
fn missing(state: &State, mesh: &Mesh, claim: &Claim) -> Vec<NodeId> {
    let roster = state.roster();
    let anchors = &roster.cluster().anchors;
    if claim.is_firm(anchors) {
        return Vec::new();
    }
    let has_given = |anchor: &NodeId| {
        let mut words = claim.witnesses.iter();
        words.any(|word| word.anchor == *anchor && word.list == anchors.version)
    };
    let is_there = |anchor: &NodeId| *anchor == state.own() || mesh.has(*anchor);
    let nodes = anchors.nodes.iter().copied();
    nodes.filter(|anchor| !has_given(anchor) && is_there(anchor)).collect()
}

/// Whether the claim is not firm and reachable anchors could add acknowledgements.
pub(crate) fn lacks_witnesses(state: &State, mesh: &Mesh, claim: &Claim) -> bool {
    !missing(state, mesh, claim).is_empty()
}

/// Collects more acknowledgements for a claim that is not firm. The claim is kept even if an anchor reports another
/// holder.
pub(crate) async fn firmer(state: &Arc<State>, mesh: &Mesh, held: Claim) -> Claim {
    let cluster = state.roster().cluster().clone();
    let mut asked = cluster.clone();
    asked.anchors.nodes = missing(state, mesh, &held);
    if asked.anchors.nodes.is_empty() {
        return held;
    }
    let further = ask_all(state, mesh, &asked, &held.scope, &held.key).await.given;
    let better = held.with(&cluster.anchors, further);
    if better == held || !is_witnessed(state, &better) {
        return held;
    }
    keep(state, &better).await;
    better
}

/// Asks the anchors in parallel. Returns shortly after a quorum has granted the key, or when all have answered.
async fn ask_all(state: &Arc<State>, mesh: &Mesh, cluster: &Cluster, scope: &Scope, key: &str) -> Answers {
    let anchors = &cluster.anchors;
    let asked = anchors.nodes.iter();
    let mut asked: FuturesUnordered<_> = asked
        .map(|anchor| ask(state, mesh, cluster, *anchor, scope, key))
        .collect();
    let mut answers = Answers::default();
    while answers.given.len() < anchors.majority() {
        let Some(answer) = asked.next().await else {
            return answers;
        };
        answers.add(answer);
    }
    let others = async {
        while let Some(answer) = asked.next().await {
            answers.add(answer);
        }
    };
    let _late = tokio::time::timeout(GRACE, others).await;
    answers
}

#[derive(Debug, Default)]
struct Answers {
    given: Vec<Acknowledgement>,
    held: Option<NodeId>,
    /// An anchor is still completing its ledger handover.
    soon: bool,
}

enum Heard {
    Claimed(Claimed),
    Soon,
    Nothing,
}

impl Answers {
    fn add(&mut self, heard: Heard) {
        match heard {
            Heard::Claimed(Claimed::Given(word)) => self.given.push(word),
            Heard::Claimed(Claimed::Held(holder)) => self.held = Some(holder),
            Heard::Soon => self.soon = true,
            Heard::Nothing => {}
        }
    }
}

async fn ask(state: &Arc<State>, mesh: &Mesh, cluster: &Cluster, anchor: NodeId, scope: &Scope, key: &str) -> Heard {
    let claimed = if anchor == state.own() {
        rpc::claim(state, anchor, scope.clone(), key.to_owned()).await
    } else {
        let request = Request::Claim {
            scope: scope.clone(),
            key: key.to_owned(),
        };
        rpc::ask(mesh, anchor, &request).await
    };
    match claimed {
        Ok(Claimed::Given(word)) if !is_good(state, cluster, anchor, &word, scope, key) => Heard::Nothing,
        Ok(claimed) => Heard::Claimed(claimed),
        Err(why) if why.contains(NOT_SEATED) => Heard::Soon,
        Err(why) => {
            tracing::debug!(%anchor, key, "the anchor did not answer a claim: {why}");
            Heard::Nothing
        }
    }
}

fn is_good(state: &State, cluster: &Cluster, anchor: NodeId, word: &Acknowledgement, scope: &Scope, key: &str) -> bool {
    let core = state.core();
    let keyring = core.replica().keyring();
    word.anchor == anchor && word.verify(keyring, cluster.id, scope, key, state.own())
}

fn is_witnessed(state: &State, claim: &Claim) -> bool {
    let cluster = state.roster().cluster().clone();
    let core = state.core();
    let proof = claim.verify(&cluster.anchors, core.replica().keyring(), cluster.id);
    proof.is_some()
}

/// The stored claim for this key, if its proof is valid.
async fn held(state: &State, scope: &Scope, key: &str) -> Option<Claim> {
    let row = row(scope, key)?;
    let bytes = state.disk.run(move |store| store.get(TABLE, &row)).await.ok()??;
    let claim: Claim = postcard::from_bytes(&bytes).ok()?;
    (claim.holder == state.own() && is_witnessed(state, &claim)).then_some(claim)
}

/// Stores a claim. A failure only costs another request, since the anchors give the same answer again.
async fn keep(state: &State, claim: &Claim) {
    let (Some(row), Ok(bytes)) = (row(&claim.scope, &claim.key), postcard::to_stdvec(claim)) else {
        return;
    };
    if let Err(error) = state.disk.run(move |store| store.put(TABLE, &row, &bytes)).await {
        state.note("store-failed", error.to_string());
    }
}

pub(crate) fn row(scope: &Scope, key: &str) -> Option<Vec<u8>> {
    postcard::to_stdvec(&(scope, key)).ok()
}
