//! Cluster configuration changes, decided by Paxos among the anchors.
//!
//! A change ([`ConfigChange`]) makes one modification, such as adding an anchor or removing a node, and references the
//! previous version by digest. It is decided once a quorum of that version's anchors has signed accepts under one
//! ballot. The changes thus form a chain, and a node that trusts one version can verify the next, whichever node relays
//! it. This module uses no I/O, clock or randomness.
//!
//! ```text
//!  configuration n ──change n+1, accepted by a quorum of the anchors of n──► configuration n+1
//!
//!  proposer (an anchor)                    each anchor of version n
//!    Prepare(n+1, ballot)            ──►     promises to accept no lower ballot
//!    Promised(accepted before?)      ◄──     persisted first
//!    Accept(ballot, change)          ──►     the change accepted under the highest ballot, else the proposer's
//!    Sealed(signature)               ◄──     persisted first
//!    decided once a quorum has accepted
//! ```
//!
//! Concurrent proposers do not block each other: a higher ballot adopts any change that a quorum may have accepted
//! under a lower one (single-decree Paxos, L. Lamport, "Paxos Made Simple", 2001). Start with [`ClusterConfig`], then
//! [`Chain`]. [`AcceptorState`] is the acceptor, and [`Proposal`] the proposer.

mod acceptor;
mod chain;
mod cluster_config;
mod proposal;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, Label, NodeId};
use crate::record::Digest;
use crate::record::signed::{self, Signer};

pub use acceptor::{AcceptorState, Reply, Request};
pub use chain::{Chain, MergeOutcome, StoredChain};
pub use cluster_config::{AnchorEntry, AnchorList, ClusterConfig, InvalidChange, root_digest};
pub(crate) use cluster_config::{DEFAULT_ANCHORS, RECOVERY_GAP};
pub use proposal::{Proposal, ProposerAction};

/// Maximum anchors in a cluster.
pub const ANCHORS_MAX: usize = 7;
/// Maximum roots trusted at once.
pub const ROOTS_MAX: usize = 2;
/// Largest root certificate, in bytes.
pub const ROOT_BYTES_MAX: usize = 2 * 1024;

/// Domain separation string of signed accepts.
const CONTEXT: &str = "fabric decree";

/// The modification that a configuration change makes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigAction {
    /// Makes the node with this public key an anchor.
    AddAnchor([u8; 32]),
    /// Removes this node from the anchor list.
    DropAnchor(NodeId),
    /// Permanently removes a node from the cluster.
    Remove(Removal),
    /// Adds a trusted root certificate (DER).
    AddRoot(Bytes),
    /// Stops trusting the root certificate with this digest.
    DropRoot(Digest),
    /// Raises the cluster's wire version by one, to this value.
    RaiseWire(u16),
    /// Takes back the removal of a node that a recovery took for lost.
    Readmit(NodeId),
}

impl ConfigAction {
    /// Whether both have the same effect. A removal's cutoff is recomputed for each attempt, so it only matters whether
    /// the cutoff is zero, which invalidates all writes.
    pub(crate) fn has_same_effect(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Remove(one), Self::Remove(two)) => one.node == two.node && (one.cut == 0) == (two.cut == 0),
            _ => self == other,
        }
    }
}

/// The removal of a node from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The removed node.
    pub node: NodeId,
    /// Its public key, which nodes that join later need to verify its earlier writes.
    pub key: [u8; 32],
    /// Its name.
    pub name: Label,
    /// The cutoff: the highest counter of its writes that stays valid, in all scopes.
    pub cut: u64,
}

/// One change to the cluster configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    /// The cluster that it applies to.
    pub cluster: ClusterId,
    /// The previous version plus one.
    pub version: u64,
    /// The digest of the previous version.
    pub previous: Digest,
    /// The modification.
    pub act: ConfigAction,
}

impl ConfigChange {
    /// The digest that identifies the resulting version.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(&[b"fabric decree\0", &encoded(self)])
    }
}

/// Orders the proposals for one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Increases with each attempt.
    pub round: u64,
    /// The proposer.
    pub by: NodeId,
}

impl Ballot {
    /// The ballot for proposer `by` in the round after `highest`, the highest ballot that it has seen.
    #[must_use]
    pub fn above(highest: Option<Self>, by: NodeId) -> Self {
        let round = highest.map_or(1, |highest| highest.round.saturating_add(1));
        Self { round, by }
    }
}

/// A signed Paxos accept: an anchor's statement that it accepted a change under a ballot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedAccept {
    /// The signing anchor.
    pub anchor: NodeId,
    /// Ed25519 signature over the ballot and the change, 64 bytes.
    pub signature: Vec<u8>,
}

impl SignedAccept {
    /// Signs an accept. The ledger must be on disk before this is sent.
    #[must_use]
    pub fn sign(signer: &dyn Signer, ballot: Ballot, change: &ConfigChange) -> Self {
        Self {
            anchor: signer.id(),
            signature: signed::sign_bytes(signer, CONTEXT, &payload(ballot, change)).to_vec(),
        }
    }
}

/// A configuration change with the signed accepts that prove it was decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecidedChange {
    /// The decided change.
    pub decree: ConfigChange,
    /// The ballot under which it was accepted.
    pub ballot: Ballot,
    /// The anchors' signed accepts.
    pub seals: Vec<SignedAccept>,
}

fn payload(ballot: Ballot, change: &ConfigChange) -> Vec<u8> {
    encoded(&(ballot, change))
}

/// Encoding cannot fail for this module's types: they have no unusual map keys or sequences of unknown length.
fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap_or_default()
}

#[cfg(test)]
pub(crate) mod tests;
