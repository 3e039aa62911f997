//! The routes for quarantined domains.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::{Daemon, JsonResult, PathParams, label};
use crate::api::backend::Author;
use crate::api::types::error::ApiError;
use crate::api::types::quarantine::{Quarantined, Released};

/// Lists the domains that are quarantined on this host, sorted by name.
#[utoipa::path(get, path = "/v1/quarantine", responses((status = 200, body = Vec<Quarantined>)))]
pub(super) async fn list(State(daemon): Daemon) -> JsonResult<Vec<Quarantined>> {
    daemon.quarantine().await.map(Json)
}

/// Releases a domain from quarantine on this host.
#[utoipa::path(delete, path = "/v1/quarantine/{domain}", params(("domain" = String, Path)),
    responses((status = 200, body = Released), (status = 404, body = ApiError, description = "it is not in quarantine")))]
pub(super) async fn release(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(domain): PathParams<String>,
) -> JsonResult<Released> {
    daemon.release(&author, &label(&domain)?).await.map(Json)
}
