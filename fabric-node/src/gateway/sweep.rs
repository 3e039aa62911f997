//! Schedules sweeps: scans of the NAT maps that remove expired and outdated translations.

use std::sync::Arc;
use std::time::Duration;

use datapath::{NAT_LINGER, NatTables, PortUse};
use membership::timer;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::blocking::blocking;
use crate::endpoint::local::LocalEndpoints;

/// How long exchanges in progress have to finish after their backend or floating IP has changed.
const TICK: Duration = Duration::from_millis(500);
/// Minimum interval between full sweeps.
const REST: Duration = Duration::from_secs(2);
/// The pause after a full sweep is at least this many times its duration, which limits CPU use.
const SHARE: u32 = 20;
/// How long sweeps may run back to back. A host's failure reaches the domains one by one, so it takes several sweeps.
const BURST: Duration = Duration::from_secs(5);

pub(super) async fn run(local: &LocalEndpoints, tables: Arc<NatTables>, measured: watch::Sender<PortUse>) {
    let (changes, changed) = watch::channel(None);
    tokio::select! {
        () = record_changes(&tables, changes) => {}
        () = sweep_after_changes(local, &tables, changed.clone()) => {}
        () = sweep_periodically(local, &tables, changed, measured) => {}
    }
}

/// Publishes the time at which a change of a gateway or load balancer last called for a sweep.
async fn record_changes(tables: &NatTables, changes: watch::Sender<Option<Instant>>) {
    loop {
        timer::sleep(TICK).await;
        let is_due = if tables.has_edges() {
            blocking(|| {
                if let Err(error) = tables.tickle_waiting_clients() {
                    tracing::warn!(%error, "cannot reset the clients of lost backends");
                }
                tables.tick()
            })
        } else {
            tables.tick()
        };
        if is_due {
            changes.send_replace(Some(Instant::now()));
        }
    }
}

/// Ends outdated translations without waiting for a full sweep, which takes seconds when the tables are large.
async fn sweep_after_changes(
    local: &LocalEndpoints,
    tables: &Arc<NatTables>,
    mut changed: watch::Receiver<Option<Instant>>,
) {
    let mut budget = Budget(Instant::now());
    while changed.changed().await.is_ok() {
        while !is_applied(local) {
            sleep(TICK).await;
        }
        let (tables, started) = (tables.clone(), Instant::now());
        match spawn_blocking(move || tables.rebalance()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "cannot end outdated translations"),
            Err(_) => return,
        }
        tracing::debug!(took = ?started.elapsed(), "ended outdated translations");
        sleep(budget.pause_after(started, started.elapsed())).await;
    }
}

/// Limits sweeps to half of a CPU core after a [`BURST`]. Holds the time at which the whole burst is available again.
struct Budget(Instant);

impl Budget {
    fn pause_after(&mut self, started: Instant, took: Duration) -> Duration {
        self.0 = self.0.max(started) + 2 * took;
        self.0.saturating_duration_since(started + took + BURST)
    }
}

async fn sweep_periodically(
    local: &LocalEndpoints,
    tables: &Arc<NatTables>,
    changed: watch::Receiver<Option<Instant>>,
    measured: watch::Sender<PortUse>,
) {
    let has_edges = || {
        let content = local.context.reconcile.directory.read();
        content.domains.values().any(|it| !it.edge.is_empty())
    };
    let mut pause = REST;
    loop {
        timer::sleep(pause).await;
        let (tables, started, applied) = (tables.clone(), Instant::now(), is_applied(local));
        if changed.borrow().is_some_and(|at| at.elapsed() < NAT_LINGER) || has_edges() {
            match spawn_blocking(move || tables.sweep(applied)).await {
                Ok(Ok(used)) => drop(measured.send_replace(used)),
                Ok(Err(error)) => tracing::warn!(%error, "cannot remove expired translations"),
                Err(_) => return,
            }
        }
        pause = REST.max(started.elapsed() * SHARE);
    }
}

/// Whether all domains are applied. Until then, a restarted daemon does not know all gateways and load balancers.
fn is_applied(local: &LocalEndpoints) -> bool {
    local.context.reconcile.applied().borrow().unapplied.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_pause_only_after_a_burst() {
        let (mut now, took) = (Instant::now(), Duration::from_secs(2));
        let mut budget = Budget(now);
        let pauses = [0, 0, 0, 0, 0, 5, 0, 0].map(|idle| {
            now += Duration::from_secs(idle);
            let pause = budget.pause_after(now, took);
            now += took + pause;
            pause.as_secs()
        });
        assert_eq!(pauses, [0, 0, 1, 2, 2, 0, 0, 1]);
    }
}
