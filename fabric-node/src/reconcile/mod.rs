//! Keeps the datapath in sync with the replica. `scheduler` runs one job for each changed domain, and `domain` is that job.
//!
//! Other tasks read the applied state through [`Handle`].

use std::sync::Arc;

use datapath::{Datapath, ServiceSender, SharedDatapath};
use tokio::sync::mpsc;

pub(crate) use self::domain::waiting_ports;
use self::encryption::Encryptor;
pub(crate) use self::handle::{FunctionFile, Handle};
use self::host::Host;
use self::paths::ProbeTargets;
use self::quarantine::Quarantine;
pub(crate) use self::scheduler::Reconciler;
use self::views::ViewReader;
use crate::config::resolve::Addresses;
use crate::metrics::WorkMetrics;
use crate::retained::Retained;

mod announce;
pub(crate) mod applied;
mod caches;
mod catalogues;
mod compile;
mod compiled;
pub(crate) mod directory;
mod domain;
pub(crate) mod encryption;
pub(crate) mod gateways;
mod handle;
mod health;
mod host;
pub(crate) mod initial_sync;
mod inputs;
pub(crate) mod local_ids;
pub(crate) mod paths;
pub(crate) mod quarantine;
pub(crate) mod queue;
mod records;
pub(crate) mod roster;
mod scheduler;
#[cfg(test)]
mod tests;
pub(crate) mod views;
pub(crate) mod vtep;
pub(crate) mod withdraw;

/// What a [`Reconciler`] is built from.
pub(crate) struct Parts {
    pub(crate) views: ViewReader,
    pub(crate) datapath: Datapath,
    pub(crate) paths: ProbeTargets,
    pub(crate) sender: Arc<ServiceSender>,
    pub(crate) encryptor: Encryptor,
    pub(crate) addresses: Addresses,
    pub(crate) tunnel_port: u16,
    pub(crate) metrics: WorkMetrics,
    pub(crate) quarantine: Quarantine,
    pub(crate) retained: Retained,
}

/// Creates the task for an open datapath. [`Reconciler::run`] drives it.
pub(crate) fn new(parts: Parts) -> (Reconciler, Handle) {
    let (requests, received) = mpsc::unbounded_channel();
    let (reader, encryption) = (parts.datapath.reader().clone(), parts.encryptor.applied.subscribe());
    let dns = parts.datapath.dns_answers();
    let host = Arc::new(Host {
        rosters: Default::default(),
        membership: parts.views.membership.clone(),
        views: parts.views,
        datapath: SharedDatapath::new(parts.datapath),
        sender: parts.sender,
        paths: parts.paths,
        addresses: parts.addresses,
        tunnel_port: parts.tunnel_port,
        encryptor: parts.encryptor.into(),
        reachability: Default::default(),
        directory: Default::default(),
        local_ids: Default::default(),
        applied: Default::default(),
        passes_started: Default::default(),
        metrics: parts.metrics,
        quarantine: parts.quarantine,
        retained: parts.retained,
        requests,
    });
    let handle = Handle {
        host: host.clone(),
        reader,
        encryption,
        directory: host.directory.clone(),
        local_ids: host.local_ids.clone(),
        gateways: Default::default(),
        rosters: host.rosters.clone(),
        dns,
    };
    (Reconciler::new(host, received), handle)
}
