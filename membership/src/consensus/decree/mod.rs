//! Cluster configuration changes, decided by Paxos among the anchors.
//!
//! A change ([`Decree`]) makes one modification, such as adding an anchor or removing a node, and references the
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
//! under a lower one (single-decree Paxos, L. Lamport, "Paxos Made Simple", 2001). Start with [`Standing`], then
//! [`Chain`]. [`Ledger`] is the acceptor, and [`Proposal`] the proposer.

mod chain;
mod ledger;
mod proposal;
mod standing;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, Label, NodeId};
use crate::record::Digest;
use crate::record::signed::{self, Signer};

pub use chain::{Chain, Kept, Taken};
pub use ledger::{Answer, Ledger, Request};
pub use proposal::{Proposal, Step};
pub(crate) use standing::DEFAULT_ANCHORS;
pub use standing::{Illegal, List, Seat, Standing, root_digest};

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
pub enum Act {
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
}

impl Act {
    /// Whether both have the same effect. A removal's cutoff is recomputed for each attempt, so it only matters whether
    /// the cutoff is zero, which invalidates all writes.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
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
pub struct Decree {
    /// The cluster that it applies to.
    pub cluster: ClusterId,
    /// The previous version plus one.
    pub version: u64,
    /// The digest of the previous version.
    pub previous: Digest,
    /// The modification.
    pub act: Act,
}

impl Decree {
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
    /// The ballot for proposer `by` in the round after `heard`, the highest ballot that it has seen.
    #[must_use]
    pub fn above(heard: Option<Self>, by: NodeId) -> Self {
        let round = heard.map_or(1, |heard| heard.round.saturating_add(1));
        Self { round, by }
    }
}

/// A signed Paxos accept: an anchor's statement that it accepted a change under a ballot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The signing anchor.
    pub anchor: NodeId,
    /// Ed25519 signature over the ballot and the change, 64 bytes.
    pub signature: Vec<u8>,
}

impl Seal {
    /// Signs an accept. The ledger must be on disk before this is sent.
    #[must_use]
    pub fn sign(signer: &dyn Signer, ballot: Ballot, decree: &Decree) -> Self {
        Self {
            anchor: signer.id(),
            signature: signed::sign_bytes(signer, CONTEXT, &payload(ballot, decree)).to_vec(),
        }
    }
}

/// A configuration change with the signed accepts that prove it was decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The decided change.
    pub decree: Decree,
    /// The ballot under which it was accepted.
    pub ballot: Ballot,
    /// The anchors' signed accepts.
    pub seals: Vec<Seal>,
}

fn payload(ballot: Ballot, decree: &Decree) -> Vec<u8> {
    encoded(&(ballot, decree))
}

/// Encoding cannot fail for this module's types: they have no unusual map keys or sequences of unknown length.
fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests;
