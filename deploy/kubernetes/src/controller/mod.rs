//! The controller. The instance that holds the lease watches both sides, and applies what has changed.
//!
//! It keeps no state of its own, so after any lasting failure it exits, and another instance starts afresh.

mod fallback;
mod feedback;
mod lease;
mod sync;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};

use self::feedback::Feedback;
use self::lease::Lease;
use self::sync::Synchronizer;
use self::watch::Message;
use crate::cluster::Cluster;
use crate::domain::Id;
use crate::fabric::{self, DEFAULT_API};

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
}

/// Runs until SIGTERM or SIGINT, or a lasting failure.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let daemon = fabric::Client::new(&options.api, &options.domain)?;
    let client = crate::connect(options.kubeconfig.as_deref()).await?;
    let mut lease = Lease::new(client.clone(), &options.lease_namespace);
    let mut terminate = signal(SignalKind::terminate())?;
    let serve = async {
        let mut patience = Patience::new();
        while let Err(error) = daemon.get(&Id::new("Network", &options.network)).await {
            let waited = patience.wait(error).await;
            waited.with_context(|| format!("cannot read Network {}/{}", options.domain, options.network))?;
        }
        lease.acquire().await;
        // A task of its own, so that a long rendering cannot delay the lease's renewal.
        let mut leader = JoinSet::new();
        leader.spawn(lead(client, daemon.clone(), Cluster::new(&options.network)));
        tokio::select! {
            Some(result) = leader.join_next() => result?,
            () = lease.keep() => anyhow::bail!("lost the lease"),
        }
    };
    let result = tokio::select! {
        result = serve => result,
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    lease.release().await;
    result
}

async fn lead(client: kube::Client, daemon: fabric::Client, mut cluster: Cluster) -> anyhow::Result<()> {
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
        let mut patience = Patience::new();
        while let Err(error) = synchronizer.run(&mut cluster).await {
            patience.wait(error).await?;
        }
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
