//! The only place where this crate reads the wall clock, which certificate validity depends on.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The time since 1970-01-01 UTC; zero for a clock set before that.
#[expect(clippy::disallowed_methods, reason = "this is the crate's one clock")]
pub(crate) fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
