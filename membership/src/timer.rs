//! Timers for periodic work. They expire on a common grid, so an idle process wakes up once for all of them.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

const GRID: Duration = Duration::from_millis(250);

/// The time after `pause`, give or take 125 ms.
#[must_use]
pub fn deadline(pause: Duration) -> Instant {
    round_down(Instant::now() + pause + GRID / 2)
}

/// Sleeps until [`deadline`].
pub fn sleep(pause: Duration) -> Sleep {
    sleep_until(deadline(pause))
}

/// The first tick is immediate, and missed ones are skipped. `period` should be a multiple of 250 ms.
#[must_use]
pub fn interval(period: Duration) -> Interval {
    let mut ticks = interval_at(round_down(Instant::now()), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

fn round_down(time: Instant) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    time - Duration::from_nanos_u128(time.duration_since(*ORIGIN).as_nanos() % GRID.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn timers_expire_on_one_grid() {
        let pause = Duration::from_secs(2);
        // Another test, whose paused clock is far ahead, may have set the origin.
        tokio::time::advance(Duration::from_hours(24 * 365)).await;
        let first = deadline(Duration::ZERO);
        tokio::time::advance(pause).await;
        for _ in 0..20 {
            tokio::time::advance(Duration::from_millis(37)).await;
            assert!((deadline(pause) - Instant::now()).abs_diff(pause) <= GRID / 2);
            for expiry in [deadline(pause), interval(pause).tick().await] {
                assert_eq!((expiry - first).as_nanos() % GRID.as_nanos(), 0);
            }
        }
    }
}
