//! The routes for listing and resolving conflicts.

use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, Uri};

use super::{Daemon, JsonResult, PathParams, RequestBody, kind_of, label, query};
use crate::api::backend::Author;
use crate::api::types::changes::{Conflicts, ConflictsQuery, Resolve, Resolved};
use crate::api::types::error::ApiError;
use crate::api::types::version::Precondition;

/// Lists unresolved conflicts between concurrent writes, and the discarded writes of removed nodes.
#[utoipa::path(get, path = "/v1/conflicts", params(ConflictsQuery), responses((status = 200, body = Conflicts)))]
pub(super) async fn list(State(daemon): Daemon, uri: Uri) -> JsonResult<Conflicts> {
    let ask: ConflictsQuery = query(&uri)?;
    let domain = ask.domain.as_deref().map(label).transpose()?;
    daemon.conflicts(domain.as_ref()).await.map(Json)
}

/// Resolves a conflict by writing one of its versions again, superseding all of them.
#[utoipa::path(post, path = "/v1/domains/{domain}/{kind}/{name}/resolve", request_body = Resolve,
    params(("domain" = String, Path), ("kind" = String, Path), ("name" = String, Path),
        ("If-Match" = Option<String>, Header, description = "only if the conflicting versions are unchanged",
            nullable = false, pattern = "^([*]|\"v[0-9a-f]{16}\")$")),
    responses((status = 200, body = Resolved), (status = 404, body = ApiError),
        (status = 409, body = ApiError, description = "there is no conflict, or the version cannot be taken"),
        (status = 412, body = ApiError, description = "the object has another version")))]
pub(super) async fn resolve(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams((domain, kind, name)): PathParams<(String, String, String)>,
    headers: HeaderMap,
    body: RequestBody,
) -> JsonResult<Resolved> {
    let (kind, domain, name) = (kind_of(&kind)?, label(&domain)?, label(&name)?);
    let only_if = Precondition::of(&headers)?;
    let Resolve { take } = body.json()?;
    daemon
        .resolve(&author, (kind, &domain, &name), take, only_if)
        .await
        .map(Json)
}
