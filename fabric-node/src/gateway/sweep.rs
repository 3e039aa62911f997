//! Schedules the sweeps of the translation maps.

use std::sync::Arc;
use std::time::Duration;

use datapath::{NAT_LINGER, NatTables, PortUse};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::endpoint::local::LocalEndpoints;

/// How long exchanges in progress have to finish after their backend or floating IP has changed.
const TICK: Duration = Duration::from_millis(500);
/// The least time between full sweeps.
const REST: Duration = Duration::from_secs(2);
/// Sweeps take at most this fraction of a core: the full ones, and those after a gateway or load balancer has changed.
const SHARE: u32 = 20;
const SHARE_AFTER_CHANGES: u32 = 4;
/// A sweep spares the translations of the current second, so a change needs sweeps for a whole second.
const SWEEPS_PER_CHANGE: u8 = 3;

pub(super) async fn run(local: &LocalEndpoints, tables: Arc<NatTables>, measured: watch::Sender<PortUse>) {
    let (reconcile, now) = (&local.waiter.reconcile, Instant::now());
    let (mut next_sweep, mut next_rebalance, mut lingering, mut owed) = (now + REST, now, now, 0);
    loop {
        sleep(TICK).await;
        let (tables, started) = (tables.clone(), Instant::now());
        if tables.tick() {
            (owed, lingering) = (SWEEPS_PER_CHANGE, started + NAT_LINGER);
        }
        let has_edges = || {
            reconcile
                .directory
                .read()
                .domains
                .values()
                .any(|it| !it.edge.is_empty())
        };
        // After a restart, a domain's gateways and load balancers are unknown until it is applied.
        let applied = reconcile.force().borrow().unapplied.is_empty();
        if started >= next_sweep && (started < lingering || has_edges()) {
            match spawn_blocking(move || tables.sweep(applied)).await {
                Ok(Ok(used)) => drop(measured.send_replace(used)),
                Ok(Err(error)) => tracing::warn!(%error, "cannot remove expired translations"),
                Err(_) => return,
            }
            next_sweep = Instant::now() + REST.max(started.elapsed() * SHARE);
        } else if owed > 0 && applied && started >= next_rebalance {
            match spawn_blocking(move || tables.rebalance()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "cannot end outdated translations"),
                Err(_) => return,
            }
            (next_rebalance, owed) = (Instant::now() + started.elapsed() * SHARE_AFTER_CHANGES, owed - 1);
        }
    }
}
