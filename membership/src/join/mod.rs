//! The join protocol: a host with a token becomes a node, or a member renews an expired certificate.
//!
//! This is the only exchange with clients that lack a valid certificate, and it has its own ALPN protocol. The client
//! presents the token's secret. It proves possession of its key by signing keying material exported from this TLS
//! session (RFC 8446 section 7.5), so the proof cannot be relayed. The anchor responds with a certificate and bootstrap
//! data about the cluster.
//!
//! ```text
//!  joiner                                          anchor
//!    bidi stream: Request, wire versions      ──►    token? proof? name free? common wire version?
//!                                                    issue, write to disk
//!    Grant | Denied                           ◄──
//!
//!  member                                          an anchor, or another member, authenticated by its key
//!    bidi stream: Renewal                     ──►    proof? a member, and not removed?
//!    Renewed | Denied                         ◄──    a non-anchor sends the anchors and the missed changes
//! ```

mod client;
mod renewal;
pub mod renewal_schedule;
mod server;
pub mod token;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use client::{JoinError, join};
pub(crate) use renewal::{RenewalRequest, RenewalResponse, renew, renewal_client_config};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use server::read as read_request;
pub(crate) use server::{Applicant, Enrollment, Served, serve};

use self::token::{Refusal, Secret, TokenId};
use crate::consensus::config_change::DecidedChange;
use crate::id::{Label, NodeId};
use crate::store::data_dir::{Bootstrap, LegacyBootstrap};

/// The version of the join protocol.
const VERSION: u16 = 1;
/// The version number that marks a request as a renewal.
const RENEWAL_VERSION: u16 = 2;
/// Maximum request size, in bytes.
const REQUEST_MAX: usize = 4 * 1024;
/// Maximum response size, in bytes: enough for the bootstrap data of 2,000 nodes.
const RESPONSE_MAX: usize = 5 * 1024 * 1024;

/// RFC 5705 label of the keying material that the proof signs.
const EXPORTER: &[u8] = b"EXPORTER-fabric-join";
/// Domain separation prefix of a join proof.
const PROOF: &[u8] = b"fabric join proof\0";
/// Domain separation prefix of a renewal proof.
const RENEWAL_PROOF: &[u8] = b"fabric renewal proof\0";

/// A request to join the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) version: u16,
    pub(crate) token: TokenId,
    pub(crate) secret: Secret,
    pub(crate) name: Label,
    pub(crate) key: [u8; 32],
    /// Ed25519 signature by `key` over [`PROOF`] and the session's keying material.
    pub(crate) proof: Bytes,
}

/// The response to a successful join.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// The new node's certificate (DER).
    pub(crate) certificate: Bytes,
    /// The cluster and its nodes.
    pub(crate) bootstrap: Bootstrap,
}

/// A [`Grant`] from an older anchor that has no chain of configuration changes.
#[derive(Debug, Serialize, Deserialize)]
struct LegacyGrant {
    certificate: Bytes,
    bootstrap: LegacyBootstrap,
}

/// Decodes a join response in the current or the older format.
pub(crate) fn decode_response(bytes: &[u8]) -> Option<Result<Grant, Denied>> {
    if let Ok(answer) = postcard::from_bytes(bytes) {
        return Some(answer);
    }
    let older: Result<LegacyGrant, Denied> = postcard::from_bytes(bytes).ok()?;
    Some(older.map(|LegacyGrant { certificate, bootstrap }| Grant {
        certificate,
        bootstrap: bootstrap.into(),
    }))
}

/// Why a join or renewal was denied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum Denied {
    /// The token was refused.
    #[error("{0}")]
    Token(#[from] Refusal),
    /// The proof of key possession is invalid.
    #[error("the proof of the node's key is wrong")]
    Proof,
    /// Another node has this name.
    #[error(
        "node {1} has the name {0:?}: give this one another --name; or if this host was reinstalled, first run `fabricctl node \
         remove {1}` on an anchor, or wait 10 minutes if that one never started"
    )]
    NameTaken(Label, NodeId),
    /// The cluster is full: a gossip digest of more nodes would be too large.
    #[error("the cluster has {0} nodes, which is the maximum")]
    CellFull(usize),
    /// The anchor uses a different version of the join protocol.
    #[error("the anchor uses version {VERSION} of the join protocol, not {0}: use the same software on both")]
    Version(u16),
    /// The anchor failed, for example on a disk or CA error.
    #[error("the anchor failed to process the request: {0}")]
    Failed(String),
    /// Fewer than a quorum of anchors approved the admission.
    #[error(
        "{0} of {1} anchors agreed, {needed} are needed: try again when more of them run and can be reached; the token remains valid",
        needed = .1 / 2 + 1
    )]
    NoMajority(usize, usize),
    /// The node was removed, and its ID cannot be used again.
    #[error(
        "node {0} was removed from the cluster: save the objects that only it has (`fabricctl get --export`), stop it, run `fabric-node reset --yes` and join again"
    )]
    Removed(NodeId),
    /// Only members can renew.
    #[error(
        "node {0} is not known here as a member: check its clock; if that is right, stop it, run `fabric-node reset --yes` and join with a new token"
    )]
    NotMember(NodeId),
    /// The contacted member is not an anchor. It refers the client to the current anchors.
    #[error("that node is not an anchor")]
    NoAnchor(Box<AnchorReferral>),
    /// The client's configuration is from before a recovery.
    #[error(transparent)]
    Superseded(RecoveryNotice),
}

/// Tells a node that its cluster was recovered without it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error(
    "the cluster lost its quorum and was recovered{}: run `fabricctl token create` on {anchor}, then `fabricctl cluster recover \
     --token TOKEN` here",
    if *.is_removed { ", which removed this node because it did not answer" } else { "" }
)]
pub(crate) struct RecoveryNotice {
    pub(crate) anchor: Label,
    pub(crate) is_removed: bool,
}

/// A referral to the current anchors, which a non-anchor sends in response to a renewal request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnchorReferral {
    /// The configuration changes that the client missed. It verifies them as usual.
    pub(crate) decrees: Vec<DecidedChange>,
    /// The anchors' possible addresses. The client authenticates each anchor by its key.
    pub(crate) addresses: BTreeMap<NodeId, Vec<SocketAddr>>,
}

fn proof_message(material: &[u8; 32]) -> Vec<u8> {
    [PROOF, material].concat()
}

fn renewal_message(material: &[u8; 32]) -> Vec<u8> {
    [RENEWAL_PROOF, material].concat()
}

/// Exports keying material that is the same at both ends and unique to this TLS session.
fn keying_material(connection: &quinn::Connection, key: &[u8; 32]) -> Option<[u8; 32]> {
    let mut material = [0; 32];
    connection.export_keying_material(&mut material, EXPORTER, key).ok()?;
    Some(material)
}
