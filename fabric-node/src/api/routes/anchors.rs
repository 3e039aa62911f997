//! The routes for anchors.
//!
//! Only local users of an anchor's host may change the list, because anchors hold the cluster's CA key.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::{Daemon, JsonResult, PathParams, RequestBody};
use crate::api::backend::Author;
use crate::api::types::anchors::{AnchorRequest, Anchors};
use crate::api::types::error::{ApiError, Code};

/// Lists the anchors, as known to this node.
#[utoipa::path(get, path = "/v1/anchors", responses((status = 200, body = Anchors)))]
pub(super) async fn list(State(daemon): Daemon) -> JsonResult<Anchors> {
    daemon.anchors().await.map(Json)
}

/// Makes a node an anchor. Needs a quorum of anchors.
#[utoipa::path(post, path = "/v1/anchors", request_body = AnchorRequest,
    responses((status = 200, body = Anchors), (status = 403, body = ApiError), (status = 404, body = ApiError),
        (status = 409, body = ApiError), (status = 503, body = ApiError, description = "too few anchors agreed")))]
pub(super) async fn add(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<Anchors> {
    require_local_user(&author)?;
    let AnchorRequest { node } = body.json()?;
    daemon.add_anchor(&author, &node).await.map(Json)
}

/// Makes an anchor an ordinary node, which then deletes its copy of the CA key. Needs a quorum of anchors.
#[utoipa::path(delete, path = "/v1/anchors/{node}", params(("node" = String, Path, description = "name or id")),
    responses((status = 200, body = Anchors), (status = 403, body = ApiError), (status = 404, body = ApiError),
        (status = 409, body = ApiError), (status = 503, body = ApiError, description = "too few anchors agreed")))]
pub(super) async fn remove(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(node): PathParams<String>,
) -> JsonResult<Anchors> {
    require_local_user(&author)?;
    daemon.drop_anchor(&author, &node).await.map(Json)
}

pub(super) fn require_local_user(author: &Author) -> Result<(), ApiError> {
    if !matches!(author, Author::Local(_)) {
        let message = "cluster membership can be changed over the unix socket of an anchor only: run it on that host";
        return Err(ApiError::new(Code::Forbidden, message));
    }
    Ok(())
}
