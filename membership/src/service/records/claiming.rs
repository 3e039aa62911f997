//! Claims an exclusive key from the anchors and keeps the proof.
//!
//! The `releasing` module frees keys that were claimed but are unused.
//!
//! An anchor's acknowledgement becomes invalid when the anchor is removed from the cluster. A claim is *firm* once it
//! would survive the removal of any one anchor. Until then, its holder asks for more acknowledgements.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::releasing;
use crate::consensus::claim::{Acknowledgement, Claim, ClaimError, KEY_MAX};
use crate::id::{NodeId, Scope};
use crate::mesh::Mesh;
use crate::record::node::Cluster;
use crate::service::rpc::{self, Claimed, HANDOVER_PENDING, Request};
use crate::service::shared::state::State;
use crate::wallclock;

/// Store table of this node's claims. Claims that were requested but not granted have no acknowledgements.
pub(crate) const TABLE: &str = "claims-held";
/// Timeout and poll interval while an anchor completes its ledger handover.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long to retry anchors that do not answer. Connecting after a failure or restart takes a second or two.
const RETRY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long to wait for the remaining anchors after a quorum has answered, so that a hung anchor delays little.
const GRACE: Duration = Duration::from_millis(250);

/// How long the anchors have to object to a stored claim.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The first cluster version in which a key can be taken from its holder.
const TAKE_OVER_SINCE: u16 = 7;

/// A key to claim.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted<'a> {
    pub(crate) scope: &'a Scope,
    pub(crate) key: &'a str,
    /// The nodes from which it may be taken.
    pub(crate) from: &'a BTreeSet<NodeId>,
}

/// Claims a key for this node, or returns its existing claim.
pub(crate) async fn claim(state: &Arc<State>, mesh: &Mesh, wanted: Wanted<'_>) -> Result<Claim, ClaimError> {
    let Wanted { scope, key, .. } = wanted;
    if !(1..=KEY_MAX).contains(&key.len()) {
        return Err(ClaimError::Key(key.len()));
    }
    // Wait for the initial comparison with a peer, because a restored disk may hold claims that were since released.
    state.wait_for_initial_sync().await;
    let began = wallclock::monotonic();
    if releasing::blocks_claim(state, scope, key).await {
        // The release may still be on its way to an anchor.
        let (key, holder) = (key.into(), state.id());
        return Err(ClaimError::Held { key, holder });
    }
    if let Some(held) = load(state, scope, key).await {
        return match new_holder(state, mesh, wanted).await {
            Some(holder) => Err(give_up(state, wanted, holder).await),
            None => Ok(collect_acknowledgements(state, mesh, held).await),
        };
    }
    // Record the attempt first: whatever the outcome, an anchor may grant the key and it must be released later.
    let asked = Claim {
        scope: scope.clone(),
        key: key.into(),
        holder: state.id(),
        witnesses: Vec::new(),
    };
    persist(state, &asked).await;
    loop {
        let cluster = state.roster().cluster().clone();
        let answers = ask_all(state, mesh, &cluster, wanted).await;
        let claim = Claim {
            scope: scope.clone(),
            key: key.into(),
            holder: state.id(),
            witnesses: answers.acknowledgements.clone(),
        };
        if has_valid_proof(state, &claim) {
            persist(state, &claim).await;
            return Ok(claim);
        }
        // A majority of acknowledgements without a valid proof means that the anchor list changed meanwhile.
        let changed = answers.acknowledgements.len() >= cluster.anchors.majority();
        if let Some(holder) = answers.other_holders.last() {
            return Err(give_up(state, wanted, *holder).await);
        }
        let patience = if answers.handover_pending || changed {
            HANDOVER_DEADLINE
        } else {
            RETRY_TIMEOUT
        };
        if wallclock::monotonic() >= began + patience {
            if changed {
                return Err(ClaimError::ListChanged);
            }
            return Err(ClaimError::NoMajority {
                answered: answers.acknowledgements.len(),
                anchors: cluster.anchors,
            });
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Releases a partial or lost claim through the normal procedure. If it were freed immediately, a delayed request could
/// free a later claim.
async fn give_up(state: &State, Wanted { scope, key, .. }: Wanted<'_>, holder: NodeId) -> ClaimError {
    if let Err(error) = releasing::begin_release(state, scope, key).await {
        state.raise_alarm("store-failed", error.to_string());
    }
    let key = key.into();
    ClaimError::Held { key, holder }
}

/// The node that has taken over a key for which this node stores a proof, if a quorum of the anchors says so.
async fn new_holder(state: &Arc<State>, mesh: &Mesh, wanted: Wanted<'_>) -> Option<NodeId> {
    if !can_be_taken_over(state, wanted.scope) {
        return None;
    }
    let cluster = state.roster().cluster().clone();
    let answers = tokio::time::timeout(RECHECK_TIMEOUT, ask_all(state, mesh, &cluster, wanted));
    let holders = answers.await.ok()?.other_holders;
    holders.get(cluster.anchors.majority() - 1).copied()
}

fn can_be_taken_over(state: &State, scope: &Scope) -> bool {
    *scope != Scope::System && state.roster().config().wire() >= TAKE_OVER_SINCE
}

/// The reachable anchors that have not acknowledged the claim. Empty if the claim is firm.
fn missing_anchors(state: &State, mesh: &Mesh, claim: &Claim) -> Vec<NodeId> {
    let roster = state.roster();
    let anchors = &roster.cluster().anchors;
    if claim.is_firm(anchors) {
        return Vec::new();
    }
    let has_given = |anchor: &NodeId| {
        let mut words = claim.witnesses.iter();
        words.any(|word| word.anchor == *anchor && word.list == anchors.version)
    };
    let is_there = |anchor: &NodeId| *anchor == state.id() || mesh.is_connected(*anchor);
    let nodes = anchors.nodes.iter().copied();
    nodes.filter(|anchor| !has_given(anchor) && is_there(anchor)).collect()
}

/// Whether the claim is not firm and reachable anchors could add acknowledgements.
pub(crate) fn lacks_witnesses(state: &State, mesh: &Mesh, claim: &Claim) -> bool {
    !missing_anchors(state, mesh, claim).is_empty()
}

/// Collects more acknowledgements for a claim that is not firm. The claim is kept even if an anchor reports another
/// holder.
pub(crate) async fn collect_acknowledgements(state: &Arc<State>, mesh: &Mesh, held: Claim) -> Claim {
    let cluster = state.roster().cluster().clone();
    let mut asked = cluster.clone();
    asked.anchors.nodes = missing_anchors(state, mesh, &held);
    if asked.anchors.nodes.is_empty() {
        return held;
    }
    let wanted = Wanted {
        scope: &held.scope,
        key: &held.key,
        from: &BTreeSet::new(),
    };
    let further = ask_all(state, mesh, &asked, wanted).await.acknowledgements;
    let better = held.with_acknowledgements(&cluster.anchors, further);
    if better == held || !has_valid_proof(state, &better) {
        return held;
    }
    persist(state, &better).await;
    better
}

/// Asks the anchors in parallel. Returns shortly after a quorum has granted the key, or when all have answered.
async fn ask_all(state: &Arc<State>, mesh: &Mesh, cluster: &Cluster, wanted: Wanted<'_>) -> Answers {
    let anchors = &cluster.anchors;
    let asked = anchors.nodes.iter();
    let mut asked: FuturesUnordered<_> = asked.map(|anchor| ask(state, mesh, cluster, *anchor, wanted)).collect();
    let mut answers = Answers::default();
    while answers.acknowledgements.len() < anchors.majority() {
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
    acknowledgements: Vec<Acknowledgement>,
    /// The holder that each refusing anchor named.
    other_holders: Vec<NodeId>,
    /// An anchor is still completing its ledger handover.
    handover_pending: bool,
}

enum AnchorReply {
    Claimed(Claimed),
    HandoverPending,
    NoReply,
}

impl Answers {
    fn add(&mut self, reply: AnchorReply) {
        match reply {
            AnchorReply::Claimed(Claimed::Given(word)) => self.acknowledgements.push(word),
            AnchorReply::Claimed(Claimed::Held(holder)) => self.other_holders.push(holder),
            AnchorReply::HandoverPending => self.handover_pending = true,
            AnchorReply::NoReply => {}
        }
    }
}

async fn ask(
    state: &Arc<State>,
    mesh: &Mesh,
    cluster: &Cluster,
    anchor: NodeId,
    Wanted { scope, key, from }: Wanted<'_>,
) -> AnchorReply {
    let from = match can_be_taken_over(state, scope) {
        true => from.clone(),
        false => BTreeSet::new(),
    };
    let claimed = match (scope.clone(), key.to_owned()) {
        (scope, key) if anchor == state.id() => rpc::claim(state, anchor, scope, key, from).await,
        (scope, key) if from.is_empty() => rpc::ask(mesh, anchor, &Request::Claim { scope, key }).await,
        (scope, key) => rpc::ask(mesh, anchor, &Request::TakeOver { scope, key, from }).await,
    };
    match claimed {
        Ok(Claimed::Given(word)) if !is_valid_acknowledgement(state, cluster, anchor, &word, scope, key) => {
            AnchorReply::NoReply
        }
        Ok(claimed) => AnchorReply::Claimed(claimed),
        Err(why) if why.contains(HANDOVER_PENDING) => AnchorReply::HandoverPending,
        Err(why) => {
            tracing::debug!(%anchor, key, "the anchor did not answer a claim: {why}");
            AnchorReply::NoReply
        }
    }
}

fn is_valid_acknowledgement(
    state: &State,
    cluster: &Cluster,
    anchor: NodeId,
    word: &Acknowledgement,
    scope: &Scope,
    key: &str,
) -> bool {
    let core = state.core();
    let keyring = core.replica().keyring();
    word.anchor == anchor && word.verify(keyring, cluster.id, scope, key, state.id())
}

fn has_valid_proof(state: &State, claim: &Claim) -> bool {
    let cluster = state.roster().cluster().clone();
    let core = state.core();
    let proof = claim.verify(&cluster.anchors, core.replica().keyring(), cluster.id);
    proof.is_some()
}

/// The stored claim for this key, if its proof is valid.
async fn load(state: &State, scope: &Scope, key: &str) -> Option<Claim> {
    let row = row(scope, key)?;
    let bytes = state.disk.run(move |store| store.get(TABLE, &row)).await.ok()??;
    let claim: Claim = postcard::from_bytes(&bytes).ok()?;
    (claim.holder == state.id() && has_valid_proof(state, &claim)).then_some(claim)
}

/// Stores a claim. A failure only costs another request, since the anchors give the same answer again.
async fn persist(state: &State, claim: &Claim) {
    let (Some(row), Ok(bytes)) = (row(&claim.scope, &claim.key), postcard::to_stdvec(claim)) else {
        return;
    };
    if let Err(error) = state.disk.run(move |store| store.put(TABLE, &row, &bytes)).await {
        state.raise_alarm("store-failed", error.to_string());
    }
}

pub(crate) fn row(scope: &Scope, key: &str) -> Option<Vec<u8>> {
    postcard::to_stdvec(&(scope, key)).ok()
}
