//! Maps HTTP requests to [`Backend`] calls. Middleware applies the size, time and concurrency limits to all handlers.

pub(crate) mod access;
pub(crate) mod anchors;
pub(crate) mod backup;
pub(crate) mod ca;
pub(crate) mod conflicts;
mod encryption;
pub(crate) mod functions;
pub(crate) mod history;
mod limits;
pub(crate) mod nodes;
mod observe;
pub mod openapi;
pub(crate) mod quarantine;
mod refresh;
mod tokens;
mod traffic;
pub(crate) mod upgrade;
mod users;
mod watch;

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{ConnectInfo, DefaultBodyLimit, FromRequest, FromRequestParts, Path, Query, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header, request};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete as delete_of, get, post};
use axum::{Extension, Json, Router};
use membership::id::Label;
use overlay::object::Kind;
use serde::de::DeserializeOwned;
use tokio_util::task::TaskTracker;

use super::backend::{Author, Backend};
use super::types::error::{ApiError, Code};
use super::types::kinds::{self, KindInfo};
use super::types::version::Precondition;
use super::types::{
    Applied, Apply, ApplyQuery, Attach, Attached, DeleteQuery, Deleted, DescribeQuery, Detached, Drop, Manifest,
    NodeIdentity, Object, Peer, Progress, Release, Status, Token, TokenRequest, UserCertificate, UserRequest,
};
use crate::shares::Semaphores;

/// utoipa takes the name `Object` for its own free-form schema.
type StoredObject = Object;
pub(super) type Daemon = State<Arc<dyn Backend>>;
pub(super) type JsonResult<T> = Result<Json<T>, ApiError>;

/// Builds the API's router. Requests carry their [`Author`] as connection info. `changes` tracks the writes in
/// progress, so that shutdown can wait for them.
pub fn router(backend: Arc<dyn Backend>, changes: TaskTracker) -> Router {
    Router::new()
        .route("/v1/status", get(status))
        .route("/v1/node", get(identity))
        .route("/v1/nodes", get(nodes::summaries))
        .route("/v1/whoami", get(users::whoami))
        .route("/v1/peers", get(peers))
        .route("/v1/drops", get(drops))
        .route("/metrics", get(metrics))
        .route("/v1/functions", get(functions::list).post(functions::load))
        .route("/v1/functions/{domain}/{name}", delete_of(functions::remove))
        .route("/v1/packages", post(functions::push))
        .route("/v1/kinds", get(list_kinds))
        .route("/v1/apply", post(apply))
        .route("/v1/objects/{kind}", get(list_all))
        .route(
            "/v1/watch",
            get(watch::watch).layer(Extension(Arc::new(Semaphores::<Label>::new(1)))),
        )
        .route("/v1/domains", get(list_domains))
        .route("/v1/backup", get(backup::backup))
        .route("/v1/conflicts", get(conflicts::list))
        .route("/v1/domains/{domain}/history", get(history::history))
        .route("/v1/paths", get(observe::paths))
        .route("/v1/domains/{domain}/trace", get(observe::trace))
        .route("/v1/domains/{domain}/flows", get(observe::flows))
        .route("/v1/domains/{domain}/traffic", get(traffic::traffic))
        .route("/v1/domains/{domain}/proposal", get(traffic::proposal))
        .route("/v1/domains/{domain}/unused-rules", get(traffic::unused_rules))
        .route("/v1/domains/{domain}/capture", post(observe::capture))
        .route("/v1/domains/{domain}/diff", get(history::diff))
        .route("/v1/domains/{domain}/rollback", post(history::rollback))
        .route("/v1/domains/{domain}/{kind}", get(list))
        .route("/v1/domains/{domain}/{kind}/{name}", get(describe).delete(delete))
        .route("/v1/domains/{domain}/{kind}/{name}/resolve", post(conflicts::resolve))
        .route("/v1/endpoints/{domain}/{name}/attach", post(attach))
        .route("/v1/endpoints/{domain}/{name}/detach", post(detach))
        .route("/v1/endpoints/{domain}/{name}/release", post(release_endpoint))
        .route("/v1/anchors", get(anchors::list).post(anchors::add))
        .route("/v1/anchors/{node}", delete_of(anchors::remove))
        .route("/v1/ca", get(ca::show))
        .route("/v1/ca/rotate", post(ca::rotate))
        .route("/v1/nodes/{node}", delete_of(nodes::remove))
        .route("/v1/nodes/{node}/drain", post(nodes::drain))
        .route("/v1/nodes/{node}/undrain", post(nodes::undrain))
        .route("/v1/leave", post(nodes::leave))
        .route("/v1/quarantine", get(quarantine::list))
        .route("/v1/quarantine/{domain}", delete_of(quarantine::release))
        .route("/v1/cluster/recover", post(nodes::recover))
        .route("/v1/cluster/upgrade", get(upgrade::show))
        .route("/v1/cluster/upgrade/finish", post(upgrade::finish))
        .route("/v1/encryption", get(encryption::show))
        .route("/v1/encryption/rotate", post(encryption::rotate))
        .route("/v1/tokens", get(tokens::list).post(token))
        .route("/v1/tokens/{id}", axum::routing::delete(tokens::revoke))
        .route("/v1/users", get(users::list).post(user))
        .route("/v1/users/{name}", delete_of(users::revoke))
        .route("/v1/progress/{id}", get(progress))
        .route("/v1/openapi.json", get(openapi_document))
        .route_layer(middleware::from_fn_with_state(backend.clone(), access::check))
        .fallback(no_such_resource)
        .method_not_allowed_fallback(no_such_method)
        // `limits::enforce` buffers the body and enforces its size limit before any handler runs.
        .layer(DefaultBodyLimit::disable())
        .layer(middleware::from_fn_with_state(
            Arc::new(limits::RequestLimits::new(changes)),
            limits::enforce,
        ))
        .with_state(backend)
}

/// The content type of `/metrics`.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

async fn no_such_resource(uri: Uri) -> ApiError {
    let message = format!("there is no {}; see /v1/openapi.json", uri.path());
    ApiError::new(Code::NoSuchResource, message)
}

async fn no_such_method(uri: Uri) -> Response {
    let message = format!("{} does not take this method; see /v1/openapi.json", uri.path());
    (
        StatusCode::METHOD_NOT_ALLOWED,
        Json(ApiError::new(Code::NoSuchResource, message)),
    )
        .into_response()
}

/// The status of this node, its cluster and its datapath.
#[utoipa::path(get, path = "/v1/status", responses((status = 200, body = Status)))]
pub(super) async fn status(State(daemon): Daemon) -> JsonResult<Status> {
    daemon.status().await.map(Json)
}

/// The ID and name of this node. Much cheaper than its status.
#[utoipa::path(get, path = "/v1/node", responses((status = 200, body = NodeIdentity)))]
pub(super) async fn identity(State(daemon): Daemon) -> JsonResult<NodeIdentity> {
    daemon.identity().await.map(Json)
}

/// The other nodes of the cluster.
#[utoipa::path(get, path = "/v1/peers", responses((status = 200, body = [Peer])))]
pub(super) async fn peers(State(daemon): Daemon) -> JsonResult<Vec<Peer>> {
    daemon.peers().await.map(Json)
}

/// Counters of dropped packets on this node.
#[utoipa::path(get, path = "/v1/drops", responses((status = 200, body = [Drop])))]
pub(super) async fn drops(State(daemon): Daemon) -> JsonResult<Vec<Drop>> {
    daemon.drops().await.map(Json)
}

/// The metrics of this node for Prometheus, as OpenMetrics text.
#[utoipa::path(get, path = "/metrics",
    responses((status = 200, body = String, content_type = "application/openmetrics-text")))]
pub(super) async fn metrics(State(daemon): Daemon) -> Result<Response, ApiError> {
    let text = daemon.metrics().await?;
    Ok(([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response())
}

/// The kinds of object.
#[utoipa::path(get, path = "/v1/kinds", responses((status = 200, body = [KindInfo])))]
pub(super) async fn list_kinds() -> Json<Vec<KindInfo>> {
    Json(kinds::all())
}

/// The objects of a kind in all domains.
#[utoipa::path(get, path = "/v1/objects/{kind}", params(("kind" = String, Path, description = "as in /v1/kinds")),
    responses((status = 200, body = [StoredObject]), (status = 404, body = ApiError)))]
pub(super) async fn list_all(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(kind): PathParams<String>,
) -> JsonResult<Vec<Object>> {
    list_visible(&*daemon, &author, kind_of(&kind)?).await.map(Json)
}

/// Reads only the author's domains, so that the request's cost does not depend on other tenants.
async fn list_visible(daemon: &dyn Backend, author: &Author, kind: Kind) -> Result<Vec<Object>, ApiError> {
    let Author::Restricted(_, role) = author else {
        return daemon.list(kind, None).await;
    };
    let mut objects = Vec::new();
    for domain in &role.domains {
        match daemon.list(kind, Some(domain)).await {
            Err(error) if error.code == Code::NotFound => {}
            listed => objects.extend(listed?),
        }
    }
    Ok(objects)
}

/// All domains.
#[utoipa::path(get, path = "/v1/domains", responses((status = 200, body = [StoredObject])))]
pub(super) async fn list_domains(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
) -> JsonResult<Vec<Object>> {
    list_visible(&*daemon, &author, Kind::Domain).await.map(Json)
}

/// The objects of a kind in a domain.
#[utoipa::path(get, path = "/v1/domains/{domain}/{kind}",
    params(("domain" = String, Path), ("kind" = String, Path, description = "as in /v1/kinds")),
    responses((status = 200, body = [StoredObject]), (status = 404, body = ApiError)))]
pub(super) async fn list(
    State(daemon): Daemon,
    PathParams((domain, kind)): PathParams<(String, String)>,
) -> JsonResult<Vec<Object>> {
    daemon.list(kind_of(&kind)?, Some(&label(&domain)?)).await.map(Json)
}

/// One object, with the hosts on which it is applied.
#[utoipa::path(get, path = "/v1/domains/{domain}/{kind}/{name}",
    params(("domain" = String, Path), ("kind" = String, Path), ("name" = String, Path), DescribeQuery),
    responses((status = 200, body = StoredObject, headers(("ETag" = String, description = "its version, for `If-Match`"))),
        (status = 404, body = ApiError)))]
pub(super) async fn describe(
    State(daemon): Daemon,
    PathParams((domain, kind, name)): PathParams<(String, String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let ask: DescribeQuery = query(&uri)?;
    let object = daemon
        .describe(kind_of(&kind)?, &label(&domain)?, &label(&name)?, ask.programmed)
        .await?;
    Ok(([(header::ETAG, object.version.etag())], Json(object)).into_response())
}

/// Deletes an object and, with `cascade`, the objects that depend on it.
#[utoipa::path(delete, path = "/v1/domains/{domain}/{kind}/{name}",
    params(("domain" = String, Path), ("kind" = String, Path), ("name" = String, Path), DeleteQuery,
        ("If-Match" = Option<String>, Header, description = "delete only this version of it",
            nullable = false, pattern = "^([*]|\"v[0-9a-f]{16}\")$")),
    responses((status = 200, body = Deleted), (status = 404, body = ApiError),
        (status = 409, body = ApiError, description = "objects depend on it; `details` lists them"),
        (status = 412, body = ApiError, description = "it has another version; `details` has the current one")))]
pub(super) async fn delete(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams((domain, kind, name)): PathParams<(String, String, String)>,
    uri: Uri,
    headers: HeaderMap,
) -> JsonResult<Deleted> {
    let ask: DeleteQuery = query(&uri)?;
    let (kind, domain, name) = (kind_of(&kind)?, label(&domain)?, label(&name)?);
    daemon
        .delete(&author, (kind, &domain, &name), ask, Precondition::of(&headers)?)
        .await
        .map(Json)
}

/// Creates or updates objects. The body is JSON, or one manifest if the content type is `application/yaml`. An object
/// that gives a `version` is accepted only if the stored object has that version or already has the same content. The
/// precondition headers work likewise, for requests with exactly one object.
#[utoipa::path(post, path = "/v1/apply", request_body = Apply,
    params(ApplyQuery, ("If-Match" = Option<String>, Header, description = "write only over this version",
            nullable = false, pattern = "^([*]|\"v[0-9a-f]{16}\")$"),
        ("If-None-Match" = Option<String>, Header, description = "`*`: write only if it does not exist", nullable = false, pattern = "^[*]$")),
    responses((status = 200, body = Applied), (status = 422, body = ApiError, description = "a manifest is invalid"),
        (status = 412, body = ApiError, description = "an object has another version; `details` has the current one")))]
pub(super) async fn apply(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    uri: Uri,
    headers: HeaderMap,
    body: RequestBody,
) -> JsonResult<Applied> {
    let ask: ApplyQuery = query(&uri)?;
    let request = if body.yaml { body.manifest()? } else { body.json()? };
    drop(body);
    daemon
        .apply(&author, request, Precondition::of(&headers)?, ask.replicas)
        .await
        .map(Json)
}

/// The progress of the running apply that has this `progress_id`.
#[utoipa::path(get, path = "/v1/progress/{id}", params(("id" = u64, Path, maximum = 4294967295.0)),
    responses((status = 200, body = Progress)))]
pub(super) async fn progress(State(daemon): Daemon, PathParams(id): PathParams<u32>) -> Json<Progress> {
    Json(daemon.progress(id))
}

/// Binds an endpoint to a namespace or an interface of this host.
#[utoipa::path(post, path = "/v1/endpoints/{domain}/{name}/attach", request_body = Attach,
    params(("domain" = String, Path), ("name" = String, Path)),
    responses((status = 200, body = Attached), (status = 404, body = ApiError), (status = 409, body = ApiError)))]
pub(super) async fn attach(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams((domain, name)): PathParams<(String, String)>,
    body: RequestBody,
) -> JsonResult<Attached> {
    daemon
        .attach(&author, &label(&domain)?, &label(&name)?, body.json()?)
        .await
        .map(Json)
}

/// Undoes `attach` on this host.
#[utoipa::path(post, path = "/v1/endpoints/{domain}/{name}/detach",
    params(("domain" = String, Path), ("name" = String, Path)),
    responses((status = 200, body = Detached), (status = 404, body = ApiError)))]
pub(super) async fn detach(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams((domain, name)): PathParams<(String, String)>,
) -> JsonResult<Detached> {
    daemon.detach(&author, &label(&domain)?, &label(&name)?).await.map(Json)
}

/// Detaches an endpoint if it is on this host. Unlike `detach`, succeeds if it is elsewhere or does not exist.
#[utoipa::path(post, path = "/v1/endpoints/{domain}/{name}/release", request_body = Release,
    params(("domain" = String, Path), ("name" = String, Path)), responses((status = 200, body = Detached)))]
pub(super) async fn release_endpoint(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams((domain, name)): PathParams<(String, String)>,
    body: RequestBody,
) -> JsonResult<Detached> {
    daemon
        .release_endpoint(&author, &label(&domain)?, &label(&name)?, body.json()?)
        .await
        .map(Json)
}

/// Creates a join token. Available only on an anchor's unix socket, because a joined node would outlive the certificate
/// of the user who admitted it.
#[utoipa::path(post, path = "/v1/tokens", request_body = TokenRequest,
    responses((status = 200, body = Token), (status = 403, body = ApiError), (status = 409, body = ApiError)))]
pub(super) async fn token(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<Token> {
    anchors::require_local_user(&author)?;
    daemon.token(&author, body.json()?).await.map(Json)
}

/// Issues a certificate to an API user. Available only on an anchor's unix socket, because certificate holders could
/// otherwise extend their own access.
#[utoipa::path(post, path = "/v1/users", request_body = UserRequest,
    responses((status = 200, body = UserCertificate), (status = 403, body = ApiError), (status = 409, body = ApiError)))]
pub(super) async fn user(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    body: RequestBody,
) -> JsonResult<UserCertificate> {
    if !matches!(author, Author::Local(_)) {
        let message = "certificates of users are made over the unix socket of an anchor only: run it on that host";
        return Err(ApiError::new(Code::Forbidden, message));
    }
    let request: UserRequest = body.json()?;
    daemon
        .user(&author, &users::user_name(&request.name)?, request)
        .await
        .map(Json)
}

async fn openapi_document() -> Json<utoipa::openapi::OpenApi> {
    Json(openapi::document())
}

pub(super) fn kind_of(text: &str) -> Result<Kind, ApiError> {
    kinds::parse(text).map_err(ApiError::not_found)
}

pub(super) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    let found = Query::try_from_uri(uri).map_err(|error| ApiError::bad_request(error.body_text()))?;
    Ok(found.0)
}

pub(super) fn label(text: &str) -> Result<Label, ApiError> {
    text.parse()
        .map_err(|error: membership::id::IdError| ApiError::bad_request(error.to_string()))
}

/// The body of a request.
pub(super) struct RequestBody {
    yaml: bool,
    bytes: Bytes,
}

impl RequestBody {
    /// Parses the body as JSON. An empty body counts as `{}`.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let bytes: &[u8] = if self.bytes.is_empty() { b"{}" } else { &self.bytes };
        // Serde would read a struct from an array too.
        if bytes.trim_ascii_start().starts_with(b"[") {
            return Err(ApiError::bad_request(
                "the body is not as expected: it must be a JSON object",
            ));
        }
        serde_json::from_slice(bytes)
            .or_else(|error| with_integers(bytes).ok_or(error))
            .map_err(|error| ApiError::bad_request(format!("the body is not as expected: {error}")))
    }

    fn manifest(&self) -> Result<Apply, ApiError> {
        let text = overlay::text::decode(self.bytes.to_vec())
            .ok_or_else(|| ApiError::bad_request("the body is neither UTF-8 nor UTF-16"))?;
        let manifest = Manifest {
            source: "request".to_owned(),
            text,
        };
        Ok(Apply {
            manifests: vec![manifest],
            ..Apply::default()
        })
    }
}

/// Parses a small body again with floats such as `3600.0` converted to integers, since JSON Schema allows them as such.
fn with_integers<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let mut body: serde_json::Value = serde_json::from_slice(Some(bytes).filter(|it| it.len() <= 65_536)?).ok()?;
    let mut floats = body.as_object_mut()?.values_mut().filter(|it| it.is_f64()).peekable();
    floats.peek()?;
    for field in floats {
        *field = field.as_f64()?.to_string().parse::<u64>().ok()?.into();
    }
    serde_json::from_value(body).ok()
}

impl<S: Send + Sync> FromRequest<S> for RequestBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let kind = request
            .headers()
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok());
        let yaml = kind.is_some_and(|kind| kind.split(';').next().is_some_and(|kind| kind.trim().ends_with("yaml")));
        let bytes = Bytes::from_request(request, state).await;
        let bytes = bytes.map_err(|error| ApiError::bad_request(error.body_text()))?;
        Ok(Self { yaml, bytes })
    }
}

/// Extracts path parameters, rejecting invalid ones with an API error.
pub(super) struct PathParams<T>(pub(super) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut request::Parts, state: &S) -> Result<Self, ApiError> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(it)| Self(it))
            .map_err(|error| ApiError::bad_request(error.body_text()))
    }
}
