//! A packet's effect on drop and audit counters.

use super::Reason;
use crate::forwarding::{Direction, Rule};
use crate::types::name::{DomainName, EndpointName, PolicyName};

/// The counter updates for one packet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Account {
    /// The domain and endpoint that a drop is attributed to, as far as they are known.
    pub owner: Option<(DomainName, Option<EndpointName>)>,
    /// Flood copies that were not made. Each counts as a drop of the whole frame, for the local receiver or, if the
    /// copy was for a remote host, for the sender.
    pub copies: Vec<(EndpointName, Reason)>,
    /// The audit rules that matched, in evaluation order.
    pub audits: Vec<Audit>,
    /// The length of the evaluated IP packet, which audit rules add to their byte counters.
    pub length: usize,
}

/// An audit rule that a packet matched.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Audit {
    pub policy: PolicyName,
    pub direction: Direction,
    /// The rule's index in the policy's `ingress` or `egress` list.
    pub number: u16,
}

impl Audit {
    pub(super) fn of(rule: &Rule) -> Self {
        Self {
            policy: rule.policy.clone(),
            direction: rule.direction,
            number: rule.number,
        }
    }
}
