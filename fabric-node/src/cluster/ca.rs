//! Shows and rotates the CA.

use membership::pki::{PkiError, fingerprint, to_pem};
use membership::service::{Root, RotateError};

use super::anchors;
use super::users::rfc3339;
use crate::api::types::ca::{Ca, CaRoot, CaRotate, CaStep};
use crate::api::types::error::ApiError;
use crate::display::called;
use crate::reconcile::views::Sight;

/// The state of the CA, as known to this node.
pub(crate) fn show(sight: &Sight) -> Result<Ca, ApiError> {
    let ca = sight.membership.ca();
    let roots: Result<_, PkiError> = ca.roots.iter().map(root).collect();
    Ok(Ca {
        roots: roots.map_err(|error| ApiError::internal(error.to_string()))?,
        nodes: ca.members,
        pending: called(&ca.pending, &sight.names()),
    })
}

fn root(root: &Root) -> Result<CaRoot, PkiError> {
    Ok(CaRoot {
        fingerprint: fingerprint(&root.certificate),
        not_before: rfc3339(root.not_before),
        not_after: rfc3339(root.not_after),
        certificates: root.leaves,
        issues: root.issues,
        key_here: root.held,
        pem: to_pem(&root.certificate)?,
    })
}

/// Begins, finishes or cancels a rotation, and returns the resulting state.
pub(crate) async fn rotate(sight: &Sight, asked: &CaRotate) -> Result<Ca, ApiError> {
    let membership = &sight.membership;
    let done = match asked.step {
        CaStep::Begin => membership.rotate_ca().await,
        CaStep::Finish => membership.finish_ca_rotation(asked.force).await.map(drop),
        CaStep::Cancel => membership.cancel_ca_rotation().await.map(drop),
    };
    done.map_err(|error| refusal(sight, &error))?;
    show(sight)
}

fn refusal(sight: &Sight, error: &RotateError) -> ApiError {
    let message = error.to_string();
    match error {
        RotateError::Decree(error) => anchors::refusal(sight, error),
        RotateError::UnderWay | RotateError::NotUnderWay => ApiError::refused(message),
        RotateError::Pending(nodes) => {
            let names = called(nodes, &sight.names()).join(", ");
            ApiError::refused(format!(
                "{names} have no certificate from the new root yet: start them, or remove those that are permanently \
                 offline; or finish with --force, and they are cut off until an anchor gives them one when they come \
                 back"
            ))
        }
        RotateError::NotKept { .. } | RotateError::NoKey => ApiError::try_again(message),
        RotateError::Failed(_) => ApiError::internal(message),
    }
}
