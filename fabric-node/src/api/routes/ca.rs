//! The routes for the certificate authority.
//!
//! Who replaces them is to be a user of an anchor's host, as with all that decides who belongs to the cluster.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::anchors::only_here;
use super::{Answer, Content, Daemon};
use crate::api::backend::Author;
use crate::api::types::ca::{Ca, CaRotate};
use crate::api::types::error::ApiError;

/// The roots as the node that answers has them, and who has a certificate of which.
#[utoipa::path(get, path = "/v1/ca", responses((status = 200, body = Ca)))]
pub(super) async fn show(State(daemon): Daemon) -> Answer<Ca> {
    daemon.ca().await.map(Json)
}

/// Begins, finishes or gives up a replacement of the root. A majority of the anchors must agree.
#[utoipa::path(post, path = "/v1/ca/rotate", request_body = CaRotate,
    responses((status = 200, body = Ca), (status = 403, body = ApiError),
        (status = 409, body = ApiError, description = "nodes would be left behind; `message` names them"),
        (status = 503, body = ApiError, description = "too few anchors agreed")))]
pub(super) async fn rotate(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: Content,
) -> Answer<Ca> {
    only_here(&author)?;
    daemon.rotate_ca(&author, body.json()?).await.map(Json)
}
