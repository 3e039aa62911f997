//! The crate's only access to clocks. The I/O layer calls it and passes the time to the pure state machines.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The time since 1970-01-01 UTC; zero for a clock set before that.
#[expect(
    clippy::disallowed_methods,
    reason = "shells ask the clock here and pass the answer on"
)]
pub(crate) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Monotonic time, for timeouts and measurements. It follows Tokio's paused clock in tests.
pub(crate) fn monotonic() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}

/// The time since boot, including time spent suspended.
pub(crate) fn since_boot() -> Duration {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME);
    time.map_or(Duration::ZERO, Duration::from)
}
