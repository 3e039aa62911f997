//! The routes for listing, removing, recovering and draining nodes.
//!
//! Like anchor changes, removal is available only on the unix socket.

use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::Uri;

use super::anchors::require_local_user;
use super::{Daemon, JsonResult, PathParams, RequestBody, query};
use crate::api::backend::Author;
use crate::api::types::RemoveQuery;
use crate::api::types::error::ApiError;
use crate::api::types::nodes::{NodeDrained, NodeRemoved, NodeSummary};
use crate::api::types::recovery::{Recover, Recovered};

/// The status of every node. It waits at most 2 s for those that do not answer.
#[utoipa::path(get, path = "/v1/nodes", responses((status = 200, body = Vec<NodeSummary>)))]
pub(super) async fn summaries(State(daemon): Daemon) -> Json<Vec<NodeSummary>> {
    Json(daemon.nodes().await)
}

/// Permanently removes a node. It is disconnected, its facts are deleted, and those of its writes that had not reached
/// a quorum of anchors are discarded. Needs a quorum of anchors.
#[utoipa::path(delete, path = "/v1/nodes/{node}", params(("node" = String, Path, description = "name or id"), RemoveQuery),
    responses((status = 200, body = NodeRemoved), (status = 403, body = ApiError), (status = 404, body = ApiError),
        (status = 409, body = ApiError), (status = 503, body = ApiError, description = "too few anchors agreed")))]
pub(super) async fn remove(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(node): PathParams<String>,
    uri: Uri,
) -> JsonResult<NodeRemoved> {
    require_local_user(&author)?;
    let ask: RemoveQuery = query(&uri)?;
    daemon.remove_node(&author, &node, ask).await.map(Json)
}

/// Removes this node from the cluster. Its daemon keeps running until it is stopped.
#[utoipa::path(post, path = "/v1/leave",
    responses((status = 200, body = NodeRemoved), (status = 403, body = ApiError), (status = 409, body = ApiError),
        (status = 503, body = ApiError, description = "too few anchors agreed, or none could be reached")))]
pub(super) async fn leave(State(daemon): Daemon, ConnectInfo(author): ConnectInfo<Author>) -> JsonResult<NodeRemoved> {
    require_local_user(&author)?;
    daemon.leave(&author).await.map(Json)
}

/// Recovers from a lost quorum: makes this node the only anchor, or joins a node that has done so. Unix socket only.
#[utoipa::path(post, path = "/v1/cluster/recover", request_body = Recover,
    responses((status = 200, body = Recovered), (status = 403, body = ApiError),
        (status = 409, body = ApiError, description = "a quorum answers, or the token is refused"),
        (status = 503, body = ApiError, description = "the token's node does not answer")))]
pub(super) async fn recover(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<Recovered> {
    let message = "a recovery needs the unix socket: run it on any surviving host".to_owned();
    require_local_user(&author).map_err(|error| ApiError { message, ..error })?;
    daemon.recover(&author, body.json()?).await.map(Json)
}

/// Hands a node's gateways over to other nodes.
#[utoipa::path(post, path = "/v1/nodes/{node}/drain", params(("node" = String, Path, description = "name or id")),
    responses((status = 200, body = NodeDrained), (status = 404, body = ApiError), (status = 409, body = ApiError),
        (status = 503, body = ApiError, description = "the node does not answer")))]
pub(super) async fn drain(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(node): PathParams<String>,
) -> JsonResult<NodeDrained> {
    daemon.drain(&author, &node, true).await.map(Json)
}

/// Lets a drained node be the active gateway again.
#[utoipa::path(post, path = "/v1/nodes/{node}/undrain", params(("node" = String, Path, description = "name or id")),
    responses((status = 200, body = NodeDrained), (status = 404, body = ApiError), (status = 409, body = ApiError),
        (status = 503, body = ApiError, description = "the node does not answer")))]
pub(super) async fn undrain(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(node): PathParams<String>,
) -> JsonResult<NodeDrained> {
    daemon.drain(&author, &node, false).await.map(Json)
}
