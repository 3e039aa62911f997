//! The size of conntrack can change under open connections, and its quotas and alarm follow it.

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::scenario::{Step, step};

use super::connections::Connections;
use super::site::Site;
use super::web::PORT;
use super::world::{REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("resizing_conntrack_loses_no_connection", resize)]
}

fn resize(world: &World) -> Result<()> {
    let site = Site::start(world, "resize", "vxlan", &["fab3"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let mut connections = Connections::default();
    // More than 80 % of an endpoint's quota in the smallest table.
    connections.over(&site.outbound(&site.vms[0], site.snat()), 3400)?;
    let path = world.lab.host_folder("fab3").join("config.toml");
    let config = std::fs::read_to_string(&path)?;
    for (capacity, alarm) in [(16_384, true), (1_000_000, false)] {
        std::fs::write(
            &path,
            config.replace("[datapath]\n", &format!("[datapath]\nconnections = {capacity}\n")),
        )?;
        world.lab.sh(&["kill", "fab3"])?;
        world.lab.sh(&["start", "fab3"])?;
        eventually(format!("a capacity of {capacity}"), || {
            let status = world.lab.json("fab3", &["status"])?;
            ensure!(status["datapath"]["connections"]["capacity"] == capacity, "{status}");
            ensure!(
                status["alarms"].to_string().contains("resize-vxlan") == alarm,
                "{}",
                status["alarms"]
            );
            Ok(())
        })?;
        connections.open(&site.vms[0].netns, REMOTE, PORT, 2)?;
        connections.exchange()?;
    }
    let ratio = site.metric("fab3", "fabric_connections_quota_ratio", &[])?;
    ensure!(0.0 < ratio && ratio < 0.1, "the quota ratio is {ratio}");
    Ok(())
}
