//! The Paxos proposer: one attempt, under one ballot, to decide one version. Another proposer's change may be decided
//! instead; the caller checks for that and retries with the next version.

use std::collections::{BTreeMap, BTreeSet};

use super::{Answer, Ballot, Decree, Request, Seal, Sealed, Standing};
use crate::id::NodeId;

/// The proposer's next action after a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Wait for more replies.
    Wait,
    /// Send this request to all anchors.
    Ask(Request),
    /// Send this anchor the changes after this version, then repeat the request.
    Teach(NodeId, u64),
    /// The proposer is behind: merge these changes and start again.
    Learned(Vec<Sealed>),
    /// Another proposer has a higher ballot: back off for a random time, then retry above it.
    Outbid(Ballot),
    /// A quorum accepted this change.
    Decided(Sealed),
    /// Too many anchors refused for a quorum to be possible. Holds one of their reasons.
    Refused(String),
}

#[derive(Debug)]
enum Phase {
    Preparing(BTreeMap<NodeId, Option<(Ballot, Decree)>>),
    Accepting(Decree, BTreeMap<NodeId, Seal>),
}

/// One Paxos attempt under one ballot.
#[derive(Debug)]
pub struct Proposal {
    standing: Standing,
    wanted: Decree,
    ballot: Ballot,
    phase: Phase,
    refused: BTreeSet<NodeId>,
}

impl Proposal {
    /// Starts an attempt and returns the request to send to all anchors of `standing`, including the proposer. A
    /// proposer must not reuse a ballot for the same version.
    #[must_use]
    pub fn new(standing: Standing, wanted: Decree, ballot: Ballot) -> (Self, Request) {
        let version = wanted.version;
        let proposal = Self {
            standing,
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
            Phase::Accepting(_, seals) => seals.len(),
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
            Phase::Accepting(decree, _) => Request::Accept {
                ballot,
                decree: decree.clone(),
            },
        }
    }

    /// Handles an anchor's reply. Duplicates and replies to other attempts are ignored.
    pub fn hear(&mut self, from: NodeId, answer: Answer) -> Step {
        if self.standing.seat(from).is_none() {
            return Step::Wait;
        }
        match answer {
            Answer::Promised { ballot, accepted } if ballot == self.ballot => self.promised(from, accepted),
            Answer::Sealed { ballot, seal } if ballot == self.ballot => self.sealed(from, seal),
            Answer::Outbid(ballot) if ballot > self.ballot => Step::Outbid(ballot),
            Answer::Behind(version) if version < self.standing.version() => Step::Teach(from, version),
            Answer::Further(steps) if !steps.is_empty() => Step::Learned(steps),
            Answer::Refused(why) => self.refused(from, why),
            Answer::Promised { .. }
            | Answer::Sealed { .. }
            | Answer::Outbid(_)
            | Answer::Behind(_)
            | Answer::Further(_)
            | Answer::Learned => Step::Wait,
        }
    }

    fn promised(&mut self, from: NodeId, accepted: Option<(Ballot, Decree)>) -> Step {
        let Phase::Preparing(promised) = &mut self.phase else {
            return Step::Wait;
        };
        promised.insert(from, accepted);
        let has_all = promised.len() == self.standing.seats().len();
        self.proposed(has_all).map_or(Step::Wait, Step::Ask)
    }

    /// Stops waiting for promises and returns the accept request, if a quorum has promised. A previously accepted
    /// change is adopted if the unresponsive anchors could have completed a quorum for it.
    pub fn settle(&mut self) -> Option<Request> {
        self.proposed(true)
    }

    /// Chooses the change to propose once a quorum has promised. If a different change may have been decided, it adopts
    /// that change if `now` is set, and otherwise waits for more promises.
    fn proposed(&mut self, now: bool) -> Option<Request> {
        let Phase::Preparing(promised) = &self.phase else {
            return None;
        };
        if promised.len() < self.standing.majority() {
            return None;
        }
        let before = promised.values().flatten().max_by_key(|(ballot, _)| *ballot);
        // Ignore a change that is invalid for this version: no honest anchor could have accepted it.
        let before = before.filter(|(_, decree)| self.standing.after(decree).is_ok());
        let decree = match before {
            Some((_, decree)) if *decree != self.wanted && self.may_be_decided(decree, promised) => {
                if !now {
                    return None;
                }
                decree.clone()
            }
            _ => self.wanted.clone(),
        };
        self.phase = Phase::Accepting(decree, BTreeMap::new());
        Some(self.request())
    }

    /// Whether a quorum may have accepted `decree`. Anchors that promised without reporting it cannot be in that
    /// quorum: they reject earlier ballots, and once a change is decided, all later ballots propose the same one.
    fn may_be_decided(&self, decree: &Decree, promised: &BTreeMap<NodeId, Option<(Ballot, Decree)>>) -> bool {
        let others = promised.values().filter(|accepted| {
            let same = accepted.as_ref().filter(|(_, accepted)| accepted == decree);
            same.is_none()
        });
        self.standing.seats().len() - others.count() >= self.standing.majority()
    }

    fn sealed(&mut self, from: NodeId, seal: Seal) -> Step {
        let Phase::Accepting(decree, seals) = &mut self.phase else {
            return Step::Wait;
        };
        if seal.anchor != from || !self.standing.is_sealed(&seal, self.ballot, decree) {
            return Step::Wait;
        }
        seals.insert(from, seal);
        if seals.len() < self.standing.majority() {
            return Step::Wait;
        }
        Step::Decided(Sealed {
            decree: decree.clone(),
            ballot: self.ballot,
            seals: seals.values().cloned().collect(),
        })
    }

    fn refused(&mut self, from: NodeId, why: String) -> Step {
        self.refused.insert(from);
        if self.standing.seats().len() - self.refused.len() < self.standing.majority() {
            Step::Refused(why)
        } else {
            Step::Wait
        }
    }
}
