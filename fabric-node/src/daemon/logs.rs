//! Log lines on standard error, as text or JSON. Types that hold secrets do not show them in `Debug`.

use std::io::{self, Write};

use overlay::text::escape;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::set_global_default;
use tracing_log::{AsLog as _, LogTracer};
use tracing_subscriber::EnvFilter;

use crate::config::{Log, LogFormat};

/// Starts logging. Fails if the level is invalid.
pub(super) fn start(log: &Log) -> Result<(), String> {
    // quinn_udp warns about unroutable addresses, which already show up as unreachable peers. The operator's directives
    // come last and override that.
    validate_level(&log.level)?;
    let directives = format!("quinn_udp=error,{}", log.level);
    let filter = EnvFilter::builder()
        .parse(&directives)
        .map_err(|error| format!("log.level {:?}: {error}", log.level))?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| EscapedStderr)
        // Ignore write errors: reporting them on the same standard error would panic.
        .log_internal_errors(false);
    let started = match log.format {
        LogFormat::Text => set_global_default(lines.with_ansi(false).finish()),
        LogFormat::Json => set_global_default(lines.json().flatten_event(true).finish()),
    };
    started.map_err(|error| error.to_string())?;
    // The netlink crates log whole messages, and those for WireGuard contain private keys.
    let bridge = LogTracer::builder().ignore_all(["netlink_proto", "genetlink", "nl_wireguard"]);
    let bridged = bridge.with_max_level(LevelFilter::current().as_log()).init();
    bridged.map_err(|error| error.to_string())
}

/// Escapes the characters in users' text that would control a terminal. Each write is a whole log line.
struct EscapedStderr;

impl Write for EscapedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(escape(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Checks that each bare word is a level. A misspelt level would be taken as a target and silence everything else.
fn validate_level(level: &str) -> Result<(), String> {
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    let mut words = level.split(',').map(str::trim);
    match words.find(|word| !word.contains(['=', '[']) && !is_level(word)) {
        None => Ok(()),
        Some(word) => Err(format!(
            "log.level {level:?}: {word:?} is none of error, warn, info, debug, trace and off, and no TARGET=LEVEL"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_level_is_refused() {
        for level in [
            "info",
            "INFO",
            "off",
            "info,membership=debug",
            "warn, quinn=off",
            "info,[span]=debug",
        ] {
            assert_eq!(validate_level(level), Ok(()), "{level:?}");
        }
        for level in ["inof", "info,membership", "", "info,"] {
            assert!(validate_level(level).is_err(), "{level:?}");
        }
    }
}
