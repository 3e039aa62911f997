//! The routes for the cluster version.
//!
//! Like anchor changes, raising it is available only on the unix socket.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::anchors::require_local_user;
use super::{Daemon, JsonResult};
use crate::api::backend::Author;
use crate::api::types::error::ApiError;
use crate::api::types::upgrade::Upgrade;

/// The wire versions that each node supports.
#[utoipa::path(get, path = "/v1/cluster/upgrade", responses((status = 200, body = Upgrade)))]
pub(super) async fn show(State(daemon): Daemon) -> JsonResult<Upgrade> {
    daemon.upgrade().await.map(Json)
}

/// Raises the cluster version to the newest one that every node supports. Needs all nodes online and a quorum of
/// anchors. Cannot be undone.
#[utoipa::path(post, path = "/v1/cluster/upgrade/finish",
    responses((status = 200, body = Upgrade), (status = 403, body = ApiError),
        (status = 409, body = ApiError, description = "a node is offline or does not support it, or there is no newer version"),
        (status = 503, body = ApiError, description = "too few anchors agreed")))]
pub(super) async fn finish(State(daemon): Daemon, ConnectInfo(author): ConnectInfo<Author>) -> JsonResult<Upgrade> {
    require_local_user(&author)?;
    daemon.finish_upgrade(&author).await.map(Json)
}
