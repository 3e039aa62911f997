//! The routes that list and revoke join tokens.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::{Daemon, JsonResult, PathParams, anchors};
use crate::api::backend::Author;
use crate::api::types::TokenInfo;
use crate::api::types::error::ApiError;

/// The usable join tokens that this node has created, without their secrets.
#[utoipa::path(get, path = "/v1/tokens", operation_id = "list_tokens", responses((status = 200, body = [TokenInfo])))]
pub(super) async fn list(State(daemon): Daemon) -> JsonResult<Vec<TokenInfo>> {
    daemon.tokens().await.map(Json)
}

/// Revokes a join token. Available only on the unix socket of the node that created it.
#[utoipa::path(delete, path = "/v1/tokens/{id}", operation_id = "revoke_token", params(("id" = String, Path)),
    responses((status = 200, body = TokenInfo), (status = 403, body = ApiError), (status = 404, body = ApiError)))]
pub(super) async fn revoke(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(id): PathParams<String>,
) -> JsonResult<TokenInfo> {
    anchors::require_local_user(&author)?;
    let token = daemon.tokens().await?.into_iter().find(|token| token.id == id);
    let token = token.ok_or_else(|| {
        ApiError::not_found("this node has no such token; each anchor lists its own with `fabricctl token list`")
    })?;
    daemon.revoke_token(&author, id).await.map(|()| Json(token))
}
