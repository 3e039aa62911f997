//! Traffic that a gateway must drop, and configurations that it must refuse.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use fabric_tests::capture::Capture;
use fabric_tests::frame::{self, Addresses};
use fabric_tests::netns::Netns;
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;
use fabric_tests::wire::{mac_of, send_frames};

use super::connections::Connections;
use super::site::{NICS, SELECTOR, Site};
use super::web::{PORT, udp};
use super::world::{NARROW, REMOTE, World};

pub(super) const INNER_SOURCE: &str = "src net 10.0.0.0/8 or src net fd00::/8";

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("exhausted_ports_are_counted_and_leak_no_inner_source", exhaustion),
        step("policy_and_source_checks_apply_to_outside_traffic", filters),
        step("workloads_cannot_reach_tunnel_ports", tunnels),
    ]
}

fn exhaustion(world: &World) -> Result<()> {
    let site = Site::start(world, "exhausted", "vxlan", &["fab3"])?;
    let capture = Capture::start(&world.upstream.name, "br0")?;
    site.tenant
        .apply(&[site.gateway("mode: nat, portBlockSize: 16, maxPortBlocks: 1")])?;
    let (vm, mut connections) = (&site.vms[0], Connections::default());
    connections.over(&site.outbound(vm, site.snat()), 4)?;
    for ip in REMOTE {
        site.drops("ports_exhausted", || {
            (0..20).try_for_each(|_| send(&vm.netns, ip, PORT))
        })?;
    }
    site.shows("describe gateway out", &["PortsExhausted"])?;
    connections.exchange()?;
    let captured = capture.stop()?;
    captured.must_have(&format!("udp and src {}", site.snat()[0]))?;
    captured.must_lack(INNER_SOURCE)
}

fn filters(world: &World) -> Result<()> {
    let site = Site::start(world, "filters", "geneve", &["fab3"])?;
    let vm = &site.vms[0];
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
    site.float(vm)?;
    site.inbound(vm, site.floating()).connects()?;
    let capture = Capture::start(&vm.netns.name, "eth0")?;
    unsolicited(&site)?;
    policy(&site)?;
    let captured = capture.stop()?;
    captured.must_have("port 8080")?;
    captured.must_lack("port 7000")?;
    clashes(&site)
}

fn unsolicited(site: &Site<'_>) -> Result<()> {
    let world = site.world;
    let mac = mac_of(&world.lab.netns("fab1"), "ext0")?;
    for ip in site.floating() {
        let frames = [frame::udp(NICS[1].frame_addresses(ip), Addresses { mac, ip }, 7000)?];
        site.drops("gateway_source", || send_frames(&world.upstream.name, "fab1", &frames))?;
    }
    site.snat()
        .into_iter()
        .try_for_each(|ip| site.drops("no_translation", || send(&world.remote, ip, 7000)))
}

/// Allows only the servers' port, to and from the remote machine's first addresses.
fn policy(site: &Site<'_>) -> Result<()> {
    let (vm, remote, [ipv4, ipv6]) = (&site.vms[0], &site.world.remote, REMOTE);
    let [ingress, egress] = ["from", "to"].map(|peer| {
        let allow = format!("action: allow, {peer}: {{cidrs: [{ipv4}/32, '{ipv6}/128']}}, ports: [{PORT}]");
        format!(
            "[{{{allow}, protocol: tcp}}, {{{allow}, protocol: udp}},
              {{action: allow, {peer}: {{selector: {{}}}}}}, {{action: deny}}]"
        )
    });
    site.tenant.apply(&[object(
        "SecurityPolicy",
        "all",
        &format!("appliesTo: {{}}, ingress: {ingress}, egress: {egress}"),
    )])?;
    for ip in [site.floating(), site.public()].concat() {
        site.drops("policy", || send(remote, ip, 7000))?;
    }
    for ip in NARROW {
        site.drops("policy", || send(&vm.netns, ip, PORT))?;
    }
    site.outbound(vm, site.floating()).connects()?;
    site.inbound(vm, site.floating()).connects()?;
    Connections::default().open(remote, site.public(), 80, 2).map(drop)
}

/// An SNAT address is refused if another gateway, a node or the next hop has it, or if it lies in one of the domain's
/// subnets.
fn clashes(site: &Site<'_>) -> Result<()> {
    let other = Site::start(site.world, "clash", "vxlan", &[])?;
    for address in [&site.snat()[0].to_string(), "192.0.2.2", "203.0.113.1", "10.1.0.50"] {
        let spec = format!(
            "router: core, mode: nat, nodes: [fab1], interface: ext0, nextHops: [203.0.113.1],
             snatAddresses: [{address}]"
        );
        let error = other.tenant.apply(&[object("Gateway", "out", &spec)]).err();
        contains(
            &error.with_context(|| format!("{address} was accepted"))?.to_string(),
            &[address],
        )?;
    }
    Ok(())
}

fn tunnels(world: &World) -> Result<()> {
    let (own, node) = (world.route("fab3")?, IpAddr::from([192, 0, 2, 2]));
    let [nat, host] = &Site::pair(world, "tunnels", &["fab3"])?;
    nat.tenant.apply(&[nat.gateway("mode: nat")])?;
    host.tenant
        .apply(&[object("Gateway", "out", "router: core, mode: host")])?;
    let capture = Capture::start(&world.upstream.name, "br0")?;
    for (site, source, targets) in [
        (nat, nat.snat(), &[node][..]),
        (host, own, &[node, REMOTE[0], REMOTE[1]]),
    ] {
        site.outbound(&site.vms[0], source).connects()?;
        for (ip, port) in targets.iter().flat_map(|&ip| [(ip, 4789), (ip, 6081)]) {
            site.drops("gateway_destination", || send(&site.vms[0].netns, ip, port))
                .with_context(|| format!("{ip} port {port}"))?;
        }
    }
    capture
        .stop()?
        .must_lack("udp and not port 8080 and (dst port 4789 or dst port 6081)")
}

fn send(from: &Netns, to: IpAddr, port: u16) -> Result<()> {
    udp(from, (to, port))?.send(b"?")?;
    Ok(())
}
