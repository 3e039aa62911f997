//! The routes that list and revoke users.

use axum::Json;
use axum::extract::{ConnectInfo, State};
use membership::id::Label;

use super::{Daemon, JsonResult, PathParams};
use crate::api::backend::Author;
use crate::api::types::error::ApiError;
use crate::api::types::{Caller, UserInfo, UserRevoked, UserRole};

/// The user certificates that are valid.
#[utoipa::path(get, path = "/v1/users", operation_id = "list_users", responses((status = 200, body = [UserInfo])))]
pub(super) async fn list(State(daemon): Daemon) -> Json<Vec<UserInfo>> {
    Json(daemon.users())
}

/// Revokes all certificates of a user.
#[utoipa::path(delete, path = "/v1/users/{name}", params(("name" = String, Path)), responses((status = 200, body = UserRevoked)))]
pub(super) async fn revoke(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(name): PathParams<String>,
) -> JsonResult<UserRevoked> {
    daemon.revoke(&author, &user_name(&name)?).await.map(Json)
}

/// The caller's name and role.
#[utoipa::path(get, path = "/v1/whoami", responses((status = 200, body = Caller)))]
pub(super) async fn whoami(ConnectInfo(author): ConnectInfo<Author>) -> Json<Caller> {
    let (name, role) = match author {
        Author::Local(name) => (name, None),
        Author::Certified(name) => (name.to_string(), None),
        Author::Restricted(name, role) => (name.to_string(), Some(role)),
    };
    let (role, domains) = UserRole::of(role.as_ref());
    Json(Caller { name, role, domains })
}

pub(super) fn user_name(text: &str) -> Result<Label, ApiError> {
    Label::of_user(text).map_err(|error| ApiError::bad_request(error.to_string()))
}
