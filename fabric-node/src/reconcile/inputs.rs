//! Decides whether a change of the cluster-wide inputs outdates a compiled domain.

use std::sync::Arc;

use membership::id::Scope;
use membership::service::Membership;
use overlay::cluster::Cluster;
use overlay::compile::dependencies::{ClusterChange, Dependencies};
use overlay::fact::FactKind;
use overlay::name::DomainName;

use super::caches::ClaimRules;

/// Cluster-wide inputs. If they change, the domains concerned are compiled in full.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Inputs {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) claim_rules: ClaimRules,
}

/// What a domain's last full compilation has read besides its records.
#[derive(Debug)]
pub(super) struct Basis {
    /// The latest inputs for which the result is known to hold.
    pub(super) inputs: Inputs,
    pub(super) dependencies: Dependencies,
}

impl Basis {
    /// Moves to newer inputs. Returns `None` if the domain must be compiled in full.
    pub(super) fn advance(self, domain: &DomainName, inputs: &Inputs, membership: &Membership) -> Option<Self> {
        if self.inputs == *inputs {
            return Some(self);
        }
        InputChange::between(&self.inputs.clone(), inputs, membership).apply(domain, self)
    }
}

/// The difference between two inputs, which many domains can share.
pub(super) struct InputChange<'a> {
    before: &'a Inputs,
    after: &'a Inputs,
    cluster: ClusterChange<'a>,
    membership: &'a Membership,
}

impl<'a> InputChange<'a> {
    pub(super) fn between(before: &'a Inputs, after: &'a Inputs, membership: &'a Membership) -> Self {
        let cluster = ClusterChange::between(&before.cluster, &after.cluster, membership.id());
        Self {
            before,
            after,
            cluster,
            membership,
        }
    }

    /// [`Basis::advance`], for a basis that has the earlier inputs.
    pub(super) fn apply(&self, domain: &DomainName, mut basis: Basis) -> Option<Basis> {
        let scope = Scope::Domain(domain.clone());
        let is_concerned = self.membership.read(|replica| {
            let publishes = |host| {
                replica
                    .facts_from(&scope, host)
                    .any(|fact| FactKind::of(&fact.key).is_some())
            };
            let has_claims = || {
                replica
                    .facts(&scope)
                    .any(|fact| FactKind::AddressClaim.matches(&fact.key))
            };
            self.cluster.concerns(&basis.dependencies, publishes)
                || self.before.claim_rules != self.after.claim_rules && has_claims()
        });
        basis.inputs = self.after.clone();
        (!is_concerned).then_some(basis)
    }
}
