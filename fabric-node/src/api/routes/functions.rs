//! `/v1/packages`, and `/v1/functions` for the ABI 1 functions of this host.

use axum::Json;
use axum::extract::{ConnectInfo, State};

use super::{Daemon, JsonResult, PathParams, RequestBody, label};
use crate::api::backend::Author;
use crate::api::types::chain::Push;
use crate::api::types::error::{ApiError, Code};
use crate::api::types::{Applied, Function, FunctionLoad, FunctionRemoved};

/// Distributes a signed package and creates or replaces its Function. Returns when the reachable hosts have applied it.
#[utoipa::path(post, path = "/v1/packages", request_body = Push,
    responses((status = 200, body = Applied), (status = 409, body = ApiError, description = "the package is refused")))]
pub(super) async fn push(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<Applied> {
    daemon.push(&author, body.json()?).await.map(Json)
}

/// The functions on this host. Deprecated: use a Chain.
#[utoipa::path(get, path = "/v1/functions", responses((status = 200, body = [Function])))]
pub(super) async fn list(State(daemon): Daemon) -> JsonResult<Vec<Function>> {
    daemon.functions().await.map(Json)
}

/// Loads a function from an object file on this host, replacing any function of the same name. Deprecated: use a Chain.
#[utoipa::path(post, path = "/v1/functions", request_body = FunctionLoad,
    responses((status = 200, body = Function), (status = 403, body = ApiError),
        (status = 409, body = ApiError, description = "the file is not a valid function, or the domain has no room for it")))]
pub(super) async fn load(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<Function> {
    require_local_user(&author)?;
    daemon.load_function(&author, body.json()?).await.map(Json)
}

/// Removes a function from this host. Deprecated: use a Chain.
#[utoipa::path(delete, path = "/v1/functions/{domain}/{name}",
    params(("domain" = String, Path), ("name" = String, Path)),
    responses((status = 200, body = FunctionRemoved), (status = 403, body = ApiError), (status = 404, body = ApiError)))]
pub(super) async fn remove(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams((domain, name)): PathParams<(String, String)>,
) -> JsonResult<FunctionRemoved> {
    require_local_user(&author)?;
    let (domain, name) = (label(&domain)?, label(&name)?);
    daemon.remove_function(&author, &domain, &name).await.map(Json)
}

fn require_local_user(author: &Author) -> Result<(), ApiError> {
    if !matches!(author, Author::Local(_)) {
        let message = "functions are loaded and removed over the unix socket of their host only: run it on that host";
        return Err(ApiError::new(Code::Forbidden, message));
    }
    Ok(())
}
