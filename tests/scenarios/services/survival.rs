//! Translated connections survive a killed daemon, an upgrade and their guest's migration.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::fault::{Stopped, builds, simulate_other_build};
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::object;

use super::connections::Connections;
use super::site::{SERVICE, Site};
use super::world::{World, items};

/// How long a busy source host takes to answer during a migration.
const SOURCE_STALL: Duration = Duration::from_millis(1500);

pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("translated_connections_survive_migrations_and_restarts", survive)]
}

fn survive(world: &World) -> Result<()> {
    let sites = Site::pair(world, "survive", &["fab2", "fab2"])?;
    let mut connections = translated(&sites, 8)?;
    for vm in &sites[0].vms {
        connections.survive(|| vm.relocate("fab2", "fab3")).context("move")?;
    }
    for (vm, stall) in sites[1].vms.iter().zip([Duration::ZERO, SOURCE_STALL]) {
        vm.add_tap("fab3")?;
        vm.endpoint("fab3", "attach --standby")?;
        let cut_over = || {
            vm.unplug("fab2")?;
            vm.plug("fab3")?;
            let _stalled = Stopped::daemon(&world.lab, "fab2")?;
            vm.send(&[vm.rarp()])?;
            thread::sleep(stall);
            Ok(())
        };
        connections.survive(cut_over).context("standby migration")?;
    }
    let source = world.route("fab3")?;
    let host = Site::start(world, "masquerade", "vxlan", &["fab3"])?;
    host.tenant
        .apply(&[object("Gateway", "out", "router: core, mode: host")])?;
    connections.over(&host.outbound(&host.vms[0], source), 8)?;
    for &(node, upgrade) in tiered(&RESTARTS[..2], &RESTARTS) {
        restart(world, node, upgrade, &connections).with_context(|| format!("restart of {node}"))?;
    }
    // New connections must not take the ports of the old ones.
    connections.over(&host.outbound(&host.vms[0], source), 8)?;
    for site in &sites {
        connections.over(&site.outbound(&site.vms[0], site.snat()), 8)?;
    }
    connections.exchange().map(drop)
}

/// The node to restart (the gateway node or the guests' host), and whether to simulate an upgrade.
const RESTARTS: [(&str, bool); 4] = [("fab1", false), ("fab3", true), ("fab1", true), ("fab3", false)];

fn restart(world: &World, host: &str, upgrade: bool, connections: &Connections) -> Result<()> {
    let lab = &world.lab;
    let while_dead = connections.survive(|| lab.sh(&["kill", host]));
    if upgrade {
        simulate_other_build(lab, host)?;
    }
    let restarted = connections.survive(|| {
        lab.sh(&["start", host])?;
        lab.ctl(host, &["status", "--wait"])?;
        ensure!(builds(lab, host)?.len() == 1, "{host} is ready before its cutover");
        Ok(())
    });
    while_dead.context("without a daemon").and(restarted)
}

/// Opens connections through SNAT from the first guest, and through a floating IP and a load balancer to the second.
pub(super) fn translated(sites: &[Site<'_>], count: usize) -> Result<Connections> {
    for site in sites {
        let backends = format!("addresses: [{}]", items(site.vms[1].nic.addresses()));
        site.tenant.apply(&[
            site.gateway("mode: nat, portBlockSize: 512"),
            site.balancer(&backends, ""),
        ])?;
        site.float(&site.vms[1])?;
    }
    let mut connections = Connections::default();
    for site in sites {
        let (client, server) = (&site.vms[0], &site.vms[1]);
        connections.over(&site.outbound(client, site.snat()), 2 * count)?;
        connections.over(&site.inbound(server, site.floating()), count)?;
        connections.over(&site.inbound(server, site.public()), count)?;
        connections.over(
            &site.path(&client.netns, client.nic.addresses(), server, SERVICE.addresses()),
            4,
        )?;
    }
    Ok(connections)
}
