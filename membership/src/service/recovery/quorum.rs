//! Replaces the configuration of a cluster that has lost its quorum. Records, node IDs and the cluster's ID stay.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use super::superseded::{self, Answer};
use super::{catch_up, damaged_store, split};
use crate::consensus::claim::Claim;
use crate::consensus::config_change::{AcceptorState, Chain, Removal};
use crate::id::NodeId;
use crate::join::token::Token;
use crate::pki::Authority;
use crate::pki::identity::NodeKey;
use crate::service::ca::{authority, renewal};
use crate::service::cluster::{config_store, handover, maintenance, removal};
use crate::service::shared::state::{Command, State, lock};
use crate::service::{Membership, SetupError, setup};
use crate::store::data_dir::{AuthorityFiles, Bootstrap};
use crate::store::{ClaimRow, Store, StoreError};
use crate::{join, wallclock};

/// The first wire version whose nodes can read a recovered configuration.
const SINCE: u16 = 8;
/// How long to wait for the writes and claims that only another survivor has. Its certificate may have expired.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// What a recovery does with the other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// They answer and stay members, but are disconnected until they redeem a token.
    pub survivors: BTreeSet<NodeId>,
    /// They do not answer, and are removed.
    pub lost: BTreeSet<NodeId>,
}

/// Why a node did not recover.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The cluster needs no recovery.
    #[error(
        "a quorum of the anchors answers, so no recovery is needed; remove lost nodes with `fabricctl node remove`"
    )]
    HasQuorum,
    /// The recovery would split the cluster.
    #[error("{0}")]
    WouldSplit(String),
    /// The token was not redeemed, or a file was not written.
    #[error(transparent)]
    Setup(#[from] SetupError),
}

/// A new configuration, and this node's part in it.
struct Replacement {
    chain: Chain,
    bootstrap: Bootstrap,
    certificate: Bytes,
    authority: Option<AuthorityFiles>,
    ledger: Vec<ClaimRow>,
}

impl Membership {
    /// Finds out what [`Self::recover`] would do.
    pub async fn plan_recovery(&self) -> Result<RecoveryPlan, RecoveryError> {
        let (state, mesh) = (&self.0.state, &self.0.mesh);
        let anchors = self.cluster().anchors;
        let others = state.roster().others();
        let answers = join_all(others.iter().map(|node| superseded::probe(state, mesh, *node))).await;
        let mut survivors = BTreeSet::new();
        // Only a fresh notice counts, because the node that recovered earlier may be lost too.
        for (node, answer) in others.iter().zip(answers) {
            match answer {
                Answer::Silent => {}
                Answer::Running => _ = survivors.insert(*node),
                Answer::Recovered(notice) => return Err(RecoveryError::WouldSplit(notice.to_string())),
            }
        }
        self.check_member()
            .map_err(|error| RecoveryError::WouldSplit(error.to_string()))?;
        let running = anchors
            .nodes
            .iter()
            .filter(|node| **node == state.id() || survivors.contains(node));
        let votes = join_all(running.map(|node| damaged_store::can_vote(state, mesh, *node))).await;
        if votes.into_iter().filter(|can_vote| *can_vote).count() >= anchors.majority() {
            return Err(RecoveryError::HasQuorum);
        }
        Ok(RecoveryPlan {
            lost: &others - &survivors,
            survivors,
        })
    }

    /// Makes this node the only anchor, with a new CA. `claims` lists the published claims, which become its ledger.
    pub async fn recover(&self, claims: impl FnOnce() -> Vec<Claim>) -> Result<RecoveryPlan, RecoveryError> {
        let _no_other_change = self.0.state.proposal_lock.lock().await;
        let plan = self.plan_recovery().await?;
        let caught_up = plan
            .survivors
            .iter()
            .map(|node| catch_up::wait(&self.0.state, &self.0.mesh, || Some(*node)));
        if tokio::time::timeout(CATCH_UP_TIMEOUT, join_all(caught_up))
            .await
            .is_err()
        {
            tracing::warn!(
                "recovering without the latest records of some survivors: they arrive after `fabricctl cluster recover --token` there"
            );
        }
        split::remember(&self.0.state, &plan.lost).map_err(failed)?;
        let replacement = as_only_anchor(&self.0.state, &plan.lost, claims())?;
        self.replace_configuration(replacement).await?;
        Ok(plan)
    }

    /// Adopts the configuration of the recovered cluster that issued the token. Does nothing if this node has it.
    pub async fn join_recovered(&self, token: &str) -> Result<(), RecoveryError> {
        let (state, token): (_, Token) = (&self.0.state, setup::parse_token(token)?);
        let _no_other_change = state.proposal_lock.lock().await;
        let refuse = |why: &str| Err(RecoveryError::WouldSplit(why.to_owned()));
        let own = state.roster().config().clone();
        if token.cluster != self.cluster().id {
            return refuse("the token belongs to another cluster");
        }
        let outdated = "the token is not from after the recovery: run `fabricctl token create` on the recovered node";
        if own.roots().contains(&token.root) {
            let is_current = own.recovered_at() > 0 && state.superseded().is_none();
            return if is_current { Ok(()) } else { refuse(outdated) };
        }
        let name = state.record().ok_or_else(|| failed("the node is starting"))?.name;
        let from = self
            .0
            .mesh
            .local_addr()
            .map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
        let joined = join::join(&token, &state.key, &name, (from, state.wire), wallclock::since_epoch()).await;
        let grant = joined.map_err(setup::to_setup_error)?;
        let chain = grant.bootstrap.decrees.clone().map(Chain::restore);
        let is_recovered = |chain: &Chain| chain.current().recovered_at() >= own.recovered_at().max(1);
        let Some(chain) = chain.filter(is_recovered) else {
            return refuse(outdated);
        };
        state.data_dir.store_seeds(token.anchor, &token.seeds).map_err(failed)?;
        let replacement = Replacement {
            chain,
            bootstrap: grant.bootstrap,
            certificate: grant.certificate,
            authority: None,
            ledger: Vec::new(),
        };
        Ok(self.replace_configuration(replacement).await?)
    }

    /// If the daemon stops between the two steps, ordinary renewal gets the certificate.
    async fn replace_configuration(&self, replacement: Replacement) -> Result<(), SetupError> {
        let (state, mesh) = (&self.0.state, &self.0.mesh);
        let (shared, certificate) = (state.clone(), replacement.certificate.clone());
        state
            .disk
            .run(move |store| replacement.install(&shared, store))
            .await
            .map_err(failed)?;
        renewal::apply_roots(state, mesh);
        state.commands.send(Command::RefreshMembers).await.map_err(failed)?;
        state.members_changed();
        renewal::install(state, mesh, certificate).await.map_err(failed)
    }
}

fn as_only_anchor(state: &State, lost: &BTreeSet<NodeId>, claims: Vec<Claim>) -> Result<Replacement, SetupError> {
    let (bootstrap, now) = (state.roster().bootstrap(), wallclock::since_epoch());
    let name_of = |node| state.roster().record(node).map(|record| record.name.clone());
    let removals = Vec::from_iter(lost.iter().filter_map(|&node| {
        Some(Removal {
            node,
            key: maintenance::key_of(state, node)?,
            name: name_of(node)?,
            cut: removal::highest_seen_counter(state, node).max(1),
        })
    }));
    let authority = Authority::create(bootstrap.cluster.id, NodeKey::generate(), now)?;
    let (key, root) = (state.key.public(), authority.certificate().clone());
    let config = state.roster().config().recovered(key, root.clone(), removals);
    let wire = config.wire().max(SINCE.min(state.wire.max()));
    let kept = claims
        .iter()
        .filter(|claim| !config.removed().contains_key(&claim.holder));
    Ok(Replacement {
        ledger: Vec::from_iter(BTreeSet::from_iter(kept.map(ClaimRow::from))),
        chain: Chain::new(config.with_wire(wire)),
        bootstrap,
        certificate: authority.issue(name_of(state.id()).as_ref(), &key, state.certificate_life, now)?,
        authority: Some(AuthorityFiles {
            key: authority.into_key(),
            certificate: root,
            made_for: None,
        }),
    })
}

impl Replacement {
    /// Runs on the store thread, so that no vote intervenes. Writing the chain commits the recovery.
    fn install(self, state: &Arc<State>, store: &Store) -> Result<(), StoreError> {
        let _keys_stay = lock(&state.authority_lock);
        // A node that is an anchor of the configuration that it joins has voted in it, before its disk was reverted.
        let has_lost_votes = self.authority.is_none() && self.chain.current().anchor(state.id()).is_some();
        if has_lost_votes {
            damaged_store::suspend_voting(state, store)?;
        }
        if let Some(files) = self.authority {
            state.data_dir.store_authority(&files).map_err(std::io::Error::other)?;
            state.add_authority(authority::restore_stored(self.bootstrap.cluster.id, files));
        }
        handover::install_ledger(state, store, &self.ledger, self.chain.current().recovered_at())?;
        config_store::write_chain(store, &self.chain.to_stored())?;
        state.roster().replace(self.bootstrap, self.chain);
        state.set_superseded(None);
        match has_lost_votes {
            true => Ok(()),
            false => damaged_store::resume_voting(state, store, &AcceptorState::default()),
        }
    }
}

fn failed(error: impl ToString) -> SetupError {
    SetupError::Other(error.to_string())
}
