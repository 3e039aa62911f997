//! Creates and redeems join tokens, and issues certificates.
//!
//! Token state is synced to disk before any reply is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};

use super::authority;
use crate::consensus::config_change::ConfigAction;
use crate::id::{Label, NodeId};
use crate::join::token::{CreateError, Redeemed, Secret, Token, TokenId, TokenSummary, Tokens};
use crate::join::{AnchorReferral, Applicant, Denied, Enrollment, RecoveryNotice, RenewalResponse};
use crate::mesh::Mesh;
use crate::pki::Authority;
use crate::record::node::Cluster;
use crate::service::Membership;
use crate::service::TokenError;
use crate::service::cluster::{capacity, maintenance, reconfigure};
use crate::service::rpc::{self, Request};
use crate::service::shared::disk::DiskError;
use crate::service::shared::state::State;
use crate::store::data_dir::Bootstrap;
use crate::store::{Store, StoreError};
use crate::wallclock;

/// Store table and key of the token list.
const TABLE: &str = "tokens";
const TOKENS_KEY: &[u8] = b"book";
/// Timeout and poll interval while a new anchor waits for the CA key.
const KEY_DEADLINE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to retry anchors that do not answer a join request. Reconnecting takes a second or two, and a new anchor
/// may not yet know that it is one.
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);

/// Error for a token whose issuer has ceased to be an anchor.
const NO_ANCHOR: &str = "the host where the token was made is no longer an anchor; make another token on one that is (`fabricctl anchor \
 list`)";

/// Creates a join token and returns its text form.
pub(crate) async fn create(state: &State, uses: u32, ttl: Duration) -> Result<String, TokenError> {
    if let Some(notice) = state.superseded() {
        return Err(TokenError::Superseded(notice.to_string()));
    }
    let (cluster, authority) = wait_for_authority(state).await?;
    let (id, secret) = (TokenId(rand::random()), Secret(rand::random()));
    let own = state.id();
    let seeds = state.roster().addresses().remove(&own).unwrap_or_default();
    // The joiner verifies this node against the root of its certificate, which may not be the issuing root.
    let shown = state.trust.roots().signer(&state.identity().certificate).cloned();
    let root = shown.unwrap_or_else(|| authority.certificate().clone());
    let token = Token {
        cluster: cluster.id,
        anchor: own,
        seeds,
        root,
        id,
        secret: secret.clone(),
    };
    let now = wallclock::since_epoch();
    let noted = update_tokens(state, move |tokens| tokens.create(id, &secret, uses, ttl, now)).await;
    match noted {
        Ok(Ok(())) => Ok(token.to_string()),
        Ok(Err(error)) => Err(TokenError::Invalid(error.to_string())),
        Err(error) => Err(TokenError::Store(error.to_string())),
    }
}

impl Membership {
    /// The usable join tokens that this node has created.
    pub async fn tokens(&self) -> Result<Vec<TokenSummary>, TokenError> {
        let tokens = self.0.state.disk.run(read).await;
        Ok(tokens
            .map_err(|error| TokenError::Store(error.to_string()))?
            .usable(wallclock::since_epoch()))
    }

    /// Revokes one of [`Self::tokens`].
    pub async fn revoke_token(&self, id: String) -> Result<(), TokenError> {
        let revoked = update_tokens(&self.0.state, move |tokens| {
            tokens.revoke(&id);
            Ok(())
        });
        revoked
            .await
            .map(drop)
            .map_err(|error| TokenError::Store(error.to_string()))
    }
}

/// The issuing CA, if this node is an anchor and holds its key.
pub(crate) fn authority(state: &State, cluster: &Cluster) -> Option<Arc<Authority>> {
    authority::issuing(state).filter(|_| cluster.anchors.nodes.contains(&state.id()))
}

/// Like [`authority()`], but waits for a newly added anchor to receive the key.
async fn wait_for_authority(state: &State) -> Result<(Cluster, Arc<Authority>), TokenError> {
    let until = wallclock::monotonic() + KEY_DEADLINE;
    loop {
        let cluster = state.roster().cluster().clone();
        if let Some(authority) = authority(state, &cluster) {
            return Ok((cluster, authority));
        }
        match no_authority(state, cluster) {
            TokenError::NoKey if wallclock::monotonic() < until => tokio::time::sleep(POLL_INTERVAL).await,
            error => return Err(error),
        }
    }
}

fn no_authority(state: &State, cluster: Cluster) -> TokenError {
    if cluster.anchors.nodes.contains(&state.id()) {
        TokenError::NoKey
    } else {
        TokenError::NotAnchor(cluster.anchors.nodes)
    }
}

/// Modifies the token list and syncs it to disk.
async fn update_tokens(
    state: &State,
    change: impl FnOnce(&mut Tokens) -> Result<(), CreateError> + Send + 'static,
) -> Result<Result<(), CreateError>, DiskError> {
    let changed = move |store: &Store| {
        let mut tokens = read(store)?;
        let outcome = change(&mut tokens);
        if outcome.is_ok() {
            write(store, &tokens)?;
        }
        Ok(outcome)
    };
    state.disk.run(changed).await
}

fn read(store: &Store) -> Result<Tokens, StoreError> {
    match store.get(TABLE, TOKENS_KEY)? {
        None => Ok(Tokens::default()),
        Some(bytes) => Tokens::decode(&bytes).map_err(|error| StoreError::Damaged(format!("tokens: {error}"))),
    }
}

fn write(store: &Store, tokens: &Tokens) -> Result<(), StoreError> {
    let bytes = postcard::to_stdvec(tokens).map_err(|error| StoreError::Damaged(format!("tokens: {error}")))?;
    store.put(TABLE, TOKENS_KEY, &bytes)
}

/// Handles the join and renewal requests that reach this node's join listener.
#[derive(Debug)]
pub(crate) struct EnrollmentService {
    pub(crate) state: Arc<State>,
    pub(crate) mesh: Mesh,
}

impl Enrollment for EnrollmentService {
    fn admit(&self, applicant: Applicant) -> BoxFuture<'_, Result<Bytes, Denied>> {
        Box::pin(admit(self.state.clone(), &self.mesh, applicant))
    }

    fn renew(&self, key: &[u8; 32], since: u64) -> Result<RenewalResponse, Denied> {
        if let Some(notice) = recovery_notice(&self.state, NodeId::of_key(key), since) {
            return Err(Denied::Superseded(notice));
        }
        if let Some(anchors) = redirect_to_anchors(&self.state, key, since) {
            return Err(Denied::NoAnchor(Box::new(anchors)));
        }
        Ok(RenewalResponse {
            certificate: renew(&self.state, key)?,
            decrees: self.state.roster().chain().since(since),
        })
    }

    fn bootstrap(&self) -> Bootstrap {
        self.state.roster().bootstrap()
    }
}

/// Admits a joining node. The token is checked and redeemed on the store thread, so two joiners cannot both take its
/// last use. Between the two steps, a quorum of the anchors must acknowledge the join.
async fn admit(state: Arc<State>, mesh: &Mesh, applicant: Applicant) -> Result<Bytes, Denied> {
    let cluster = state.roster().cluster().clone();
    if !cluster.anchors.nodes.contains(&state.id()) {
        return Err(Denied::Failed(NO_ANCHOR.to_owned()));
    }
    if authority(&state, &cluster).is_none() {
        return Err(Denied::Failed(
            "it does not hold the cluster's CA key yet, try again".to_owned(),
        ));
    }
    if state.superseded().is_some() {
        return Err(Denied::Failed(NO_ANCHOR.to_owned()));
    }
    let agreed_on = state.roster().config().wire();
    if let Err(apart) = state.wire.common(applicant.wire, agreed_on) {
        let why = format!(
            "the cluster uses wire version {agreed_on}, this anchor {}, and the one that joins {}: upgrade it, \
             or raise its `max` under [wire]",
            apart.ours, apart.theirs
        );
        return Err(Denied::Failed(why));
    }
    let node = NodeId::of_key(&applicant.key);
    let (disk, looking, asked) = (state.disk.clone(), state.clone(), applicant.clone());
    let existing = disk.run(move |store| precheck(&looking, store, &asked)).await;
    if let Some(certificate) = existing.unwrap_or_else(|error| Err(Denied::Failed(error.to_string())))? {
        return Ok(certificate);
    }
    wait_for_quorum(&state, mesh, &cluster, node, &applicant.name).await?;
    if state.roster().config().removed().contains_key(&node) {
        let readmitted = reconfigure::decide(&state, mesh, ConfigAction::Readmit(node)).await;
        readmitted.map_err(|error| Denied::Failed(error.to_string()))?;
    }
    let decided = disk.run(move |store| redeem_and_issue(&state, store, &applicant)).await;
    decided.unwrap_or_else(|error| Err(Denied::Failed(error.to_string())))
}

/// Checks the token and name before other anchors are asked. Returns the certificate if this key already received one.
fn precheck(state: &State, store: &Store, applicant: &Applicant) -> Result<Result<Option<Bytes>, Denied>, StoreError> {
    let now = wallclock::since_epoch();
    let tokens = read(store)?;
    Ok(match redeem(state, &tokens, applicant, now) {
        Err(denied) => Err(denied),
        Ok(Redeemed::Again(certificate)) => Ok(Some(certificate)),
        Ok(Redeemed::Fresh) => {
            check_name_and_capacity(state, &tokens, NodeId::of_key(&applicant.key), &applicant.name, now).map(|()| None)
        }
    })
}

/// Validates the token for this key. A removed node is denied, even if it received a certificate earlier.
fn redeem(state: &State, tokens: &Tokens, applicant: &Applicant, now: Duration) -> Result<Redeemed, Denied> {
    let redeemed = tokens.redeem(applicant.token, &applicant.secret, &applicant.key, now)?;
    let node = NodeId::of_key(&applicant.key);
    match state.roster().config().is_removed_for_good(node) {
        true => Err(Denied::Removed(node)),
        false => Ok(redeemed),
    }
}

/// Waits for a quorum of the anchors to acknowledge the join, retrying those that do not answer. Any denial is final.
async fn wait_for_quorum(
    state: &State,
    mesh: &Mesh,
    cluster: &Cluster,
    node: NodeId,
    name: &Label,
) -> Result<(), Denied> {
    let anchors = &cluster.anchors;
    let mut silent: BTreeSet<NodeId> = anchors.nodes.iter().copied().collect();
    silent.remove(&state.id());
    let until = wallclock::monotonic() + RETRY_TIMEOUT;
    loop {
        let asked = silent.iter().map(|anchor| async {
            let name = name.clone();
            let answer = rpc::ask::<Result<(), Denied>>(mesh, *anchor, &Request::Admit { node, name }).await;
            (*anchor, answer)
        });
        for (anchor, answer) in join_all(asked).await {
            match answer {
                Ok(agreed) => {
                    agreed?;
                    silent.remove(&anchor);
                }
                Err(why) => tracing::debug!(%anchor, "an anchor did not answer about a join: {why}"),
            }
        }
        let words = anchors.nodes.len() - silent.len();
        if words >= anchors.majority() {
            return Ok(());
        }
        if wallclock::monotonic() >= until {
            tracing::warn!(%node, ?silent, "these anchors did not answer about a join");
            return Err(Denied::NoMajority(words, anchors.nodes.len()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Acknowledges a join at another anchor's request: reserves the name for a limited time and syncs that to disk.
pub(crate) async fn acknowledge(
    state: &Arc<State>,
    from: NodeId,
    node: NodeId,
    name: Label,
) -> Result<Result<(), Denied>, String> {
    rpc::check_anchor(state, from)?;
    rpc::check_anchor(state, state.id())?;
    let holder = state.clone();
    let kept = move |store: &Store| {
        let now = wallclock::since_epoch();
        let mut tokens = read(store)?;
        if let Err(denied) = check_name_and_capacity(&holder, &tokens, node, &name, now) {
            return Ok(Err(denied));
        }
        tokens.reserve_name(node, name, now);
        write(store, &tokens)?;
        Ok(Ok(()))
    };
    state.disk.run(kept).await.map_err(|error| error.to_string())
}

fn redeem_and_issue(state: &State, store: &Store, applicant: &Applicant) -> Result<Result<Bytes, Denied>, StoreError> {
    let Applicant { token, key, name, .. } = applicant;
    let node = NodeId::of_key(key);
    let now = wallclock::since_epoch();
    let mut tokens = read(store)?;
    match redeem(state, &tokens, applicant, now) {
        Err(denied) => return Ok(Err(denied)),
        Ok(Redeemed::Again(certificate)) => return Ok(Ok(certificate)),
        Ok(Redeemed::Fresh) => {}
    }
    let issued = check_name_and_capacity(state, &tokens, node, name, now).and_then(|()| {
        let authority = authority::issuing(state).ok_or_else(|| Denied::Failed(NO_ANCHOR.to_owned()))?;
        authority
            .issue(Some(name), key, state.certificate_life, now)
            .map_err(|error| Denied::Failed(error.to_string()))
    });
    if let Ok(certificate) = &issued {
        tokens.bind(*token, *key, name.clone(), certificate.clone(), now);
        write(store, &tokens)?;
    }
    Ok(issued)
}

/// For a node whose configuration, of version `since`, is from before a recovery.
fn recovery_notice(state: &State, node: NodeId, since: u64) -> Option<RecoveryNotice> {
    let roster = state.roster();
    let config = roster.config();
    let is_removed = config.removed().contains_key(&node);
    let anchor = config
        .anchors()
        .iter()
        .filter(|anchor| anchor.node != node || config.anchors().len() == 1)
        .find_map(|anchor| roster.record(anchor.node))?
        .name
        .clone();
    let is_known = roster.has(node) || is_removed && !config.is_removed_for_good(node);
    (is_known && since < config.recovered_at()).then_some(RecoveryNotice { anchor, is_removed })
}

/// If this node is not an anchor, returns the configuration changes and addresses that lead a member to the anchors.
fn redirect_to_anchors(state: &State, key: &[u8; 32], since: u64) -> Option<AnchorReferral> {
    if maintenance::key_of(state, NodeId::of_key(key)) != Some(*key) {
        return None;
    }
    let roster = state.roster();
    let anchors = &roster.cluster().anchors.nodes;
    let addresses = roster
        .addresses()
        .into_iter()
        .filter(|(node, _)| anchors.contains(node));
    (!anchors.contains(&state.id())).then(|| AnchorReferral {
        decrees: roster.chain().since(since),
        addresses: addresses.collect(),
    })
}

/// The member's name, unless another member uses it too, which is possible with older certificates that have no name.
pub(super) fn name_of(state: &State, node: NodeId) -> Option<Label> {
    let roster = state.roster();
    let name = roster.record(node).map(|record| record.name.clone());
    name.filter(|name| roster.other_with_name(name, node).is_none())
}

/// Issues a new certificate (DER) to a member that has proven possession of this key.
pub(crate) fn renew(state: &State, key: &[u8; 32]) -> Result<Bytes, Denied> {
    let (node, cluster) = (NodeId::of_key(key), state.roster().cluster().clone());
    let authority = authority(state, &cluster).ok_or_else(|| {
        Denied::Failed("this node is not an anchor, or does not hold the cluster's CA key yet".to_owned())
    })?;
    if state.roster().config().removed().contains_key(&node) {
        return Err(Denied::Removed(node));
    }
    if maintenance::key_of(state, node) != Some(*key) {
        return Err(Denied::NotMember(node));
    }
    let issued = authority.issue(
        name_of(state, node).as_ref(),
        key,
        state.certificate_life,
        wallclock::since_epoch(),
    );
    issued.map_err(|error| Denied::Failed(error.to_string()))
}

/// Checks that the name is free and the cluster has room. Recently admitted nodes count even before their records
/// arrive, unless they have been removed.
fn check_name_and_capacity(
    state: &State,
    tokens: &Tokens,
    node: NodeId,
    name: &Label,
    now: Duration,
) -> Result<(), Denied> {
    let roster = state.roster();
    let removed = roster.config().removed();
    if roster.config().is_removed_for_good(node) {
        return Err(Denied::Removed(node));
    }
    let promised: BTreeMap<_, _> = tokens
        .recently_admitted(now)
        .filter(|(id, _)| *id != node && !roster.has(*id) && !removed.contains_key(id))
        .collect();
    let namesake = promised.iter().find(|(_, promised)| **promised == name);
    if let Some(other) = roster.other_with_name(name, node).or(namesake.map(|(id, _)| *id)) {
        return Err(Denied::NameTaken(name.clone(), other));
    }
    let nodes = roster.len() + promised.len();
    if nodes >= capacity::limit(roster.config().wire()) && !roster.has(node) {
        return Err(Denied::CellFull(nodes));
    }
    Ok(())
}
