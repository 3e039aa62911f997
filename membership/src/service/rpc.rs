//! The RPCs that membership answers itself, and their encoding.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Mark;
use super::ca::{api_certificate, authority, enrollment};
use super::cluster::{handover, maintenance, reconfigure, removal, upgrade};
use super::records::{clocks, replicas, writing};
use super::recovery::{catch_up, damaged_store};
use super::shared::state::State;
use crate::consensus::claim::{Acknowledgement, GrantOutcome, HELD_MAX, KEY_MAX};
use crate::consensus::config_change;
use crate::id::{Label, NodeId, Scope};
use crate::mesh::{Class, Mesh};
use crate::record::Digest;
use crate::store::Store;

/// Timeout for an RPC to an anchor.
pub(super) const ANCHOR_DEADLINE: Duration = Duration::from_secs(5);
/// Error from an anchor that has not completed its claim ledger handover.
pub(super) const HANDOVER_PENDING: &str = "this anchor is still taking over the claims of the others; try again";

/// Error from a node of an earlier release.
pub(super) const UNKNOWN_REQUEST: &str = "the request cannot be read";

/// An internal RPC. Add variants only at the end, to stay compatible with earlier releases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Claims an exclusive key from an anchor.
    Claim {
        /// The key's scope.
        scope: Scope,
        /// The key.
        key: String,
    },
    /// Asks an anchor to free a key.
    Release {
        /// The key's scope.
        scope: Scope,
        /// The key.
        key: String,
    },
    /// Between anchors: a Paxos message for a configuration change.
    Decree(config_change::Request),
    /// Between anchors: asks whether a node may join under this name.
    Admit {
        /// The joining node.
        node: NodeId,
        /// The requested name.
        name: Label,
    },
    /// Between anchors: fetches the CA key for a root certificate.
    Authority {
        /// The digest of the certificate.
        root: Digest,
    },
    /// Fetches a page of the claim ledger. After the anchor list changes, each anchor sends this to the previous ones.
    Claims {
        /// The version of the anchor list whose ledger is requested.
        list: u64,
        /// The last (scope, key) of the previous page, as stored in the ledger.
        after: Option<(String, String)>,
    },
    /// Between anchors: asks for the highest write counter seen from a node.
    Seen {
        /// The node being removed.
        node: NodeId,
    },
    /// Asks an anchor to remove the caller.
    Leave,
    /// Asks an anchor to renew the caller's certificate.
    Renew,
    /// Between anchors: asks the receiver to fetch a candidate root's key from the caller and store it.
    Prepare {
        /// The candidate root certificate (DER).
        root: Bytes,
        /// Digest of the anchor list and trusted roots to which the candidate is bound.
        made_for: Digest,
    },
    /// Between anchors: asks for objections to raising the cluster version.
    Obstacle {
        /// The proposed wire version.
        version: u16,
    },
    /// Asks for the receiver's time, in milliseconds since the Unix epoch.
    Time,
    /// Asks the receiver to wait for these writes and confirm that they are on its disk. At most 64 KiB. Since wire
    /// version 2.
    Keep(Vec<Mark>),
    /// From an anchor to a node that it is removing: suspends (`true`) or resumes object writes. The reply is the
    /// node's highest write counter.
    Rest(bool),
    /// Like `Claim`, but the anchor takes the key from its holder if that is in `from`. Since wire version 7.
    TakeOver {
        /// The key's scope, which must be a domain.
        scope: Scope,
        /// The key.
        key: String,
        /// The nodes that may lose it.
        from: BTreeSet<NodeId>,
    },
    /// Asks an anchor for its Paxos state. Releases up to 0.3 refuse this and the following.
    Votes,
    /// Asks for the root hash of each scope.
    Roots,
    /// Asks an anchor for a certificate that also has these DNS names and IP addresses.
    CertifyApi(Vec<String>),
    /// Like `Claims`, for the current list. An anchor whose store was damaged sends it.
    CurrentClaims {
        /// The version of that list.
        list: u64,
        /// As in `Claims`.
        after: Option<(String, String)>,
    },
}

/// An anchor's reply to [`Request::Claim`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Claimed {
    /// The key is granted to the caller.
    Given(Acknowledgement),
    /// The given node already holds the key.
    Held(NodeId),
}

/// Sends an RPC with the default timeout and decodes the reply.
pub(super) async fn ask<T: DeserializeOwned>(mesh: &Mesh, node: NodeId, request: &Request) -> Result<T, String> {
    ask_with_timeout(mesh, node, request, ANCHOR_DEADLINE).await
}

/// Sends an RPC with the given timeout and decodes the reply.
pub(super) async fn ask_with_timeout<T: DeserializeOwned>(
    mesh: &Mesh,
    node: NodeId,
    request: &Request,
    wait: Duration,
) -> Result<T, String> {
    let answer = call(mesh, node, request, wait).await?;
    postcard::from_bytes(&answer).map_err(|_| "its answer cannot be read".to_owned())
}

/// Sends an RPC and returns the undecoded reply.
pub(super) async fn call(mesh: &Mesh, node: NodeId, request: &Request, wait: Duration) -> Result<Bytes, String> {
    let request = postcard::to_stdvec(request).map_err(|error| error.to_string())?;
    let answer = mesh.call(node, Class::Internal, request.into(), wait).await;
    answer.map_err(|error| error.to_string())
}

/// Handles an RPC from a member.
pub(super) async fn answer(state: Arc<State>, mesh: Mesh, from: NodeId, request: Bytes) -> Result<Bytes, String> {
    let bytes = request.len();
    let request: Request = postcard::from_bytes(&request).map_err(|_| UNKNOWN_REQUEST.to_owned())?;
    match request {
        Request::Claim { scope, key } => encode_reply(&claim(&state, from, scope, key, BTreeSet::new()).await?),
        Request::TakeOver {
            scope,
            key,
            from: former,
        } => encode_reply(&claim(&state, from, scope, key, former).await?),
        Request::Release { scope, key } => encode_reply(&release(&state, from, scope, key).await?),
        Request::Decree(request) => encode_reply(&reconfigure::answer(&state, from, request).await?),
        Request::Admit { node, name } => encode_reply(&enrollment::acknowledge(&state, from, node, name).await?),
        Request::Authority { root } => authority::hand_over(&state, from, root),
        Request::Seen { node } => {
            check_anchor(&state, from)?;
            encode_reply(&removal::highest_seen_counter(&state, node))
        }
        Request::Leave => {
            check_anchor(&state, state.id())?;
            encode_reply(&removal::handle_leave(&state, &mesh, from).await)
        }
        Request::Prepare { root, made_for } => {
            encode_reply(&authority::prepare(&state, &mesh, from, &root, made_for).await?)
        }
        Request::Obstacle { version } => {
            check_anchor(&state, from)?;
            encode_reply(&upgrade::objection(&state, version))
        }
        Request::Time => encode_reply(&clocks::now_millis()),
        Request::Keep(marks) => encode_reply(&replicas::handle_request(&state, bytes, marks).await?),
        Request::Rest(rests) => {
            check_anchor(&state, from)?;
            encode_reply(
                &writing::set_suspended(&state, rests.then_some(from))
                    .await
                    .map_err(|error| error.to_string())?,
            )
        }
        Request::Renew => encode_reply(&renew_certificate(&state, from)?),
        Request::Claims { list, after } => encode_reply(&handover::serve_page(&state, from, list, false, after).await?),
        Request::CurrentClaims { list, after } => {
            encode_reply(&handover::serve_page(&state, from, list, true, after).await?)
        }
        Request::CertifyApi(names) => encode_reply(&api_certificate::issue(&state, from, &names)?),
        Request::Roots => encode_reply(&catch_up::roots(&state)?),
        Request::Votes => encode_reply(&damaged_store::serve_votes(&state).await?),
    }
}

/// Renews the caller's certificate. The connection authenticates the caller, and its node record supplies the key.
fn renew_certificate(state: &State, from: NodeId) -> Result<Bytes, String> {
    let key = maintenance::key_of(state, from).ok_or_else(|| format!("the record of node {from} is not here yet"))?;
    enrollment::renew(state, &key).map_err(|denied| denied.to_string())
}

fn encode_reply(answer: &impl Serialize) -> Result<Bytes, String> {
    postcard::to_stdvec(answer)
        .map(Bytes::from)
        .map_err(|error| error.to_string())
}

/// Fails unless `node` is an anchor in this node's view of the configuration.
pub(super) fn check_anchor(state: &State, node: NodeId) -> Result<(), String> {
    let roster = state.roster();
    let anchor = roster.config().anchor(node);
    anchor
        .map(|_| ())
        .ok_or_else(|| format!("node {node} is not an anchor"))
}

/// Handles a claim as an anchor. A grant is synced to disk before this returns.
pub(super) async fn claim(
    state: &Arc<State>,
    holder: NodeId,
    scope: Scope,
    key: String,
    from: BTreeSet<NodeId>,
) -> Result<Claimed, String> {
    if scope == Scope::System && !from.is_empty() {
        return Err("only the keys of a domain can be taken over".to_owned());
    }
    if key.is_empty() || key.len() > KEY_MAX {
        return Err(format!("a key has 1 to {KEY_MAX} bytes"));
    }
    check_anchor(state, state.id())?;
    if state.roster().config().removed().contains_key(&holder) {
        return Err(format!("node {holder} was removed"));
    }
    let (deciding, within, of) = (state.clone(), scope.clone(), key.clone());
    let granted = move |store: &Store| {
        let Some(list) = handover::granting_list(&deciding) else {
            return Ok(None);
        };
        Ok(Some((list, store.take_over(&within, &of, holder, &from)?)))
    };
    let granted = state.disk.run(granted).await.map_err(|error| error.to_string())?;
    match granted.ok_or_else(|| HANDOVER_PENDING.to_owned())? {
        (_, GrantOutcome::Held(other)) => Ok(Claimed::Held(other)),
        (_, GrantOutcome::TooMany) => {
            let message = format!(
                "node {holder} wants more than the {HELD_MAX} keys that a node may claim: look at what it attaches"
            );
            state.raise_alarm("claims-full", message.clone());
            Err(message)
        }
        (list, GrantOutcome::First | GrantOutcome::Again) => {
            let cluster = state.roster().cluster().id;
            Ok(Claimed::Given(Acknowledgement::sign(
                &state.key, cluster, &scope, &key, holder, list,
            )))
        }
    }
}

/// Frees a key that the caller holds. Refused during a ledger handover, which would copy the claim back in.
pub(super) async fn release(state: &Arc<State>, holder: NodeId, scope: Scope, key: String) -> Result<(), String> {
    let deciding = state.clone();
    let release = move |store: &Store| {
        let is_seated = handover::granting_list(&deciding).is_some();
        if is_seated {
            store.release(&scope, &key, holder)?;
        }
        Ok(is_seated)
    };
    let released = state.disk.run(release).await.map_err(|error| error.to_string())?;
    if released {
        Ok(())
    } else {
        Err(HANDOVER_PENDING.to_owned())
    }
}
