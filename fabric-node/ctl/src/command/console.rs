//! Serves the web console, and forwards its read-only API requests with the caller's identity.

use std::io::Write;
use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use fabric_client::Client;
use fabric_client::types::error::ApiError;
use include_dir::{Dir, include_dir};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpListener;

use crate::error::Problem;

static ASSETS: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../console/assets");
const RESOURCES: [&str; 10] = [
    "whoami", "status", "node", "nodes", "peers", "paths", "kinds", "drops", "domains", "objects",
];
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'self'; img-src 'self' data:; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
];

struct Console {
    client: Client,
    /// The access secret. It is part of the URL path, because a cookie would also go to other servers on loopback.
    secret: String,
}

pub(super) async fn serve(client: Client, port: u16, out: &mut impl Write) -> Result<(), Problem> {
    client.node().await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener =
        listener.map_err(|error| Problem::Api(ApiError::refused(format!("cannot listen on port {port}: {error}"))))?;
    let secret = format!("{:032x}", rand::random::<u128>());
    writeln!(out, "http://{}/{secret}/", listener.local_addr()?)?;
    out.flush()?;
    let handler = |State(it): State<Arc<Console>>, method, uri| async move { (HEADERS, it.respond(method, uri).await) };
    let router = Router::new()
        .fallback(handler)
        .with_state(Arc::new(Console { client, secret }));
    tokio::select! {
        ended = axum::serve(listener, router).into_future() => Ok(ended?),
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
    }
}

impl Console {
    async fn respond(&self, method: Method, uri: Uri) -> Response {
        let mut parts = uri.path().splitn(3, '/').skip(1);
        // Comparing digests reveals no prefix of the secret through timing.
        if Sha256::digest(parts.next().unwrap_or_default()) != Sha256::digest(&self.secret) {
            return (StatusCode::FORBIDDEN, "Use the URL that `fabricctl console` printed.\n").into_response();
        }
        match parts.next() {
            _ if method != Method::GET => (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET")]).into_response(),
            None => Redirect::to(&format!("/{}/", self.secret)).into_response(),
            Some("") => asset("index.html"),
            Some(path)
                if path.starts_with("v1/") && path.split('/').nth(1).is_some_and(|it| RESOURCES.contains(&it)) =>
            {
                let target = format!("/{path}?{}", uri.query().unwrap_or_default());
                match self.client.exchange(Method::GET, &target, Bytes::new(), None).await {
                    Ok((status, body)) => (status, [(header::CONTENT_TYPE, "application/json")], body).into_response(),
                    Err(problem) => ApiError::try_again(problem.to_string()).into_response(),
                }
            }
            Some(path) => asset(path),
        }
    }
}

fn asset(path: &str) -> Response {
    let kind = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript",
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    ASSETS
        .get_file(path)
        .map(|it| ([(header::CONTENT_TYPE, kind)], it.contents()))
        .ok_or(StatusCode::NOT_FOUND)
        .into_response()
}
