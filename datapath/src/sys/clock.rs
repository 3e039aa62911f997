//! The coarse monotonic clock, which the programs use too.

use nix::time::{ClockId, clock_gettime};

/// The current time on the clock of `Connection::seen`.
pub(crate) fn seconds() -> u32 {
    let time = clock_gettime(ClockId::CLOCK_MONOTONIC_COARSE);
    // This clock is always available. If it were not, a time of 0 would expire nothing.
    time.map_or(0, |time| u32::try_from(time.tv_sec()).unwrap_or(u32::MAX))
}

/// The same clock in milliseconds, wrapping at 32 bits.
pub(crate) fn milliseconds() -> u32 {
    clock_gettime(ClockId::CLOCK_MONOTONIC_COARSE).map_or(0, |time| std::time::Duration::from(time).as_millis() as u32)
}
