//! The HTTP endpoints for kubelet's probes and for Prometheus.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;

pub(crate) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Whether the process does its job.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readiness(Gauge);

impl Readiness {
    pub(crate) fn set(&self, is_ready: bool) {
        self.0.set(is_ready.into());
    }

    /// Reports the readiness at `path`, and the liveness at `/livez`.
    pub(crate) fn routes(&self, path: &str) -> Router {
        let ready = async |State(gauge): State<Gauge>| match gauge.get() {
            0 => (StatusCode::SERVICE_UNAVAILABLE, "not ready; see the log\n"),
            _ => (StatusCode::OK, "ok\n"),
        };
        let routes = Router::new().route(path, get(ready));
        routes.route("/livez", get("ok\n")).with_state(self.0.clone())
    }
}

pub(crate) fn metrics_route(registry: Registry) -> Router {
    let metrics = async |State(registry): State<Arc<Registry>>| {
        let mut text = String::new();
        match encode(&mut text, &registry) {
            Ok(()) => ([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response(),
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        }
    };
    Router::new()
        .route("/metrics", get(metrics))
        .with_state(registry.into())
}

/// Serves in the background until the process exits.
pub(crate) async fn serve(address: SocketAddr, routes: Router) -> anyhow::Result<()> {
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(())
}
