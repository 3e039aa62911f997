//! The routes for history, diff and rollback.

use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::Uri;
use membership::id::Label;
use overlay::object::Kind;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::{Daemon, JsonResult, PathParams, RequestBody, kind_of, label, query};
use crate::api::backend::{Author, Backend};
use crate::api::types::changes::{
    Diff, DiffQuery, HISTORY_LIMIT_MAX, History, HistoryQuery, Rollback, RolledBack, Written,
};
use crate::api::types::error::{ApiError, Code};
use crate::api::types::moment::{Moment, NotAMoment};

/// Lists the versions of a domain's objects that this node has merged and still stores, newest first.
#[utoipa::path(get, path = "/v1/domains/{domain}/history", params(("domain" = String, Path), HistoryQuery),
    responses((status = 200, body = History), (status = 404, body = ApiError)))]
pub(super) async fn history(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<History> {
    let ask: HistoryQuery = query(&uri)?;
    if !(1..=HISTORY_LIMIT_MAX).contains(&ask.limit) {
        return Err(ApiError::bad_request(format!("limit is 1 to {HISTORY_LIMIT_MAX}")));
    }
    let kind = ask.kind.as_deref().map(kind_of).transpose()?;
    let name = ask.name.as_deref().map(label).transpose()?;
    let domain = label(&domain)?;
    let mut history = daemon.history(&domain, kind, name.as_ref(), ask.limit).await?;
    let deleted = last_deletion(&*daemon, &author, &domain).await?;
    if let Some(visible) = history.entries.iter().position(|it| !is_after(&it.stamp, deleted)) {
        history.entries.truncate(visible);
        history.more = false;
    }
    Ok(Json(history))
}

/// Compares a domain at an earlier time with its current state.
#[utoipa::path(get, path = "/v1/domains/{domain}/diff", params(("domain" = String, Path), DiffQuery),
    responses((status = 200, body = Diff), (status = 404, body = ApiError)))]
pub(super) async fn diff(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<Diff> {
    let ask: DiffQuery = query(&uri)?;
    let at = match ask.at.as_str() {
        "" => "0s",
        at => at,
    };
    let at = at.parse().map_err(invalid_moment)?;
    visible_diff(&*daemon, &author, &label(&domain)?, at).await.map(Json)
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
    let (domain, to): (Label, Moment) = (label(&domain)?, to.parse().map_err(invalid_moment)?);
    if last_deletion(&*daemon, &author, &domain).await?.is_some() {
        visible_diff(&*daemon, &author, &domain, to.clone()).await?;
    }
    daemon.rollback(&author, &domain, to, dry_run).await.map(Json)
}

async fn visible_diff(daemon: &dyn Backend, author: &Author, domain: &Label, at: Moment) -> Result<Diff, ApiError> {
    let diff = daemon.diff(domain, at).await?;
    if is_after(&diff.at, last_deletion(daemon, author, domain).await?) {
        return Ok(diff);
    }
    let message = format!("only an admin may go back to before the deletion of domain {domain}");
    Err(ApiError::new(Code::Forbidden, message))
}

/// When the domain was last deleted, for an editor or viewer. Before that, its name may have been another tenant's.
async fn last_deletion(
    daemon: &dyn Backend,
    author: &Author,
    domain: &Label,
) -> Result<Option<OffsetDateTime>, ApiError> {
    let Author::Restricted(..) = author else {
        return Ok(None);
    };
    let history = daemon.history(domain, Some(Kind::Domain), None, usize::MAX).await?;
    let deletion = history.entries.iter().find(|it| it.action == Written::Deleted);
    Ok(deletion.and_then(|it| OffsetDateTime::parse(&it.stamp, &Rfc3339).ok()))
}

fn is_after(time: &str, limit: Option<OffsetDateTime>) -> bool {
    limit.is_none() || OffsetDateTime::parse(time, &Rfc3339).ok() > limit
}

fn invalid_moment(error: NotAMoment) -> ApiError {
    ApiError::bad_request(error.to_string())
}
