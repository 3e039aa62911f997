//! Parsers for the values that many commands take.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

/// A number without a unit counts seconds.
pub(super) fn timeout(text: &str) -> Result<Duration, humantime::DurationError> {
    text.parse::<u32>().map_or_else(
        |_| humantime::parse_duration(text),
        |seconds| Ok(Duration::from_secs(seconds.into())),
    )
}

/// A node's name or ID, also from a host name such as `Host1.example.com`.
pub(super) fn node(text: &str) -> Result<String, Infallible> {
    let first = text
        .split('.')
        .next()
        .filter(|first| !first.is_empty() && text.parse::<IpAddr>().is_err());
    Ok(first.unwrap_or(text).to_ascii_lowercase())
}
