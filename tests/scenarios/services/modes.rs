//! Each gateway mode carries two domains with identical addresses, from guests on and off the gateway node.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::eventually;
use fabric_tests::netns::output;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;
use fabric_tests::vm::sysctl;

use super::connections::Connections;
use super::path::Path;
use super::safety::INNER_SOURCE;
use super::site::Site;
use super::world::{World, compute_checksums, items};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("mode_nat_translates_and_reports_its_ports", nat),
        step("mode_routed_translates_only_other_prefixes", routed),
        step("mode_host_masquerades_behind_each_host", host),
    ]
}

const HOSTS: [&str; 2] = ["fab1", "fab3"];

fn nat(world: &World) -> Result<()> {
    let capture = Capture::start(&world.upstream.name, "br0")?;
    let sites = Site::pair(world, "nat", &HOSTS)?;
    let mut paths = Vec::new();
    for site in &sites {
        site.tenant.apply(&[site.gateway("mode: nat, portBlockSize: 16")])?;
        paths.extend(site.vms.iter().map(|vm| site.outbound(vm, site.snat())));
    }
    carry(world, &paths)?;
    capture.stop()?.must_lack(INNER_SOURCE)?;
    port_blocks_grow(&sites[0])
}

fn port_blocks_grow(site: &Site<'_>) -> Result<()> {
    let mut connections = Connections::default();
    connections.over(&site.outbound(&site.vms[1], site.snat()), 40)?;
    eventually("the port use", || {
        let status = site.status("fab2", "gateway out")?;
        let mut ports = status["ports"].as_array().into_iter().flatten();
        let ports = ports
            .find(|row| row["endpoint"] == "two")
            .with_context(|| status.to_string())?;
        ensure!(status["active"] == "fab1", "{status}");
        for count in [&status["ports_used"], &ports["used"], &ports["allocated"]] {
            ensure!(count.as_u64() >= Some(40), "{status}");
        }
        for name in ["fabric_nat_ports_used", "fabric_nat_ports_allocated"] {
            let value = site.metric("fab3", name, &[site.tenant.domain, "out", "two"])?;
            ensure!(value >= 40.0, "{name} is {value}");
        }
        Ok(())
    })?;
    site.shows("get gateways", &["out", "fab1"])?;
    site.shows("describe gateway out", &["fab1", "fab2", "ready", "two"])
}

/// The first domain routes `lan` and the second `back`, because the upstream router has one route per prefix.
fn routed(world: &World) -> Result<()> {
    let sites = Site::pair(world, "routed", &HOSTS)?;
    let mut paths = Vec::new();
    for (index, site) in sites.iter().enumerate() {
        let prefixes = [["10.1.0.0/24", "fd01::/64"], ["10.2.0.0/24", "fd02::/64"]][index];
        let spec = format!(
            "mode: routed, routedPrefixes: {prefixes:?}, virtualAddresses: [{}]",
            items(site.transit())
        );
        site.tenant.apply(&[site.gateway(&spec)])?;
        for (prefix, hop) in prefixes.iter().zip(site.transit()) {
            world.upstream.ip(&format!("route add {prefix} via {hop}"))?;
        }
        let (routed, translated) = (&site.vms[index], &site.vms[1 - index]);
        paths.push(site.outbound(routed, routed.nic.addresses()));
        paths.push(site.inbound(routed, routed.nic.addresses()));
        paths.push(site.outbound(translated, site.snat()));
    }
    carry(world, &paths)
}

fn host(world: &World) -> Result<()> {
    let sources = [world.route(HOSTS[0])?, world.route(HOSTS[1])?];
    let sites = Site::pair(world, "host", &HOSTS)?;
    let capture = Capture::start(&world.upstream.name, "br0")?;
    let mut paths = Vec::new();
    for site in &sites {
        site.tenant
            .apply(&[object("Gateway", "out", "router: core, mode: host")])?;
        paths.extend(
            site.vms
                .iter()
                .zip(sources)
                .map(|(vm, source)| site.outbound(vm, source)),
        );
    }
    carry(world, &paths)?;
    // With only eight local ports, both domains use the same inner 5-tuples at once.
    let mut connections = Connections::default();
    for path in &paths {
        sysctl(&path.from.name, "ipv4/ip_local_port_range", "20000 20007")?;
        connections.over(path, 12)?;
    }
    connections.exchange()?;
    capture.stop()?.must_lack(INNER_SOURCE)
}

/// Checks the paths with checksum offload at the senders, then without.
pub(super) fn carry(world: &World, paths: &[Path<'_>]) -> Result<()> {
    paths.iter().try_for_each(Path::check_connectivity)?;
    let outcome = paths.iter().try_for_each(|path| {
        compute_checksums(path.from, "eth0")?;
        compute_checksums(path.to, "eth0")?;
        path.connects().context("without offloads")
    });
    output(&world.remote.name, "ethtool -K eth0 tx on")?;
    outcome
}
