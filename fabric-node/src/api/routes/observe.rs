//! The routes for traces, flows, captures and the path matrix.

use std::convert::Infallible;
use std::future::ready;

use axum::Json;
use axum::body::Body;
use axum::extract::{ConnectInfo, State};
use axum::http::{Extensions, Uri, header};
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;

use super::access::{Certificate, check_certificate};
use super::{Daemon, JsonResult, PathParams, RequestBody, label, query};
use crate::api::backend::Author;
use crate::api::types::error::ApiError;
use crate::api::types::observe::{CaptureRequest, Flows, FlowsQuery, PathMatrix, Trace, TraceQuery};

/// The steps of a connection on each host, and the rule and change that decide it.
#[utoipa::path(get, path = "/v1/domains/{domain}/trace", params(("domain" = String, Path), TraceQuery),
    responses((status = 200, body = Trace)))]
pub(super) async fn trace(
    State(daemon): Daemon,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<Trace> {
    daemon.trace(&label(&domain)?, query(&uri)?).await.map(Json)
}

/// A domain's connections or recent drops on all hosts.
#[utoipa::path(get, path = "/v1/domains/{domain}/flows", params(("domain" = String, Path), FlowsQuery),
    responses((status = 200, body = Flows)))]
pub(super) async fn flows(
    State(daemon): Daemon,
    PathParams(domain): PathParams<String>,
    uri: Uri,
) -> JsonResult<Flows> {
    daemon.flows(&label(&domain)?, query(&uri)?).await.map(Json)
}

/// Streams an endpoint's packets from its host. The last block has statistics, with a comment if the capture ended
/// early.
#[utoipa::path(post, path = "/v1/domains/{domain}/capture", params(("domain" = String, Path)), request_body = CaptureRequest,
    responses((status = 200, content_type = "application/octet-stream", description = "A pcapng file")))]
pub(super) async fn capture(
    State(daemon): Daemon,
    ConnectInfo(author): ConnectInfo<Author>,
    PathParams(domain): PathParams<String>,
    extensions: Extensions,
    body: RequestBody,
) -> Result<Response, ApiError> {
    let blocks = daemon.capture(&author, &label(&domain)?, body.json()?).await?;
    let certificate: Certificate = extensions.get().cloned().unwrap_or_default();
    let blocks = blocks.take_while(move |_| ready(check_certificate(&*daemon, &author, &certificate).is_ok()));
    Ok((
        [(header::CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(blocks.map(Ok::<_, Infallible>)),
    )
        .into_response())
}

/// The health of the paths between all nodes.
#[utoipa::path(get, path = "/v1/paths", responses((status = 200, body = PathMatrix)))]
pub(super) async fn paths(State(daemon): Daemon) -> JsonResult<PathMatrix> {
    daemon.paths().await.map(Json)
}
