//! The routes for history, diff and rollback.

use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::Uri;

use super::{Daemon, JsonResult, PathParams, RequestBody, kind_of, label, query};
use crate::api::backend::Author;
use crate::api::types::changes::{Diff, DiffQuery, HISTORY_LIMIT_MAX, History, HistoryQuery, Rollback, RolledBack};
use crate::api::types::error::ApiError;
use crate::api::types::moment::NotAMoment;

/// Lists the versions of a domain's objects that this node has merged and still stores, newest first.
#[utoipa::path(get, path = "/v1/domains/{domain}/history", params(("domain" = String, Path), HistoryQuery),
    responses((status = 200, body = History), (status = 404, body = ApiError)))]
pub(super) async fn history(
    State(daemon): Daemon,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<History> {
    let ask: HistoryQuery = query(&uri)?;
    if !(1..=HISTORY_LIMIT_MAX).contains(&ask.limit) {
        return Err(ApiError::bad_request(format!("limit is 1 to {HISTORY_LIMIT_MAX}")));
    }
    let kind = ask.kind.as_deref().map(kind_of).transpose()?;
    let name = ask.name.as_deref().map(label).transpose()?;
    daemon
        .history(&label(&domain)?, kind, name.as_ref(), ask.limit)
        .await
        .map(Json)
}

/// Compares a domain at an earlier time with its current state.
#[utoipa::path(get, path = "/v1/domains/{domain}/diff", params(("domain" = String, Path), DiffQuery),
    responses((status = 200, body = Diff), (status = 404, body = ApiError)))]
pub(super) async fn diff(State(daemon): Daemon, PathParams(domain): PathParams<String>, uri: Uri) -> JsonResult<Diff> {
    let ask: DiffQuery = query(&uri)?;
    let at = match ask.at.as_str() {
        "" => "0s",
        at => at,
    };
    daemon
        .diff(&label(&domain)?, at.parse().map_err(invalid_moment)?)
        .await
        .map(Json)
}

/// Restores a domain's objects to an earlier time, atomically. The caller is the author of the new versions.
#[utoipa::path(post, path = "/v1/domains/{domain}/rollback", request_body = Rollback, params(("domain" = String, Path)),
    responses((status = 200, body = RolledBack), (status = 404, body = ApiError),
        (status = 409, body = ApiError, description = "`details` lists what prevents it")))]
pub(super) async fn rollback(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(domain): PathParams<String>,
    body: RequestBody,
) -> JsonResult<RolledBack> {
    let Rollback { to, dry_run } = body.json()?;
    let to = to.parse().map_err(invalid_moment)?;
    daemon.rollback(&author, &label(&domain)?, to, dry_run).await.map(Json)
}

fn invalid_moment(error: NotAMoment) -> ApiError {
    ApiError::bad_request(error.to_string())
}
