//! Reports the roots and the nodes' certificates.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::authority;
use super::rotation::{self, RootToDrop, RotateError};
use crate::consensus::config_change::root_digest;
use crate::id::NodeId;
use crate::pki::{self, Leaf};
use crate::service::shared::state::State;
use crate::service::{Member, Membership};

/// The cluster's CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ca {
    /// The trusted roots, oldest first: one, or two during a rotation.
    pub roots: Vec<Root>,
    /// Number of cluster members.
    pub members: usize,
    /// Members without a certificate from the issuing root, sorted by ID.
    pub pending: Vec<NodeId>,
}

/// A trusted root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// The root certificate (DER).
    pub certificate: Bytes,
    /// Start of validity, since the Unix epoch.
    pub not_before: Duration,
    /// End of validity, since the Unix epoch.
    pub not_after: Duration,
    /// Number of members known to have a certificate from this root.
    pub leaves: usize,
    /// Whether this root issues new certificates.
    pub issues: bool,
    /// Whether this node holds the root's key.
    pub held: bool,
}

impl Membership {
    /// This node's view of the CA.
    #[must_use]
    pub fn ca(&self) -> Ca {
        ca(&self.0.state)
    }

    /// Starts a CA rotation: adds a second trusted root, under which every node renews its certificate. Anchors only.
    pub async fn rotate_ca(&self) -> Result<(), RotateError> {
        rotation::begin(&self.0.state, &self.0.mesh).await
    }

    /// Finishes a rotation by dropping the old root. Unless `force` is set, all members must have a certificate from
    /// the new root. Returns those that do not. Anchors only.
    pub async fn finish_ca_rotation(&self, force: bool) -> Result<Vec<NodeId>, RotateError> {
        rotation::end(&self.0.state, &self.0.mesh, RootToDrop::Old, force).await
    }

    /// Cancels a rotation by dropping the new root. Returns the members that must renew under the old root. Anchors
    /// only.
    pub async fn cancel_ca_rotation(&self) -> Result<Vec<NodeId>, RotateError> {
        rotation::end(&self.0.state, &self.0.mesh, RootToDrop::New, true).await
    }

    /// Notifies when [`Membership::api_tls`] changes because the certificate was renewed or the roots changed.
    #[must_use]
    pub fn credentials_changed(&self) -> watch::Receiver<u64> {
        self.0.state.credentials_changed.subscribe()
    }

    /// Remaining validity of this node's certificate; zero once expired. `now` is the time since the Unix epoch.
    #[must_use]
    pub fn certificate_left(&self, now: Duration) -> Duration {
        self.0.state.identity().leaf.not_after.saturating_sub(now)
    }
}

impl Member {
    /// Remaining validity of the member's published certificate: zero once expired, `None` if it cannot be parsed.
    /// `now` is the time since the Unix epoch.
    #[must_use]
    pub fn certificate_left(&self, now: Duration) -> Option<Duration> {
        let leaf = Leaf::parse(&self.record.certificate).ok()?;
        Some(leaf.not_after.saturating_sub(now))
    }
}

pub(crate) fn ca(state: &State) -> Ca {
    let roots = state.roster().config().roots().to_vec();
    let signers = signers(state);
    let issuing = roots.last().cloned();
    let root = |certificate: &Bytes| {
        let (not_before, not_after) = pki::root_validity(certificate).unwrap_or_default();
        Root {
            certificate: certificate.clone(),
            not_before,
            not_after,
            leaves: signers
                .iter()
                .filter(|(_, root)| root.as_ref() == Some(certificate))
                .count(),
            issues: issuing.as_ref() == Some(certificate),
            held: authority::held(state, root_digest(certificate)).is_some(),
        }
    };
    Ca {
        roots: roots.iter().map(root).collect(),
        members: signers.len(),
        pending: not_signed_by(&signers, issuing.as_ref()),
    }
}

/// The members without a certificate from this root.
pub(crate) fn members_without(state: &State, root: &Bytes) -> Vec<NodeId> {
    not_signed_by(&signers(state), Some(root))
}

fn not_signed_by(signers: &[(NodeId, Option<Bytes>)], root: Option<&Bytes>) -> Vec<NodeId> {
    let others = signers.iter().filter(|(_, signer)| signer.as_ref() != root);
    others.map(|(node, _)| *node).collect()
}

/// All members, sorted by ID, each with the trusted root that signed its certificate, if any.
fn signers(state: &State) -> Vec<(NodeId, Option<Bytes>)> {
    let roots = state.trust.roots();
    let members = state.roster().members(&BTreeMap::new());
    let signer = |member: Member| (member.id, roots.signer(&member.record.certificate).cloned());
    members.into_iter().map(signer).collect()
}
