//! Polls for conditions, always with a timeout. Holds the tests' only clock.

use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The default timeout.
pub const DEADLINE: Duration = Duration::from_secs(30);
/// Most polls start a process, so a long wait polls less often.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Retries until the closure returns `Ok`. After [`DEADLINE`], fails with its last error.
pub fn eventually<T>(what: impl fmt::Display, ask: impl FnMut() -> Result<T>) -> Result<T> {
    within(DEADLINE, what, ask)
}

/// Like [`eventually`], with a custom timeout.
pub fn within<T>(limit: Duration, what: impl fmt::Display, mut ask: impl FnMut() -> Result<T>) -> Result<T> {
    let (began, mut attempts) = (clock(), 0);
    loop {
        attempts += 1;
        match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) if began.elapsed() >= limit => {
                bail!("{what}: not within {limit:?} (attempt {attempts}): {error:#}")
            }
            Err(_) => sleep((began.elapsed() / 4).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)),
        }
    }
}

/// Repeats an action for a duration, and returns the number of runs.
pub fn repeatedly(time: Duration, mut f: impl FnMut() -> Result<()>) -> Result<usize> {
    let began = clock();
    let mut done = 0;
    while began.elapsed() < time {
        f()?;
        done += 1;
    }
    Ok(done)
}

#[expect(clippy::disallowed_methods, reason = "tests wait in real time")]
fn clock() -> Instant {
    Instant::now()
}
