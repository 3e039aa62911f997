//! Copies the idle connections of a migrating VM while its memory is copied, so that the cutover needs only the active ones.
//!
//! Every change of a connection updates its timestamp. A round therefore asks for the connections with a packet since the
//! previous round, and the source keeps no state. NAT entries are not copied early, because this host would apply them to
//! packets that it forwards to the source.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use datapath::Importer;
use membership::id::{Label, NodeId};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::conntrack::{CALL_MAX, Round, Selection, prefixes};
use super::local::LocalEndpoints;
use crate::blocking::blocking;
use crate::locks::lock;
use crate::rpc::Client;
use crate::write_lock::Item;

const INTERVAL: Duration = Duration::from_secs(1);
/// Fewer connections are copied quickly enough at the cutover, so they get only a round per [`SLOW_INTERVAL`].
const MANY_CONNECTIONS: usize = 2000;
const SLOW_INTERVAL: Duration = Duration::from_secs(30);
/// The source forgets a closed connection after ten seconds, so a later round could miss that it has closed.
const CHECKPOINT_LIFETIME: Duration = Duration::from_secs(7);

/// The standby ports of this host, by domain and endpoint.
#[derive(Debug, Default)]
pub(crate) struct Precopies {
    ports: Mutex<BTreeMap<(Label, Label), Progress>>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Progress {
    next_round: Option<Instant>,
    checkpoint: Option<Checkpoint>,
    /// For an abort, after which the endpoint has no local ID any more.
    undo: Option<Importer>,
}

#[derive(Debug)]
struct Checkpoint {
    selection: Selection,
    /// This host has the connections without a packet since this second of the source's clock.
    since: u32,
    began: Instant,
}

impl Precopies {
    pub(super) fn start(&self, domain: &Label, name: &Label) {
        lock(&self.ports).insert((domain.clone(), name.clone()), Progress::default());
        self.added.notify_one();
    }

    /// The second from which the next round must copy, or `None` if it must copy everything.
    pub(super) fn take_checkpoint(&self, name: &Label, selection: &Selection) -> Option<u32> {
        let port = (selection.addresses.domain.clone(), name.clone());
        let checkpoint = lock(&self.ports).get_mut(&port)?.checkpoint.take()?;
        let is_valid = checkpoint.selection == *selection && checkpoint.began.elapsed() < CHECKPOINT_LIFETIME;
        is_valid.then_some(checkpoint.since)
    }

    async fn next_due(&self) -> (Label, Label) {
        loop {
            let first = lock(&self.ports)
                .iter()
                .map(|(port, progress)| (progress.next_round, port.clone()))
                .min();
            match first {
                None => self.added.notified().await,
                Some((Some(due), _)) if due > Instant::now() => {
                    let _is_due = tokio::time::timeout_at(due, self.added.notified()).await;
                }
                Some((_, port)) => return port,
            }
        }
    }
}

/// Runs one round at a time, until each standby port is activated or removed.
pub(crate) async fn run(local: Arc<LocalEndpoints>) {
    let (here, ports) = (local.membership.id(), &local.precopies.ports);
    loop {
        let port = local.precopies.next_due().await;
        let (domain, name) = &port;
        lock(ports).entry(port.clone()).or_default().next_round = Some(Instant::now() + INTERVAL);
        let Some(_no_cutover) = local.writes.try_lock(Item::Attach(domain.clone(), name.clone())) else {
            continue;
        };
        let view = local.views.endpoint(domain, name);
        let endpoint = view.as_ref().and_then(|view| view.endpoints.get(name));
        let host = endpoint
            .and_then(|endpoint| endpoint.attachment.as_ref())
            .map(|(host, _)| *host);
        let is_standby = endpoint.is_some_and(|endpoint| endpoint.standby.contains_key(&here));
        match (&view, host) {
            _ if host == Some(here) => drop(lock(ports).remove(&port)),
            (Some(view), Some(source)) if is_standby => {
                let progress = copy(&local, Round::new(&local, view, name), source).await;
                lock(ports).insert(port, progress);
            }
            _ if is_standby => {}
            _ => {
                let aborted = lock(ports).remove(&port).and_then(|progress| progress.undo);
                aborted
                    .into_iter()
                    .for_each(|importer| discard(&local, domain, importer));
            }
        }
    }
}

async fn copy(local: &LocalEndpoints, round: Round<'_>, source: NodeId) -> Progress {
    let began = Instant::now();
    let mut progress = Progress {
        next_round: Some(began + SLOW_INTERVAL),
        checkpoint: None,
        undo: round.importer().await,
    };
    // A release without pre-copy refuses this call.
    if let Ok(Some(clock)) = Client::new(&local.context, source, CALL_MAX).conntrack_clock().await
        && let Some(count) = round.copy_idle(source).await
    {
        if round.since.is_some() || count >= MANY_CONNECTIONS {
            progress.next_round = Some(Instant::now() + INTERVAL);
        }
        progress.checkpoint = Some(Checkpoint {
            selection: round.selection,
            since: clock.wrapping_sub(Importer::IDLE_SECONDS - 1),
            began,
        });
    }
    progress
}

/// This host would not see the connections close, and they would count against the domain's quota for hours.
fn discard(local: &LocalEndpoints, domain: &Label, importer: Importer) {
    let applied = local.context.reconcile.applied();
    let names = Vec::from_iter(
        applied
            .borrow()
            .domains
            .get(domain)
            .into_iter()
            .flat_map(|applied| applied.ports.keys().cloned()),
    );
    let view = local.views.endpoints(domain, &names);
    let endpoints = view.iter().flat_map(|view| view.endpoints.values());
    let attached =
        endpoints.filter(|endpoint| matches!(endpoint.attachment, Some((host, _)) if host == local.membership.id()));
    if let Err(error) = blocking(|| importer.discard(&Vec::from_iter(attached.flat_map(prefixes)))) {
        tracing::warn!(%domain, %error, "cannot remove the connections of an aborted migration");
    }
}
