//! Certificates and TLS configuration for API users.

use std::time::Duration;

use bytes::Bytes;
use rustls::ServerConfig;

use super::{api_certificate, enrollment};
use crate::id::{Label, NodeId};
use crate::pki::{PkiError, Role, Roots, User, request, tls};
use crate::service::shared::state::State;
use crate::wallclock;

/// The certificate of an API user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserCertificate {
    /// The certificate (DER).
    pub certificate: Bytes,
    /// The cluster's root certificates (DER), with which the user verifies nodes.
    pub roots: Vec<Bytes>,
    /// End of validity, since the Unix epoch.
    pub not_after: Duration,
}

/// Failure to issue a user certificate.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    /// This node lacks the CA key. Lists the anchors.
    #[error("this node does not hold the cluster's CA key")]
    NotAnchor(Vec<NodeId>),
    /// The signing request or the requested lifetime is invalid.
    #[error("{0}")]
    Invalid(#[source] PkiError),
    /// Creating the certificate failed.
    #[error("{0}")]
    Failed(#[source] PkiError),
}

/// Issues a user certificate for the key in the signing request.
pub(crate) fn issue(
    state: &State,
    user: (&Label, Option<&Role>),
    request: &str,
    life: Duration,
) -> Result<UserCertificate, UserError> {
    let cluster = state.roster().cluster().clone();
    let Some(authority) = enrollment::authority(state, &cluster) else {
        return Err(UserError::NotAnchor(cluster.anchors.nodes));
    };
    let public = request::public_key(request).map_err(UserError::Invalid)?;
    let issued = authority.issue_with_role(user, &public, life, wallclock::since_epoch());
    let certificate = issued.map_err(|error| match error {
        PkiError::Life => UserError::Invalid(error),
        error => UserError::Failed(error),
    })?;
    Ok(UserCertificate {
        not_after: User::parse(&certificate).map_err(UserError::Failed)?.not_after,
        certificate,
        roots: cluster.roots,
    })
}

/// The API server's TLS configuration and the trusted roots.
pub(crate) fn api_tls(state: &State) -> Result<(ServerConfig, Roots), PkiError> {
    let roots = state.trust.roots();
    Ok((
        tls::server(&state.key, &api_certificate::current(state), &roots)?,
        roots,
    ))
}
