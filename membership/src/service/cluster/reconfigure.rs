//! Proposes and accepts cluster configuration changes.
//!
//! A committed change is sent to the other anchors immediately. The maintenance task publishes it to all nodes as a
//! fact.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use rand::Rng as _;
use tokio::time::Instant;

use super::{config_store, handover, quorum_guard, removal};
use crate::consensus::config_change::{
    Ballot, Chain, ClusterConfig, ConfigAction, DecidedChange, InvalidChange, MergeOutcome, Proposal, ProposerAction,
    Reply, Request as Asked, StoredChain,
};
use crate::id::{NodeId, Scope};
use crate::mesh::Mesh;
use crate::pki::Leaf;
use crate::record::keyring;
use crate::record::node::Anchors;
use crate::replica::Replica;
use crate::service::ca::authority;
use crate::service::rpc::{self, HANDOVER_PENDING, Request};
use crate::service::shared::disk::{Disk, DiskError};
use crate::service::shared::state::{Command, State};
use crate::store::Store;
use crate::store::data_dir::NodeFiles;
use crate::wallclock;

/// Overall timeout for a proposal, including retries after competing proposals.
const DECIDE_DEADLINE: Duration = Duration::from_secs(20);
/// Delay between retries, and the maximum random backoff after a competing higher ballot.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(400);
/// Number of retries for anchors that do not answer. Reconnecting takes a second or two.
pub(super) const RETRIES: u32 = 10;

/// A failed cluster configuration change.
#[derive(Debug, thiserror::Error)]
pub enum ConfigChangeError {
    /// This node is not an anchor. Lists the anchors.
    #[error("only an anchor can do that")]
    NotAnchor(Vec<NodeId>),
    /// The change is not valid for the current configuration.
    #[error("{0}")]
    Illegal(#[from] InvalidChange),
    /// No member has this name or ID.
    #[error("no member is called {0}, and none has that id")]
    Unknown(String),
    /// The node has already been removed.
    #[error("{0} was removed from the cluster already")]
    Gone(String),
    /// More than one member has the name.
    #[error("more than one member is called {0}: give the id")]
    Ambiguous(String),
    /// The node must be connected to become an anchor.
    #[error(
        "node {0} is not connected, or its software does not support membership changes: start it, or upgrade it, and \
     try again"
    )]
    NotReady(NodeId),
    /// A member is offline or does not support the next wire version.
    #[error(
        "not all members support wire version {version}: {who}; upgrade them or raise their `max` under [wire] and restart them, and \
         start or remove those that are offline"
    )]
    Unspoken {
        /// The next version.
        version: u16,
        /// The blocking members, each with its reason.
        who: String,
    },
    /// This node supports no newer wire version.
    #[error(
        "the cluster uses wire version {0}, and this node supports nothing newer: upgrade its software first, or if it has `max` under [wire], remove that and restart it"
    )]
    Newest(u16),
    /// The remaining anchors would have no quorum. Lists the unreachable ones.
    #[error("removing this anchor would lose quorum: first restore or remove the unreachable anchors")]
    Stranded(Vec<NodeId>),
    /// Too few anchors answered.
    #[error(
        "{agreed} of {} anchors agreed, {} are needed; check that they run and can be reached, and their alarms in `fabricctl status --all`", anchors.nodes.len(), anchors.majority()
    )]
    NoMajority {
        /// Number of anchors that agreed.
        agreed: usize,
        /// The anchors that were asked.
        anchors: Anchors,
    },
    /// Too many anchors refused for a quorum to be possible.
    #[error("the anchors refused: {0}")]
    Refused(String),
    /// Concurrent changes prevented this one.
    #[error("the cluster record was changed concurrently; try again")]
    Busy,
    /// The anchors were asked to accept the change, and too few answered. A later proposal may find and commit it.
    #[error(
        "the outcome is unknown: too few anchors confirmed the change, but it may still take effect; once a majority of \
         the anchors runs, repeat the command"
    )]
    Undecided,
    /// Writing to the store failed.
    #[error("the store could not be written: {0}")]
    Store(String),
}

impl From<DiskError> for ConfigChangeError {
    fn from(error: DiskError) -> Self {
        Self::Store(error.to_string())
    }
}

/// Loads the configuration chain from the store, or else from the bootstrap file. For a cluster that predates
/// configuration changes, derives the initial configuration.
pub(crate) async fn load(disk: &Disk, files: &NodeFiles, replica: &Replica) -> Result<Chain, String> {
    let kept = disk
        .run(config_store::read_chain)
        .await
        .map_err(|error| error.to_string())?;
    let kept: Option<StoredChain> = kept.or_else(|| files.bootstrap.decrees.clone());
    if let Some(kept) = kept {
        return Ok(Chain::restore(kept));
    }
    let mut keys = BTreeMap::from([(files.key.id(), files.key.public())]);
    let replicated = replica.facts(&Scope::System).filter_map(keyring::node_record);
    let known = files
        .bootstrap
        .nodes
        .iter()
        .map(|(_, record)| record.clone())
        .chain(replicated);
    let leaves = known.filter_map(|record| Leaf::parse(&record.certificate).ok());
    keys.extend(leaves.map(|leaf| (leaf.node, leaf.key)));
    let config = ClusterConfig::initial(&files.bootstrap.cluster, &keys);
    let unknown = || {
        "the data directory lacks the record of the node that made the cluster; remove this node, reset it and join again".to_owned()
    };
    config.map(Chain::new).ok_or_else(unknown)
}

/// Syncs the configuration chain to disk. It is read on the store thread, so that it cannot overwrite a later one.
pub(crate) async fn persist(state: &Arc<State>) -> Result<(), DiskError> {
    let shared = state.clone();
    let write = move |store: &Store| {
        let chain = shared.roster().chain().to_stored();
        config_store::write_chain(store, &chain)
    };
    state.disk.run(write).await
}

/// Raises an alarm if the received changes revealed a fork of the configuration chain.
pub(crate) fn report_fork(state: &State, taken: MergeOutcome) {
    if let Some(version) = taken.forked {
        let message = format!(
            "the anchors committed conflicting values for version {version} of the cluster record: was the disk of \
             one copied or restored? All nodes follow one of them; look at `fabricctl anchor list`"
        );
        state.raise_alarm("decrees-forked", message);
    }
}

/// Verifies and applies committed configuration changes from any source. Returns whether the configuration changed.
pub(crate) async fn learn(state: &State, changes: &[DecidedChange]) -> bool {
    let taken = state.roster().learn(changes);
    report_fork(state, taken);
    if taken.changed {
        // Ask the engine to refresh the member list. Sending fails only during shutdown.
        let _ended = state.commands.send(Command::RefreshMembers).await;
        state.members_changed();
    }
    taken.changed
}

/// Answers a Paxos proposer. A promise, accept or new change is synced to disk before this returns.
pub(crate) async fn answer(state: &Arc<State>, from: NodeId, request: Asked) -> Result<Reply, String> {
    if let Asked::Learn(changes) = &request {
        if learn(state, changes).await {
            persist(state).await.map_err(|error| error.to_string())?;
        }
        return Ok(Reply::Learned);
    }
    state.check_may_vote()?;
    let holder = state.clone();
    let answered = move |store: &Store| {
        if changes_list(&holder, &request) && handover::granting_list(&holder).is_none() {
            return Ok(Reply::Refused(HANDOVER_PENDING.to_owned()));
        }
        let chain = holder.roster().chain().clone();
        config_store::vote(store, &chain, &holder.key, from, &request)
    };
    state.disk.run(answered).await.map_err(|error| error.to_string())
}

/// Whether the request asks this anchor to accept a change to the anchor list.
fn changes_list(state: &State, request: &Asked) -> bool {
    let Asked::Accept { decree: change, .. } = request else {
        return false;
    };
    match &change.act {
        ConfigAction::AddAnchor(_) | ConfigAction::DropAnchor(_) => true,
        ConfigAction::Remove(removal) => state.roster().config().anchor(removal.node).is_some(),
        ConfigAction::AddRoot(_)
        | ConfigAction::DropRoot(_)
        | ConfigAction::RaiseWire(_)
        | ConfigAction::Readmit(_) => false,
    }
}

/// Commits a configuration change with this anchor as the proposer. Revalidates it if the configuration changes
/// meanwhile.
pub(crate) async fn decide(state: &Arc<State>, mesh: &Mesh, act: ConfigAction) -> Result<(), ConfigChangeError> {
    // Read before the lock, so that an equal change that commits while this one waits counts as success.
    let (began, mut offered_at) = (state.roster().config().version(), None);
    let _one_at_a_time = state.proposal_lock.lock().await;
    let proposing = propose_with_retries(state, mesh, act.clone(), began, &mut offered_at);
    match tokio::time::timeout(DECIDE_DEADLINE, proposing).await {
        Ok(result @ (Ok(()) | Err(ConfigChangeError::Store(_)))) => result,
        // The maintenance task stores the chain too.
        _ if is_committed(state, began, &act) => Ok(()),
        _ if offered_at == Some(state.roster().config().version()) => Err(ConfigChangeError::Undecided),
        failed => failed.unwrap_or(Err(ConfigChangeError::Busy)),
    }
}

/// Whether this or another proposer has committed the change since a version.
fn is_committed(state: &State, since: u64, act: &ConfigAction) -> bool {
    let changes = state.roster().chain().since(since);
    changes.iter().any(|change| change.decree.act.has_same_effect(act))
}

/// Sets `offered_at` to the configuration version in which it asks the anchors to accept the change.
async fn propose_with_retries(
    state: &Arc<State>,
    mesh: &Mesh,
    mut act: ConfigAction,
    began: u64,
    offered_at: &mut Option<u64>,
) -> Result<(), ConfigChangeError> {
    let (own, mut highest) = (state.id(), None);
    let mut patience = RETRIES;
    let reconnect_deadline = Instant::now() + PAUSE_MAX * RETRIES;
    loop {
        if is_committed(state, began, &act) {
            return persist(state).await.map_err(ConfigChangeError::from);
        }
        let config = state.roster().config().clone();
        if config.anchor(own).is_none() {
            return Err(ConfigChangeError::NotAnchor(config.cluster().anchors.nodes));
        }
        // If the anchors changed, a former anchor may know the private key of the proposed root.
        if let ConfigAction::AddRoot(root) = &act
            && !authority::is_bound_to(state, root, &config)
        {
            return Err(ConfigChangeError::Busy);
        }
        // Recompute the last valid write counter of the node being removed, since it may have written more. A cutoff of
        // zero invalidates all its writes and is never raised.
        if let ConfigAction::Remove(removal) = &mut act
            && removal.cut > 0
        {
            match removal::cutoff(state, mesh, removal.node).await {
                Ok(cut) => removal.cut = cut.max(removal.cut),
                Err(_) if patience > 0 => {
                    patience -= 1;
                    tokio::time::sleep(PAUSE_MAX).await;
                    continue;
                }
                Err(error) => return Err(error),
            }
        }
        let wanted = config.next_change(act.clone());
        let after = config.apply(&wanted)?;
        if let Err(error) = quorum_guard::check(own, mesh, &config, &after).await {
            if Instant::now() >= reconnect_deadline && *offered_at != Some(config.version()) {
                return Err(error);
            }
            tokio::time::sleep(PAUSE_MAX).await;
            continue;
        }
        match propose(state, mesh, &config, wanted, ballot(highest, own), offered_at).await {
            Outcome::Decided(decided) => {
                let done = decided.decree.act.has_same_effect(&act);
                commit(state, mesh, &config, decided).await?;
                if done {
                    return Ok(());
                }
            }
            Outcome::Learned(steps) => {
                // These changes may include the proposed one. If none of them verifies, wait before retrying.
                learn(state, &steps).await;
                if state.roster().config().version() == config.version() {
                    tokio::time::sleep(PAUSE_MAX).await;
                }
            }
            Outcome::Preempted(higher) => {
                highest = highest.max(Some(higher));
                let pause = PAUSE_MAX.mul_f64(rand::rng().random::<f64>());
                tokio::time::sleep(pause).await;
            }
            Outcome::Refused(why) if why == HANDOVER_PENDING => tokio::time::sleep(PAUSE_MAX).await,
            Outcome::Refused(why) => return Err(ConfigChangeError::Refused(why)),
            // An anchor may have accepted the change, so only a quorum can tell the outcome.
            Outcome::NoQuorum(_) if *offered_at == Some(config.version()) => tokio::time::sleep(PAUSE_MAX).await,
            Outcome::NoQuorum(_) if patience > 0 => {
                patience -= 1;
                tokio::time::sleep(PAUSE_MAX).await;
            }
            Outcome::NoQuorum(agreed) => {
                let anchors = config.cluster().anchors;
                return Err(ConfigChangeError::NoMajority { agreed, anchors });
            }
        }
    }
}

/// A ballot above all those seen. It is at least the clock time, so that a restarted node does not reuse a ballot.
fn ballot(highest: Option<Ballot>, own: NodeId) -> Ballot {
    let above = Ballot::above(highest, own);
    let clock = u64::try_from(wallclock::since_epoch().as_millis()).unwrap_or(0);
    Ballot {
        round: above.round.max(clock),
        by: own,
    }
}

enum Outcome {
    Decided(DecidedChange),
    Learned(Vec<DecidedChange>),
    Preempted(Ballot),
    Refused(String),
    /// Only this many anchors agreed; the others did not answer.
    NoQuorum(usize),
}

type PendingReply<'a> = BoxFuture<'a, (NodeId, Result<Reply, String>)>;

async fn propose(
    state: &Arc<State>,
    mesh: &Mesh,
    config: &ClusterConfig,
    wanted: crate::consensus::config_change::ConfigChange,
    ballot: Ballot,
    offered_at: &mut Option<u64>,
) -> Outcome {
    let act = wanted.act.clone();
    let mut send = |request: &Asked| {
        if matches!(request, Asked::Accept { decree, .. } if decree.act.has_same_effect(&act)) {
            *offered_at = Some(config.version());
        }
        ask_all(state, mesh, config, request)
    };
    let (mut proposal, request) = Proposal::new(config.clone(), wanted, ballot);
    let mut asking: FuturesUnordered<PendingReply<'_>> = send(&request).collect();
    loop {
        let Some((node, answer)) = asking.next().await else {
            let Some(request) = proposal.stop_waiting() else { break };
            asking.extend(send(&request));
            continue;
        };
        let answer = match answer {
            Ok(answer) => answer,
            Err(why) => {
                tracing::debug!(anchor = %node, "a configuration change was not answered: {why}");
                continue;
            }
        };
        match proposal.handle_reply(node, answer) {
            ProposerAction::Wait => {}
            ProposerAction::Ask(request) => asking.extend(send(&request)),
            ProposerAction::Teach(node, above) => {
                let (steps, again) = (state.roster().chain().since(above), proposal.request());
                asking.push(Box::pin(async move {
                    let taught = ask(state, mesh, node, &Asked::Learn(steps)).await;
                    match taught {
                        Ok(_) => (node, ask(state, mesh, node, &again).await),
                        Err(why) => (node, Err(why)),
                    }
                }));
            }
            ProposerAction::Learned(steps) => return Outcome::Learned(steps),
            ProposerAction::Outbid(ballot) => return Outcome::Preempted(ballot),
            ProposerAction::Decided(decided) => return Outcome::Decided(decided),
            ProposerAction::Refused(why) => return Outcome::Refused(why),
        }
    }
    Outcome::NoQuorum(proposal.agreed())
}

fn ask_all<'a>(
    state: &'a Arc<State>,
    mesh: &'a Mesh,
    config: &ClusterConfig,
    request: &Asked,
) -> impl Iterator<Item = PendingReply<'a>> + use<'a> {
    let nodes: Vec<NodeId> = config.anchors().iter().map(|anchor| anchor.node).collect();
    let request = request.clone();
    nodes.into_iter().map(move |node| -> PendingReply<'a> {
        let request = request.clone();
        Box::pin(async move { (node, ask(state, mesh, node, &request).await) })
    })
}

async fn ask(state: &Arc<State>, mesh: &Mesh, node: NodeId, request: &Asked) -> Result<Reply, String> {
    if node == state.id() {
        return answer(state, node, request.clone()).await;
    }
    rpc::ask(mesh, node, &Request::Decree(request.clone())).await
}

/// Applies a decided change, and sends it to the anchors, including a newly added one. Any that miss it receive it as a
/// fact.
async fn commit(
    state: &Arc<State>,
    mesh: &Mesh,
    before: &ClusterConfig,
    decided: DecidedChange,
) -> Result<(), DiskError> {
    let mut nodes: Vec<NodeId> = before.anchors().iter().map(|anchor| anchor.node).collect();
    if let ConfigAction::AddAnchor(key) = &decided.decree.act {
        nodes.push(NodeId::of_key(key));
    }
    nodes.retain(|node| *node != state.id());
    let mut steps = state.roster().chain().since(before.version().saturating_sub(8));
    steps.push(decided.clone());
    let notify_anchors = {
        let (state, mesh, request) = (state.clone(), mesh.clone(), Asked::Learn(steps));
        async move { drop(join_all(nodes.iter().map(|node| ask(&state, &mesh, *node, &request))).await) }
    };
    let after = before.apply(&decided.decree);
    let steps_down = after.is_ok_and(|after| after.anchor(state.id()).is_none());
    let notifying = tokio::spawn(notify_anchors);
    // A former anchor publishes no changes, and a removed one loses its connections, so it must tell the others first.
    if steps_down {
        let _told = notifying.await;
    }
    learn(state, &[decided]).await;
    persist(state).await
}

/// Sends the configuration changes to a node. Returns whether it is connected and accepted the request.
pub(crate) async fn send_changes(state: &Arc<State>, mesh: &Mesh, node: NodeId) -> bool {
    let steps = state.roster().chain().since(0);
    mesh.is_connected(node) && ask(state, mesh, node, &Asked::Learn(steps)).await.is_ok()
}

/// Like [`send_changes`], with retries.
pub(crate) async fn send_changes_with_retries(state: &Arc<State>, mesh: &Mesh, node: NodeId) -> bool {
    for _ in 0..RETRIES {
        if send_changes(state, mesh, node).await {
            return true;
        }
        tokio::time::sleep(PAUSE_MAX).await;
    }
    send_changes(state, mesh, node).await
}
