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
    pub protocol: u8,
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// The kind of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The packet enters the domain.
    Source,
    /// A backend is chosen.
    LoadBalancer,
    /// The destination is found in a network.
    Switch,
    /// A route matches.
    Route,
    /// The policy rules of one direction are evaluated.
    Policy,
    /// A function or an appliance inspects the packet.
    Chain,
    /// An address is translated.
    Nat,
    /// The packet is tunnelled to another host.
    Tunnel,
    /// The packet passes a gateway's external interface.
    Gateway,
    /// The packet is delivered or dropped.
    Verdict,
}

/// A step on one host.
#[derive(Debug, Clone)]
pub struct Step {
    pub host: Option<NodeId>,
    pub stage: Stage,
    /// The object responsible for the step.
    pub object: Option<(Kind, Label)>,
    /// A description for users.
    pub message: String,
    /// The decision of a policy step.
    pub decision: Option<Decision>,
}

/// One path that a packet may take. A drop by a rule or chain truncates only `steps`; the other fields cover the whole
/// path.
#[derive(Debug, Clone)]
pub struct Path {
    pub steps: Vec<Step>,
    /// The drop reason, if the packet is dropped.
    pub reason: Option<&'static str>,
    /// The packet's tuple after all translations.
    pub tuple: Tuple,
    /// All tuples that the packet may have along the path.
    pub tuples: BTreeSet<Tuple>,
    /// The hosts that the packet passes, in order.
    pub hosts: Vec<NodeId>,
    /// The policy evaluations that must all allow the packet.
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
