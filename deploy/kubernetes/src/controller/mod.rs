//! The controller. The instance that holds the lease watches both sides, and applies what has changed.
//!
//! It keeps no state of its own, so after any lasting failure it exits, and another instance starts afresh.

mod base_objects;
mod fallback;
mod feedback;
mod lease;
mod metrics;
mod sync;
mod watch;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};

use self::base_objects::BaseObjects;
use self::feedback::Feedback;
use self::lease::Lease;
use self::metrics::Metrics;
use self::sync::Synchronizer;
use self::watch::Message;
use crate::cluster::Cluster;
use crate::domain::Id;
use crate::fabric::{self, DEFAULT_API};
use crate::health::{self, Readiness};

/// How long the daemon may be unavailable, as during its restart.
const PATIENCE: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const QUEUE_LENGTH: usize = 16_384;

/// Keeps a Fabric domain in step with a Kubernetes cluster. Container runtimes also call this program, as a CNI plugin.
#[derive(Debug, clap::Parser)]
#[command(name = "fabric-kube", version)]
pub struct Options {
    /// The cluster's domain
    #[arg(long, env = "FABRIC_KUBE_DOMAIN")]
    domain: String,

    /// The Network of the pods
    #[arg(long, env = "FABRIC_KUBE_NETWORK", default_value = "pods")]
    network: String,

    /// The local daemon's socket
    #[arg(long, env = "FABRIC_API", value_name = "unix:PATH", default_value = DEFAULT_API)]
    api: String,

    /// The controller's credentials for Kubernetes
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,

    /// The namespace of the Lease that elects the active controller
    #[arg(long, env = "FABRIC_KUBE_LEASE_NAMESPACE", default_value = "kube-system")]
    lease_namespace: String,

    /// Let nodes forward connections from these prefixes, such as a former pod network's, to pods and ClusterIPs
    #[arg(long, env = "FABRIC_KUBE_FORWARD_FROM", value_name = "PREFIX", value_delimiter = ',')]
    forward_from: Vec<ipnet::IpNet>,

    /// The API server's --service-node-port-range [default: 30000-32767]
    #[arg(long, env = "FABRIC_KUBE_NODE_PORT_RANGE", value_name = "FIRST-LAST", value_parser = port_range)]
    node_port_range: Option<RangeInclusive<u16>>,

    /// Serve /livez, /readyz and /metrics over HTTP on this address
    #[arg(long, env = "FABRIC_KUBE_LISTEN", value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,

    /// The domain's own objects, as a JSON array; they are applied whenever this value changes
    #[arg(long, env = "FABRIC_KUBE_OBJECTS", value_name = "JSON")]
    objects: Option<BaseObjects>,

    /// Fabric's nodes are named after the whole name of their Node, as the Helm chart's daemons are
    #[arg(long)]
    full_node_names: bool,
}

fn port_range(text: &str) -> anyhow::Result<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').context("expected a range such as 30000-32767")?;
    let range = first.trim().parse()?..=last.trim().parse()?;
    anyhow::ensure!(!range.is_empty(), "the first port is above the last");
    Ok(range)
}

/// Runs until SIGTERM or SIGINT, or a lasting failure.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let daemon = fabric::Client::new(&options.api, &options.domain)?;
    let client = crate::connect(options.kubeconfig.as_deref()).await?;
    let mut lease = Lease::new(client.clone(), &options.lease_namespace);
    let (metrics, readiness) = (Metrics::new(), Readiness::default());
    if let Some(address) = options.listen {
        health::serve(
            address,
            readiness
                .routes("/readyz")
                .merge(health::metrics_route(metrics.registry())),
        )
        .await?;
    }
    let serve = async {
        if let Some(objects) = &options.objects {
            objects.check_service_subnets(client.clone()).await?;
        }
        let checked = check_domain(&options, &daemon).await;
        checked.with_context(|| format!("cannot use Network {}/{}", options.domain, options.network))?;
        lease.acquire(&readiness).await;
        metrics.leader.set(1);
        let mut cluster = Cluster::new(&options.network);
        cluster.has_full_node_names = options.full_node_names;
        cluster.node_port_range = options.node_port_range;
        cluster.forward_from = options.forward_from.iter().map(ipnet::IpNet::trunc).collect();
        // A task of its own, so that a long rendering cannot delay the lease's renewal.
        let mut leader = JoinSet::new();
        leader.spawn(async move {
            let mut patience = Patience::new();
            while let Some(objects) = &options.objects
                && let Err(error) = objects.apply(&daemon, false).await
            {
                patience.wait(error).await?;
            }
            lead(client, daemon, cluster, metrics).await
        });
        tokio::select! {
            Some(result) = leader.join_next() => result?,
            () = lease.keep() => anyhow::bail!("lost the lease"),
        }
    };
    let result = tokio::select! {
        result = serve => result,
        result = crate::stop_signal() => result,
    };
    lease.release().await;
    result
}

/// Waits for the daemon, and fails if the domain is neither there nor can be created.
async fn check_domain(options: &Options, daemon: &fabric::Client) -> Result<(), fabric::Error> {
    let mut patience = Patience::new();
    loop {
        let checked = match &options.objects {
            Some(objects) => objects.apply(daemon, true).await,
            None => daemon.get(&Id::new("Network", &options.network)).await.map(drop),
        };
        let Err(error) = checked else { return Ok(()) };
        match patience.wait(error).await {
            // `/readyz` reports this. An exit would only add kubelet's back-off to a new node's start.
            Err(fabric::Error::Unavailable(_)) if options.listen.is_some() => patience = Patience::new(),
            waited => waited?,
        }
    }
}

async fn lead(
    client: kube::Client,
    daemon: fabric::Client,
    mut cluster: Cluster,
    metrics: Metrics,
) -> anyhow::Result<()> {
    let (sender, mut receiver) = mpsc::channel(QUEUE_LENGTH);
    let watches = watch::start(&client, &daemon, &sender);
    let mut synchronizer = Synchronizer::new(daemon, Feedback::start(client));
    let (mut unlisted, mut messages) = (watches.len(), Vec::new());
    loop {
        tokio::select! {
            biased;
            _ = receiver.recv_many(&mut messages, QUEUE_LENGTH) => {}
            () = yield_now(), if unlisted == 0 && synchronizer.has_backlog() => {}
        }
        for message in messages.drain(..) {
            match message {
                Message::Change(change) => cluster.apply(change),
                Message::Listing(listing) => synchronizer.compare(&mut cluster, listing),
                Message::Listed => unlisted -= 1,
                Message::Failed(error) => return Err(error.into()),
            }
        }
        // An incomplete state would delete the objects of all that is missing.
        if unlisted > 0 {
            continue;
        }
        let began = Instant::now();
        let mut patience = Patience::new();
        while let Err(error) = synchronizer.run(&mut cluster).await {
            patience.wait(error).await?;
        }
        metrics.sync_duration.observe(began.elapsed().as_secs_f64());
        synchronizer.measure(&metrics);
    }
}

/// Limits how long an operation is repeated while the daemon is unavailable.
struct Patience {
    first_failure: Option<Instant>,
}

impl Patience {
    fn new() -> Self {
        Self { first_failure: None }
    }

    /// Pauses before another attempt, or returns the error.
    async fn wait(&mut self, error: fabric::Error) -> Result<(), fabric::Error> {
        let since = *self.first_failure.get_or_insert_with(|| {
            tracing::warn!(%error, "a request failed");
            Instant::now()
        });
        if matches!(error, fabric::Error::Refused(_)) || since.elapsed() > PATIENCE {
            return Err(error);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}
