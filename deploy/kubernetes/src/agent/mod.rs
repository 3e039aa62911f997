//! The Helm chart's process on each node. It configures the CNI plugin and, unless the host has one, runs the daemon.

pub mod anchors;
mod cni_config;
mod coordinator;
mod daemon;
mod registry;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use fabric_client::{Api, Client, DEFAULT_SOCKET, Method};
use tokio::time::{sleep, timeout};

use self::daemon::Daemon;
use self::registry::Registry;
use crate::health::{self, OPENMETRICS, Readiness};

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Ends an attempt whose connection has gone silent.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(90);
const HOST_PORT: &str = "/sys/class/net/fabhost";
/// Where cloud load balancers check kube-proxy.
const PROXY_HEALTH_PORT: u16 = 10256;

/// Connects a Kubernetes node to Fabric. It runs in the Helm chart's DaemonSet.
#[derive(Debug, clap::Parser)]
#[command(bin_name = "fabric-kube agent", version)]
pub struct Options {
    /// The name of this Node
    #[arg(long, env = "NODE_NAME")]
    node: String,

    /// Its address
    #[arg(long, env = "NODE_ADDRESS")]
    address: IpAddr,

    /// Serve /livez, /readyz and, with --daemon, the daemon's /metrics over HTTP on this address
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: SocketAddr,

    /// The file to which the CNI configuration is written
    #[arg(long, value_name = "FILE")]
    cni_file: PathBuf,

    /// The CNI configuration
    #[arg(long, env = "CNI_CONFIG", value_name = "JSON")]
    cni_config: String,

    /// Run fabric-node, and keep Fabric's members in step with the Nodes
    #[arg(long)]
    daemon: bool,

    /// Choose the anchors, preferring Nodes that have this label
    #[arg(long, value_name = "KEY", requires = "daemon")]
    anchor_label: Option<String>,
}

/// Runs until SIGTERM or SIGINT, or until its daemon exits.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let api = Client::new(Api::Unix(DEFAULT_SOCKET.into()), None)?;
    let readiness = Readiness::default();
    let mut routes = readiness.routes("/readyz");
    if options.daemon {
        routes = routes.route("/metrics", get(daemon_metrics).with_state(api.clone()));
    }
    health::serve(options.listen, routes).await?;
    let registry = Registry::new(crate::connect(None).await?);
    let mut daemon = Daemon::new(&options, &api, &registry);
    let result = tokio::select! {
        result = daemon.supervise(), if options.daemon => result,
        result = maintain_node(&options, &api, &readiness) => result,
        result = crate::stop_signal() => result,
    };
    daemon.stop().await?;
    result
}

/// The CNI configuration makes the Node ready, so it is written only once pods can reach their node.
async fn maintain_node(options: &Options, api: &Client, readiness: &Readiness) -> anyhow::Result<()> {
    let server = kube::Config::incluster()?.cluster_url.to_string();
    let (proxy_readiness, mut has_proxy_port) = (Readiness::default(), false);
    let check = async || {
        // Forwarding does not depend on the daemon.
        let is_attached = Path::new(HOST_PORT).exists();
        proxy_readiness.set(is_attached);
        cni_config::write_kubeconfig(&options.cni_file, &server)?;
        node_id(api).await?;
        ensure!(
            is_attached,
            "the node has no host port yet; see its events and the controller's log"
        );
        cni_config::install(&options.cni_file, &options.cni_config)
    };
    loop {
        retry("the node is not ready", async || {
            check().await.inspect_err(|_| readiness.set(false))
        })
        .await;
        readiness.set(true);
        // During a migration, kube-proxy still has the port.
        let address = SocketAddr::new(options.address, PROXY_HEALTH_PORT);
        has_proxy_port = has_proxy_port || health::serve(address, proxy_readiness.routes("/healthz")).await.is_ok();
        sleep(RETRY_INTERVAL).await;
    }
}

/// The client's own error advises `systemctl`, which does not apply to a pod.
async fn node_id(api: &Client) -> anyhow::Result<String> {
    Ok(api.node().await.ok().context("fabric-node does not answer")?.id)
}

async fn daemon_metrics(State(api): State<Client>) -> Result<impl IntoResponse, StatusCode> {
    let response = api.exchange(Method::GET, "/metrics", Bytes::new(), None).await;
    let (status, body) = response.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    Ok((status, [(header::CONTENT_TYPE, OPENMETRICS)], body))
}

/// Repeats an operation until it succeeds, and logs each new reason for its failure.
async fn retry<T>(failure: &str, mut operation: impl AsyncFnMut() -> anyhow::Result<T>) -> T {
    let mut logged = String::new();
    loop {
        let reason = match timeout(ATTEMPT_TIMEOUT, operation())
            .await
            .context("timed out")
            .flatten()
        {
            Ok(result) => return result,
            Err(error) => format!("{error:#}"),
        };
        if reason != logged {
            tracing::warn!(reason, "{failure}");
            logged = reason;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
