//! Shows and rotates the CA.

use membership::pki::{PkiError, fingerprint, to_pem};
use membership::service::{Root, RotateError};

use super::anchors;
use super::users::rfc3339;
use crate::api::types::ca::{Ca, CaRoot, CaRotate, CaStep};
use crate::api::types::error::ApiError;
use crate::display::node_names;
use crate::reconcile::views::ViewReader;

/// The state of the CA, as known to this node.
pub(crate) fn show(view_reader: &ViewReader) -> Result<Ca, ApiError> {
    let ca = view_reader.membership.ca();
    let roots: Result<_, PkiError> = ca.roots.iter().map(root).collect();
    Ok(Ca {
        roots: roots.map_err(|error| ApiError::internal(error.to_string()))?,
        nodes: ca.members,
        pending: node_names(&ca.pending, &view_reader.node_names()),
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
pub(crate) async fn rotate(view_reader: &ViewReader, asked: &CaRotate) -> Result<Ca, ApiError> {
    let membership = &view_reader.membership;
    let done = match asked.step {
        CaStep::Begin => membership.rotate_ca().await,
        CaStep::Finish => membership.finish_ca_rotation(asked.force).await.map(drop),
        CaStep::Cancel => membership.cancel_ca_rotation().await.map(drop),
    };
    done.map_err(|error| api_error(view_reader, &error))?;
    show(view_reader)
}

fn api_error(view_reader: &ViewReader, error: &RotateError) -> ApiError {
    let message = error.to_string();
    match error {
        RotateError::Decree(error) => anchors::api_error(view_reader, error),
        RotateError::UnderWay | RotateError::NotUnderWay => ApiError::refused(message),
        RotateError::Pending(nodes) => {
            let names = node_names(nodes, &view_reader.node_names()).join(", ");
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
