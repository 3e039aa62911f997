//! The Paxos proposer: one attempt, under one ballot, to decide one version. Another proposer's change may be decided
//! instead; the caller checks for that and retries with the next version.

use std::collections::{BTreeMap, BTreeSet};

use super::{Ballot, ClusterConfig, ConfigChange, DecidedChange, Reply, Request, SignedAccept};
use crate::id::NodeId;

/// The proposer's next action after a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposerAction {
    /// Wait for more replies.
    Wait,
    /// Send this request to all anchors.
    Ask(Request),
    /// Send this anchor the changes after this version, then repeat the request.
    Teach(NodeId, u64),
    /// The proposer is behind: merge these changes and start again.
    Learned(Vec<DecidedChange>),
    /// Another proposer has a higher ballot: back off for a random time, then retry above it.
    Outbid(Ballot),
    /// A quorum accepted this change.
    Decided(DecidedChange),
    /// Too many anchors refused for a quorum to be possible. Holds one of their reasons.
    Refused(String),
}

#[derive(Debug)]
enum Phase {
    Preparing(BTreeMap<NodeId, Option<(Ballot, ConfigChange)>>),
    Accepting(ConfigChange, BTreeMap<NodeId, SignedAccept>),
}

/// One Paxos attempt under one ballot.
#[derive(Debug)]
pub struct Proposal {
    config: ClusterConfig,
    wanted: ConfigChange,
    ballot: Ballot,
    phase: Phase,
    refused: BTreeSet<NodeId>,
}

impl Proposal {
    /// Starts an attempt and returns the request to send to all anchors of `standing`, including the proposer. A
    /// proposer must not reuse a ballot for the same version.
    #[must_use]
    pub fn new(standing: ClusterConfig, wanted: ConfigChange, ballot: Ballot) -> (Self, Request) {
        let version = wanted.version;
        let proposal = Self {
            config: standing,
            wanted,
            ballot,
            phase: Phase::Preparing(BTreeMap::new()),
            refused: BTreeSet::new(),
        };
        (proposal, Request::Prepare { version, ballot })
    }

    /// The number of promises or accepts received in the current phase.
    #[must_use]
    pub fn agreed(&self) -> usize {
        match &self.phase {
            Phase::Preparing(promised) => promised.len(),
            Phase::Accepting(_, accepts) => accepts.len(),
        }
    }

    /// The current phase's request, to resend to an anchor whose reply was lost or that has just caught up.
    #[must_use]
    pub fn request(&self) -> Request {
        let ballot = self.ballot;
        match &self.phase {
            Phase::Preparing(_) => Request::Prepare {
                version: self.wanted.version,
                ballot,
            },
            Phase::Accepting(change, _) => Request::Accept {
                ballot,
                decree: change.clone(),
            },
        }
    }

    /// Handles an anchor's reply. Duplicates and replies to other attempts are ignored.
    pub fn handle_reply(&mut self, from: NodeId, answer: Reply) -> ProposerAction {
        if self.config.anchor(from).is_none() {
            return ProposerAction::Wait;
        }
        match answer {
            Reply::Promised { ballot, accepted } if ballot == self.ballot => self.on_promise(from, accepted),
            Reply::Sealed { ballot, seal: accept } if ballot == self.ballot => self.on_accept(from, accept),
            Reply::Outbid(ballot) if ballot > self.ballot => ProposerAction::Outbid(ballot),
            Reply::Behind(version) if version < self.config.version() => ProposerAction::Teach(from, version),
            Reply::Further(steps) if !steps.is_empty() => ProposerAction::Learned(steps),
            Reply::Refused(why) => self.on_refusal(from, why),
            Reply::Promised { .. }
            | Reply::Sealed { .. }
            | Reply::Outbid(_)
            | Reply::Behind(_)
            | Reply::Further(_)
            | Reply::Learned => ProposerAction::Wait,
        }
    }

    fn on_promise(&mut self, from: NodeId, accepted: Option<(Ballot, ConfigChange)>) -> ProposerAction {
        let Phase::Preparing(promised) = &mut self.phase else {
            return ProposerAction::Wait;
        };
        promised.insert(from, accepted);
        let has_all = promised.len() == self.config.anchors().len();
        self.choose_value(has_all)
            .map_or(ProposerAction::Wait, ProposerAction::Ask)
    }

    /// Stops waiting for promises and returns the accept request, if a quorum has promised. A previously accepted
    /// change is adopted if the unresponsive anchors could have completed a quorum for it.
    pub fn stop_waiting(&mut self) -> Option<Request> {
        self.choose_value(true)
    }

    /// Chooses the change to propose once a quorum has promised. If a different change may have been decided, it adopts
    /// that change if `now` is set, and otherwise waits for more promises.
    fn choose_value(&mut self, now: bool) -> Option<Request> {
        let Phase::Preparing(promised) = &self.phase else {
            return None;
        };
        if promised.len() < self.config.majority() {
            return None;
        }
        let before = promised.values().flatten().max_by_key(|(ballot, _)| *ballot);
        // Ignore a change that is invalid for this version: no honest anchor could have accepted it.
        let before = before.filter(|(_, change)| self.config.apply(change).is_ok());
        let change = match before {
            Some((_, change)) if *change != self.wanted && self.may_be_decided(change, promised) => {
                if !now {
                    return None;
                }
                change.clone()
            }
            _ => self.wanted.clone(),
        };
        self.phase = Phase::Accepting(change, BTreeMap::new());
        Some(self.request())
    }

    /// Whether a quorum may have accepted `change`. Anchors that promised without reporting it cannot be in that
    /// quorum: they reject earlier ballots, and once a change is decided, all later ballots propose the same one.
    fn may_be_decided(
        &self,
        change: &ConfigChange,
        promised: &BTreeMap<NodeId, Option<(Ballot, ConfigChange)>>,
    ) -> bool {
        let others = promised.values().filter(|accepted| {
            let same = accepted.as_ref().filter(|(_, accepted)| accepted == change);
            same.is_none()
        });
        self.config.anchors().len() - others.count() >= self.config.majority()
    }

    fn on_accept(&mut self, from: NodeId, accept: SignedAccept) -> ProposerAction {
        let Phase::Accepting(change, accepts) = &mut self.phase else {
            return ProposerAction::Wait;
        };
        if accept.anchor != from || !self.config.is_valid_accept(&accept, self.ballot, change) {
            return ProposerAction::Wait;
        }
        accepts.insert(from, accept);
        if accepts.len() < self.config.majority() {
            return ProposerAction::Wait;
        }
        ProposerAction::Decided(DecidedChange {
            decree: change.clone(),
            ballot: self.ballot,
            seals: accepts.values().cloned().collect(),
        })
    }

    fn on_refusal(&mut self, from: NodeId, why: String) -> ProposerAction {
        self.refused.insert(from);
        if self.config.anchors().len() - self.refused.len() < self.config.majority() {
            ProposerAction::Refused(why)
        } else {
            ProposerAction::Wait
        }
    }
}
