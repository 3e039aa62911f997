//! The result of a trace.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use membership::id::{Label, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::policy::{Check, Decision};
use crate::object::Kind;

/// A 5-tuple. An echo has its identifier as the source port, and 0 as the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tuple {
    /// The IP protocol.
    pub protocol: u8,
    /// The source.
    pub source: SocketAddr,
    /// The destination.
    pub destination: SocketAddr,
}

/// The kind of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The packet enters.
    Source,
    /// A backend is chosen.
    LoadBalancer,
    /// The destination is found in a network.
    Switch,
    /// A route matches.
    Route,
    /// The rules of one direction decide.
    Policy,
    /// A function or an appliance sees it.
    Chain,
    /// An address is translated.
    Nat,
    /// It goes to another host.
    Tunnel,
    /// It passes an external interface.
    Gateway,
    /// It arrives or is dropped.
    Verdict,
}

/// A step on one host.
#[derive(Debug, Clone)]
pub struct Step {
    /// The host.
    pub host: Option<NodeId>,
    /// Its kind.
    pub stage: Stage,
    /// The object that acts.
    pub object: Option<(Kind, Label)>,
    /// What happens.
    pub message: String,
    /// The decision of a policy step.
    pub decision: Option<Decision>,
}

/// One way that a packet may take. A drop by a rule or a chain ends only the steps: the other fields cover the whole way.
#[derive(Debug, Clone)]
pub struct Path {
    /// The steps.
    pub steps: Vec<Step>,
    /// Why it is dropped.
    pub reason: Option<&'static str>,
    /// Its last tuple.
    pub tuple: Tuple,
    /// All tuples that it may have.
    pub tuples: BTreeSet<Tuple>,
    /// Its hosts, in order.
    pub hosts: Vec<NodeId>,
    /// What the policy must allow.
    pub checks: Vec<Check>,
    pub(super) backend: Option<SocketAddr>,
}

type Object<'a> = Option<(Kind, &'a Label)>;

impl Path {
    /// A path without steps.
    #[must_use]
    pub fn new(tuple: Tuple, backend: Option<SocketAddr>) -> Self {
        Self {
            steps: Vec::new(),
            reason: None,
            tuple,
            tuples: [tuple].into(),
            hosts: Vec::new(),
            checks: Vec::new(),
            backend,
        }
    }

    /// Adds a step on the last host, unless the packet has been dropped.
    pub fn step(&mut self, stage: Stage, object: Object<'_>, message: String) -> Option<&mut Step> {
        if self.reason.is_some() {
            return None;
        }
        let object = object.map(|(kind, name)| (kind, name.clone()));
        self.steps.push(Step {
            host: self.hosts.last().copied(),
            stage,
            object,
            message,
            decision: None,
        });
        self.steps.last_mut()
    }

    /// Adds a policy step.
    pub fn decide(&mut self, domain: &Label, decision: Decision) {
        let object = decision
            .rule
            .as_ref()
            .map_or((Kind::Domain, domain), |(it, _)| (Kind::SecurityPolicy, it));
        if let Some(step) = self.step(Stage::Policy, Some(object), decision.message()) {
            step.decision = Some(decision);
        }
    }

    /// Continues on a host.
    pub fn arrive(&mut self, host: NodeId) {
        self.hosts.push(host);
        self.hosts.dedup();
    }

    pub(super) fn translate(&mut self, change: impl FnOnce(&mut Tuple)) {
        change(&mut self.tuple);
        self.tuples.insert(self.tuple);
    }

    /// Drops the packet.
    pub fn deny(&mut self, reason: &'static str, object: Object<'_>, why: String) {
        self.step(Stage::Verdict, object, format!("dropped ({reason}): {why}"));
        self.reason.get_or_insert(reason);
    }

    pub(super) fn dropped(mut self, reason: &'static str, object: Object<'_>, why: String) -> Vec<Self> {
        self.deny(reason, object, why);
        vec![self]
    }

    pub(super) fn end(mut self, object: Object<'_>, message: String) -> Vec<Self> {
        self.step(Stage::Verdict, object, message);
        vec![self]
    }
}
