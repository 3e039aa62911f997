//! The CNI capability `bandwidth`. The standard plugin cannot limit egress here, because Fabric takes the packets
//! before the host's qdiscs see them. Each end of the veth therefore shapes what it sends.

use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::Value;

/// Holds two GSO packets. Runtimes ask for an unlimited burst, which would defeat the rate.
const BURST_BYTES_MIN: u64 = 128 * 1024;

/// Removes the capability from a configuration, because `fabric-cni` refuses it.
pub(super) fn take(config: &mut Value) -> Option<Value> {
    let mut remove = |section| config.get_mut(section)?.as_object_mut()?.remove("bandwidth");
    remove("capabilities");
    remove("runtimeConfig")
}

/// `result` is that of `ADD`.
pub(super) fn apply(limits: &Value, result: &[u8]) -> anyhow::Result<()> {
    let result: Value = serde_json::from_slice(result)?;
    for interface in result["interfaces"].as_array().into_iter().flatten() {
        let sandbox = interface["sandbox"].as_str().filter(|path| !path.is_empty());
        let key = if sandbox.is_some() { "egressRate" } else { "ingressRate" };
        // containerd capitalizes the keys.
        let limit = limits
            .as_object()
            .into_iter()
            .flatten()
            .find(|(name, _)| name.eq_ignore_ascii_case(key));
        let Some(bits @ 1..) = limit.and_then(|(_, rate)| rate.as_u64()) else {
            continue;
        };
        let (name, burst) = (
            interface["name"].as_str().unwrap_or_default(),
            (bits / 8 / 100).max(BURST_BYTES_MIN),
        );
        let output = Command::new("nsenter")
            .arg(format!("--net={}", sandbox.unwrap_or("/proc/self/ns/net")))
            .args(["tc", "qdisc", "replace", "dev", name])
            .args(format!("root tbf rate {bits}bit burst {burst} latency 25ms").split(' '))
            .output()
            .context("bandwidth limits need nsenter and tc on the host")?;
        ensure!(
            output.status.success(),
            "cannot limit the bandwidth: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}
