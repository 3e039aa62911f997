//! The routes for encryption between hosts.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::{Daemon, JsonResult};
use crate::api::backend::Author;
use crate::api::types::encryption::ClusterEncryption;
use crate::api::types::error::ApiError;

/// Each node's public key, and the state of its encrypted tunnels.
#[utoipa::path(get, path = "/v1/encryption", operation_id = "encryption", responses((status = 200, body = ClusterEncryption)))]
pub(super) async fn show(State(daemon): Daemon) -> JsonResult<ClusterEncryption> {
    daemon.encryption().await.map(Json)
}

/// Starts to replace the keys of all nodes. The rotation has finished when `rotation_waits_for` is empty.
#[utoipa::path(post, path = "/v1/encryption/rotate", operation_id = "rotate_keys",
    responses((status = 200, body = ClusterEncryption),
        (status = 409, body = ApiError, description = "no domain is encrypted, or the previous rotation has not finished")))]
pub(super) async fn rotate(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
) -> JsonResult<ClusterEncryption> {
    daemon.rotate_keys(&author).await?;
    daemon.encryption().await.map(Json)
}
