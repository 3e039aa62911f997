//! Recovers the network aliases that Podman 4 withholds.
//!
//! For a container with `--ip`, Podman replaces the configured capabilities with `ips`, unless they include it. The
//! aliases then appear only in libcni's result cache, which is written after ADD. So a second process waits for that
//! file and repeats the ADD.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use super::network::Attachment;

const CACHE: &str = "/var/lib/cni/results";
/// Set for the second process, to the file that it waits for.
const CACHE_FILE: &str = "FABRIC_CNI_CACHE_FILE";
const POLL: Duration = Duration::from_millis(20);
const POLLS: u32 = 250;

/// Starts the second process, if the runtime may have withheld aliases from this ADD.
pub(super) fn recover(config: &Value, attachment: &Attachment) -> io::Result<()> {
    if config["capabilities"] != json!({"ips": true}) || std::env::var_os(CACHE_FILE).is_some() {
        return Ok(());
    }
    let network = config["name"].as_str().unwrap_or_default();
    let file = format!("{CACHE}/{network}-{}-{}", attachment.id, attachment.ifname);
    let mut command = Command::new(std::env::current_exe()?);
    command
        .env(CACHE_FILE, file)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
        .spawn()?
        .stdin
        .map_or(Ok(()), |mut input| write!(input, "{config}"))
}

/// In the second process, adds the cached aliases to the configuration, or returns None if there are none.
pub(super) async fn complete(mut config: Value) -> Option<Value> {
    let Some(file) = std::env::var_os(CACHE_FILE) else {
        return Some(config);
    };
    for _ in 0..POLLS {
        if let Ok(Ok(cached)) = std::fs::read(&file).map(|text| serde_json::from_slice::<Value>(&text)) {
            config["runtimeConfig"]["aliases"] = cached["capabilityArgs"].get("aliases")?.clone();
            return Some(config);
        }
        tokio::time::sleep(POLL).await;
    }
    None
}
