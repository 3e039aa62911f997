//! The routes for the certificate authority.
//!
//! Like all membership changes, a rotation is restricted to local users of an anchor's host.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::anchors::require_local_user;
use super::{Daemon, JsonResult, RequestBody};
use crate::api::backend::Author;
use crate::api::types::ca::{Ca, CaRotate};
use crate::api::types::error::ApiError;

/// Lists the root certificates that this node trusts, and how many nodes have a certificate from each.
#[utoipa::path(get, path = "/v1/ca", responses((status = 200, body = Ca)))]
pub(super) async fn show(State(daemon): Daemon) -> JsonResult<Ca> {
    daemon.ca().await.map(Json)
}

/// Begins, finishes or cancels a rotation of the root certificate. Needs a quorum of anchors.
#[utoipa::path(post, path = "/v1/ca/rotate", request_body = CaRotate,
    responses((status = 200, body = Ca), (status = 403, body = ApiError),
        (status = 409, body = ApiError, description = "nodes would be left behind; `message` names them"),
        (status = 503, body = ApiError, description = "too few anchors agreed")))]
pub(super) async fn rotate(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<Ca> {
    require_local_user(&author)?;
    daemon.rotate_ca(&author, body.json()?).await.map(Json)
}
