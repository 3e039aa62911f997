//! Claims an exclusive key from the anchors and keeps the proof.
//!
//! What is asked for and not used can be given up (`releasing`).
//!
//! The word of an anchor counts until it is removed from the cluster. So a claim is *firm* only once so many gave theirs that any
//! one of them can go; whoever holds one that is not has it witnessed again.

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

/// The store's table of claims that this node holds; without witnesses where it asked for one.
pub(crate) const TABLE: &str = "claims-held";
/// How long to wait for an anchor that is about to take its seat, and how often to look.
const SEAT_DEADLINE: Duration = Duration::from_secs(10);
const SEAT_PAUSE: Duration = Duration::from_millis(250);
/// How long anchors that do not answer are asked again: a connection that broke, or is not there yet after a start, is made
/// within a second or two.
const PATIENCE: Duration = Duration::from_secs(4);
/// How long the other anchors are waited for once a majority answered. One that hangs holds nobody up.
const GRACE: Duration = Duration::from_millis(250);

/// Claims a key for this node, or finds the claim that it has.
pub(crate) async fn claim(state: &Arc<State>, mesh: &Mesh, scope: Scope, key: &str) -> Result<Claim, ClaimError> {
    if !(1..=KEY_MAX).contains(&key.len()) {
        return Err(ClaimError::Key(key.len()));
    }
    // An old disk may hold claims that were given up.
    state.settled().await;
    let began = wallclock::monotonic();
    if releasing::is_given_up(state, &scope, key).await {
        // An anchor may hear only later that it is free.
        let (key, holder) = (key.into(), state.own());
        return Err(ClaimError::Held { key, holder });
    }
    if let Some(held) = held(state, &scope, key).await {
        return Ok(firmer(state, mesh, held).await);
    }
    // Whatever becomes of it, it is known that some anchor may hold it for this node.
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
        // So many, and not for one list: it changed in between.
        let changed = answers.given.len() >= cluster.anchors.majority();
        if let Some(holder) = answers.held {
            // It must not stay half ours. Freed at once, a word that an anchor hears late would free what is claimed anew.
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

/// The anchors that are there and did not give their word, if the claim is not firm.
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

/// Whether asking may make a claim firmer.
pub(crate) fn lacks_witnesses(state: &State, mesh: &Mesh, claim: &Claim) -> bool {
    !missing(state, mesh, claim).is_empty()
}

/// The same claim with the words of further anchors, if it is not firm and they are there; else as it is. Nothing is given up
/// where one of them knows another holder.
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

/// Asks these anchors, until enough answered.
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
    /// One of them will answer soon.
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

/// A claim that this node holds.
async fn held(state: &State, scope: &Scope, key: &str) -> Option<Claim> {
    let row = row(scope, key)?;
    let bytes = state.disk.run(move |store| store.get(TABLE, &row)).await.ok()??;
    let claim: Claim = postcard::from_bytes(&bytes).ok()?;
    (claim.holder == state.own() && is_witnessed(state, &claim)).then_some(claim)
}

/// Losing it costs a question: the anchors give the same answer again.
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
