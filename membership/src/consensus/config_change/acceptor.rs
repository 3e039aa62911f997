//! The Paxos acceptor: an anchor's promises and accepts for the next version. This state must be on disk before a reply
//! is sent; an anchor that lost it could accept two changes for one version.

use serde::{Deserialize, Serialize};

use super::{Ballot, Chain, ConfigChange, DecidedChange, SignedAccept};
use crate::id::NodeId;
use crate::record::signed::Signer;

/// A proposer's request to an anchor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Phase 1: promise to accept no lower ballot for this version, and report any accepted change.
    Prepare {
        /// The version that is to be decided.
        version: u64,
        /// The proposer's ballot.
        ballot: Ballot,
    },
    /// Phase 2: accept this change under this ballot.
    Accept {
        /// The proposer's ballot.
        ballot: Ballot,
        /// The proposed change.
        decree: ConfigChange,
    },
    /// Informs the anchor of decided changes.
    Learn(Vec<DecidedChange>),
}

impl Request {
    /// The version being decided; `None` for `Learn`.
    #[must_use]
    pub fn version(&self) -> Option<u64> {
        match self {
            Self::Prepare { version, .. } => Some(*version),
            Self::Accept { decree: change, .. } => Some(change.version),
            Self::Learn(_) => None,
        }
    }
}

/// An anchor's reply to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The anchor promises to accept no lower ballot.
    Promised {
        /// The promised ballot.
        ballot: Ballot,
        /// The change that it accepted for this version under the highest ballot, if any.
        accepted: Option<(Ballot, ConfigChange)>,
    },
    /// The anchor accepted the change.
    Sealed {
        /// The ballot of the accepted proposal.
        ballot: Ballot,
        /// The anchor's signed accept.
        seal: SignedAccept,
    },
    /// The anchor has promised this higher ballot.
    Outbid(Ballot),
    /// The anchor is only at this version. Send it the missing changes, then retry.
    Behind(u64),
    /// The proposer is behind, and lacks these changes.
    Further(Vec<DecidedChange>),
    /// Acknowledges `Learn`.
    Learned,
    /// The request is invalid, for this reason.
    Refused(String),
}

/// An anchor's state for one version.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AcceptorState {
    version: u64,
    promised: Option<Ballot>,
    accepted: Option<(Ballot, ConfigChange)>,
}

impl AcceptorState {
    /// Handles a request from `proposer`. If the ledger changes, the caller must persist it before sending the reply.
    /// The caller also applies `Learn` requests to the chain.
    pub fn handle(&mut self, chain: &Chain, signer: &dyn Signer, proposer: NodeId, request: &Request) -> Reply {
        let now = chain.current();
        let Some(version) = request.version() else {
            return Reply::Learned;
        };
        if version <= now.version() {
            return Reply::Further(chain.since(version.saturating_sub(1)));
        }
        // The ledger can be ahead of the chain if an earlier release stored it without the chain.
        let next = now.version().saturating_add(1);
        if version > next || self.version > next {
            return Reply::Behind(now.version());
        }
        for (node, whose) in [(signer.id(), "this node"), (proposer, "the proposer")] {
            if now.anchor(node).is_none() {
                return Reply::Refused(format!("{whose} is not an anchor in version {}", now.version()));
            }
        }
        if self.version < version {
            *self = Self {
                version,
                ..Self::default()
            };
        }
        match request {
            Request::Prepare { ballot, .. } => self.promise(*ballot, proposer),
            Request::Accept { ballot, decree: change } => self.accept(chain, signer, *ballot, proposer, change),
            Request::Learn(_) => Reply::Learned,
        }
    }

    /// Adopts another anchor's promise and accept if they are later, as if the same requests had arrived here.
    pub(crate) fn merge(&mut self, other: Self) {
        if other.version > self.version {
            *self = other;
        } else if other.version == self.version {
            self.promised = self.promised.max(other.promised);
            let both = self.accepted.take().into_iter().chain(other.accepted);
            self.accepted = both.max_by_key(|(ballot, _)| *ballot);
        }
    }

    fn promise(&mut self, ballot: Ballot, proposer: NodeId) -> Reply {
        if ballot.by != proposer {
            return Reply::Refused("the ballot is another node's".to_owned());
        }
        match self.promised {
            Some(promised) if promised > ballot => Reply::Outbid(promised),
            _ => {
                self.promised = Some(ballot);
                Reply::Promised {
                    ballot,
                    accepted: self.accepted.clone(),
                }
            }
        }
    }

    fn accept(
        &mut self,
        chain: &Chain,
        signer: &dyn Signer,
        ballot: Ballot,
        proposer: NodeId,
        change: &ConfigChange,
    ) -> Reply {
        if ballot.by != proposer {
            return Reply::Refused("the ballot is another node's".to_owned());
        }
        if let Err(illegal) = chain.current().apply(change) {
            return Reply::Refused(illegal.to_string());
        }
        match (self.promised, &self.accepted) {
            (Some(promised), _) if promised > ballot => Reply::Outbid(promised),
            // Allow only one change per ballot, even if the proposer equivocates.
            (_, Some((same, other))) if *same == ballot && other != change => Reply::Outbid(ballot),
            _ => {
                self.promised = Some(ballot);
                self.accepted = Some((ballot, change.clone()));
                Reply::Sealed {
                    ballot,
                    seal: SignedAccept::sign(signer, ballot, change),
                }
            }
        }
    }
}
