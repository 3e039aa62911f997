//! Looks up a lab's addresses for crafted frames, and injects frames that must be dropped.

use std::net::IpAddr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

pub use crate::compat::inject::*;
use crate::deadline::eventually;
use crate::frame::Addresses;
use crate::lab::{Lab, Workload};
use crate::netns::run;
use crate::wire::{mac_of, send_frames};

/// The number of copies sent of each frame. The drop counter must rise by at least as much.
pub const COPIES: u64 = 3;

/// A workload's MAC and IPv4 address.
#[must_use]
pub fn ipv4(workload: &Workload) -> Addresses {
    Addresses {
        mac: workload.mac,
        ip: workload.ipv4,
    }
}

/// A workload's MAC and IPv6 address.
#[must_use]
pub fn ipv6(workload: &Workload) -> Addresses {
    Addresses {
        mac: workload.mac,
        ip: workload.ipv6,
    }
}

/// A host's underlay MAC address and tunnel address.
pub fn host(lab: &Lab, name: &str) -> Result<Addresses> {
    let netns = lab.netns(name);
    let mac = mac_of(&netns, "eth0")?;
    let number: u8 = name.trim_start_matches("fab").parse().context("a host is fabN")?;
    let status = lab.json(name, &["status"])?;
    let ip: IpAddr = status["node"]["tunnel"][0].as_str().context("node.tunnel")?.parse()?;
    ensure!(number > 0, "hosts count from 1");
    Ok(Addresses { mac, ip })
}

/// The VNI of a network.
pub fn vni(lab: &Lab, domain: &str, network: &str) -> Result<u32> {
    let object = lab.json("fab1", &["get", "network", network, "-d", domain])?;
    let object = single_object(object)?;
    let vni = object["spec"]["vni"]
        .as_u64()
        .with_context(|| format!("no VNI in {object}"))?;
    Ok(u32::try_from(vni)?)
}

/// Unwraps a response that is a single object or a list of one.
pub fn single_object(answer: Value) -> Result<Value> {
    match answer {
        Value::Array(mut list) if list.len() == 1 => Ok(list.remove(0)),
        Value::Object(_) => Ok(answer),
        other => anyhow::bail!("not one object: {other}"),
    }
}

/// The host side of a workload's interface: its name and MAC address.
pub fn host_side(lab: &Lab, workload: &Workload) -> Result<(String, [u8; 6])> {
    let inner = links(&workload.netns)?;
    let eth0 = inner.iter().find(|link| link["ifname"] == "eth0").context("no eth0")?;
    let netns = lab.netns(&workload.host);
    let outer = links(&netns)?;
    // A veth's `link_index` is the index of its peer in the peer's namespace.
    let peer = outer
        .iter()
        .find(|link| link["ifindex"] == eth0["link_index"])
        .context("no host side")?;
    let name = peer["ifname"].as_str().context("no name")?.to_owned();
    let mac = mac_of(&netns, &name)?;
    Ok((name, mac))
}

/// The links of a namespace, as `ip -j` describes them.
pub fn links(netns: &str) -> Result<Vec<Value>> {
    let output = run(Command::new("ip").args(["-n", netns, "-j", "link", "show"]))?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Where a frame is injected, which determines the host that must drop it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin<'a> {
    /// Sent by a workload to its host.
    Workload(&'a Workload),
    /// Sent from the underlay to this host.
    Underlay(&'a str),
}

/// Sends [`COPIES`] of a frame; the host must count them all under `reason`.
pub fn must_drop(lab: &Lab, from: Origin<'_>, frame: Vec<u8>, reason: &str) -> Result<()> {
    let (host, netns, interface) = match from {
        Origin::Workload(workload) => (workload.host.as_str(), workload.netns.clone(), "eth0"),
        Origin::Underlay(host) => (host, lab.netns("underlay"), host),
    };
    let before = lab.dropped(host, reason)?;
    let all = lab.json(host, &["drops"])?;
    send_frames(&netns, interface, &vec![frame; usize::try_from(COPIES)?])?;
    eventually(format!("{host} drops it as {reason}"), || {
        let counted = lab.dropped(host, reason)? - before;
        ensure!(
            counted >= COPIES,
            "{counted} of {COPIES} counted; before: {all}; after: {}",
            lab.json(host, &["drops"])?
        );
        Ok(())
    })
}
