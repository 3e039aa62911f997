//! The state of each domain that the datapath has applied.
//!
//! The reconciler writes this state, and other tasks wait for it to change.

use std::collections::{BTreeMap, BTreeSet};

use datapath::PortState;
use membership::record::Digest;
use overlay::condition::Conditions;
use overlay::name::{DomainName, EndpointName};

/// The applied state of one domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AppliedDomain {
    /// The reconcile pass that produced this state. A pass gets its number before it reads the replica.
    pub(crate) pass: u64,
    /// Digest of the domain's records as that pass read them.
    pub(crate) root: Digest,
    /// Ports on this host.
    pub(crate) ports: BTreeMap<EndpointName, PortState>,
    /// Conditions that keep objects from taking full effect.
    pub(crate) conditions: Conditions,
}

/// The applied state of all domains, and the reconciler's current errors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AppliedState {
    pub(crate) domains: BTreeMap<DomainName, AppliedDomain>,
    /// The error of each domain whose last pass failed.
    pub(crate) failures: BTreeMap<DomainName, String>,
    /// The failures of domains that exceed their share of a table. Unlike other failures, their users may see them.
    pub(crate) excess: BTreeMap<DomainName, String>,
    /// The error from publishing this host's VTEP.
    pub(crate) vtep_error: Option<String>,
    /// Whether the cutover of a hitless upgrade is queued or running.
    pub(crate) is_cutting_over: bool,
    /// The error from the cutover of a hitless upgrade. The previous build's tables stay active meanwhile.
    pub(crate) cutover_error: Option<String>,
    /// Domains that existed at startup and have not been applied yet.
    pub(crate) unapplied: BTreeSet<DomainName>,
    /// Whether every domain that existed at startup has been attempted once.
    pub(crate) started: bool,
}

/// A state of a domain's records that a caller waits to see applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    /// Digest of the domain's records in that state.
    pub(crate) root: Digest,
    /// The number of passes that had started by then. Any later pass reads that state or a newer one.
    pub(crate) passes_started: u64,
}

impl AppliedState {
    /// Whether the target state, or one read later, has been applied.
    pub(crate) fn reached(&self, domain: &DomainName, target: Target) -> bool {
        self.domains.get(domain).is_some_and(|applied_domain| {
            applied_domain.root == target.root || applied_domain.pass > target.passes_started
        })
    }

    /// An endpoint's port, once its domain has reached the target.
    pub(crate) fn port(&self, domain: &DomainName, endpoint: &EndpointName, target: Target) -> Option<&PortState> {
        if !self.reached(domain, target) {
            return None;
        }
        self.domains.get(domain)?.ports.get(endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied_state(pass: u64, root: u8) -> AppliedState {
        let applied_domain = AppliedDomain {
            pass,
            root: Digest([root; 32]),
            ..AppliedDomain::default()
        };
        AppliedState {
            domains: [("red".parse().expect("a label"), applied_domain)].into(),
            ..AppliedState::default()
        }
    }

    #[test]
    fn target_is_reached_by_same_digest_or_later_pass() {
        let red = "red".parse().expect("a label");
        let target = Target {
            root: Digest([7; 32]),
            passes_started: 4,
        };
        assert!(
            applied_state(1, 7).reached(&red, target),
            "the same state, read earlier"
        );
        assert!(applied_state(5, 9).reached(&red, target), "another state, read later");
        assert!(
            !applied_state(4, 9).reached(&red, target),
            "another state, maybe read earlier"
        );
        assert!(
            !applied_state(5, 7).reached(&"blue".parse().expect("a label"), target),
            "another domain"
        );
    }
}
