//! Schedules the sweeps of the translation maps.

use std::sync::Arc;
use std::time::Duration;

use datapath::{NAT_LINGER, NatTables, PortUse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::endpoint::local::LocalEndpoints;

/// How long exchanges in progress have to finish after their backend or floating IP has changed.
const TICK: Duration = Duration::from_millis(500);
/// The least time between sweeps without a cause.
const REST: Duration = Duration::from_secs(2);
/// Sweeps take at most this fraction of a core: in general, and while gateways and load balancers change.
const SHARE: u32 = 20;
const SHARE_AFTER_CHANGES: u32 = 4;

pub(super) async fn run(local: &LocalEndpoints, tables: Arc<NatTables>, measured: watch::Sender<PortUse>) {
    let reconcile = &local.waiter.reconcile;
    let (mut finished, mut took, mut changed) = (Instant::now(), Duration::ZERO, false);
    let mut lingering = finished;
    loop {
        sleep(TICK).await;
        changed |= tables.tick();
        lingering = if changed {
            Instant::now() + NAT_LINGER
        } else {
            lingering
        };
        let has_edges = || {
            reconcile
                .directory
                .read()
                .domains
                .values()
                .any(|it| !it.edge.is_empty())
        };
        let rested = finished.elapsed();
        if !(changed && rested >= took * SHARE_AFTER_CHANGES
            || rested >= REST.max(took * SHARE) && (Instant::now() < lingering || has_edges()))
        {
            continue;
        }
        // After a restart, a domain's gateways and load balancers are unknown until it is applied.
        let rebalance = reconcile.force().borrow().unapplied.is_empty();
        let (tables, started) = (tables.clone(), Instant::now());
        match tokio::task::spawn_blocking(move || tables.sweep(rebalance)).await {
            Ok(Ok(used)) => drop(measured.send_replace(used)),
            Ok(Err(error)) => tracing::warn!(%error, "cannot remove expired translations"),
            Err(_) => return,
        }
        (finished, took, changed) = (Instant::now(), started.elapsed(), false);
    }
}
