//! `fabric-node run`: starts the daemon's tasks in order, serves, and stops them in reverse order. Packet forwarding
//! continues across starts and stops.

use std::time::Duration;

use fabric_client::exit::Exit;
use membership::service::StartError;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use super::start::{Running, TaskGroups, start};
use super::{Failure, notify, renumber};
use crate::api::server::unix::{self, ServeError};
use crate::config::Config;

/// Runs until SIGTERM or SIGINT.
pub(super) async fn run(config: Config) -> Result<(), Failure> {
    let etcd = config.discovery.etcd()?;
    let signal = |kind| signal(kind).map_err(|error| Failure::new(Exit::Refused, error.to_string()));
    let mut signals = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    // Bind the socket first, so that a second daemon fails before it changes anything.
    let unix = unix::bind(&config.api.socket, config.api.group.as_deref()).await?;
    let groups = TaskGroups::default();
    let started = tokio::select! {
        running = start(&config, etcd, unix, &groups) => running.map(Some),
        () = stop_signal(&mut signals) => Ok(None),
    };
    let (ended, running) = match started {
        Ok(Some(running)) => (supervise(&running, &groups, &config, &mut signals).await, Some(running)),
        Ok(None) => {
            tracing::info!("stopped before it was up");
            (Ok(Stop::Signal), None)
        }
        Err(failure) => (Err(failure), None),
    };
    stop(&groups, config.node.stop_timeout).await;
    if let Some(running) = running {
        running.membership.shutdown().await;
        tracing::info!("stopped; forwarding continues");
    }
    // Best effort: clients fail immediately whether the socket is missing or stale.
    if let Err(error) = std::fs::remove_file(&config.api.socket) {
        tracing::debug!(%error, "the socket could not be removed");
    }
    match ended? {
        Stop::Signal => Ok(()),
        Stop::Renumbered => Err(Failure::new(
            Exit::TryAgain,
            format!("cannot reinitialise: {}", renumber::reexecute()),
        )),
    }
}

/// Why the daemon stops without a failure.
enum Stop {
    Signal,
    Renumbered,
}

/// Runs until a signal or an address change. Fails if a task ends unexpectedly.
async fn supervise(
    running: &Running,
    groups: &TaskGroups,
    config: &Config,
    signals: &mut (Signal, Signal),
) -> Result<Stop, Failure> {
    let reconcile = running.reconcile.clone();
    let watchdog = notify::watchdog(move || {
        let reconcile = reconcile.clone();
        async move { reconcile.is_alive().await }
    });
    notify::ready();
    tracing::info!(node = %running.membership.id(), "ready");
    let failed = |task| Err(Failure::new(Exit::TryAgain, format!("{task} stopped unexpectedly")));
    let ended = tokio::select! {
        () = stop_signal(signals) => Ok(Stop::Signal),
        () = renumber::changed(config, &running.addresses_in_use) => Ok(Stop::Renumbered),
        task = groups.core.failed() => failed(task),
        task = groups.writers.failed() => failed(task),
        () = running.membership.stopped() => failed("membership"),
        () = watchdog => failed("the watchdog"),
    };
    if let Err(failure) = &ended {
        tracing::error!(%failure, "stopping");
    }
    if !matches!(ended, Ok(Stop::Renumbered)) {
        notify::stopping();
    }
    ended
}

async fn stop(groups: &TaskGroups, limit: Duration) {
    if timeout(limit, groups.writers.stop()).await.is_err() {
        tracing::warn!("requests were cut off");
    }
    if timeout(limit, groups.core.stop()).await.is_err() {
        tracing::warn!("the datapath was left in the midst of a change; the next start completes it");
    }
}

async fn stop_signal((terminate, interrupt): &mut (Signal, Signal)) {
    tokio::select! {
        _ = terminate.recv() => tracing::info!("SIGTERM"),
        _ = interrupt.recv() => tracing::info!("SIGINT"),
    }
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Self {
        match &error {
            ServeError::Io { source, .. } | ServeError::Address { source, .. } => Self::io(source, error.to_string()),
            ServeError::NoGroup(_) => Self::new(Exit::Usage, error.to_string()),
            ServeError::Tls(_) | ServeError::InUse(_) | ServeError::NotASocket(_) => {
                Self::new(Exit::Refused, error.to_string())
            }
        }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match &error {
            StartError::Io(_, cause) => Self::io(cause, error.to_string()),
            StartError::NoNode(_)
            | StartError::InUse(_)
            | StartError::Cloned(_)
            | StartError::NoStore(_)
            | StartError::ForeignStore(..)
            | StartError::Other(_) => Self::new(Exit::Refused, error.to_string()),
        }
    }
}
