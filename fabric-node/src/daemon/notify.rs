//! Sends ready, stopping and watchdog notifications to systemd (sd_notify(3)). Does nothing without systemd.

use std::future::Future;
use std::time::Duration;

use sd_notify::NotifyState;

/// Reports that the node is forwarding and serving the API.
pub(super) fn ready() {
    send(&[NotifyState::Ready]);
}

/// Reports that the node is shutting down.
pub(super) fn stopping() {
    send(&[NotifyState::Stopping]);
}

/// If systemd's watchdog is enabled, pings it periodically, provided that `alive` returns true within half the watchdog
/// timeout.
pub(super) async fn watchdog<F: Future<Output = bool>>(alive: impl Fn() -> F) {
    let Some(allowed) = sd_notify::watchdog_enabled() else {
        return std::future::pending().await;
    };
    let mut tick = tokio::time::interval((allowed / 3).max(Duration::from_millis(10)));
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if tokio::time::timeout(allowed / 2, alive()).await == Ok(true) {
            send(&[NotifyState::Watchdog]);
        }
    }
}

fn send(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
