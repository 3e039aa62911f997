//! A gateway node behaves like a router on its external segment, and hosts can be clients of external addresses.

use std::time::Duration;

use anyhow::{Context as _, Result};
use fabric_tests::capture::Capture;
use fabric_tests::deadline::{eventually, repeatedly, within};
use fabric_tests::frame::{self, Addresses};
use fabric_tests::netns::{Netns, output};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;
use fabric_tests::vm::sysctl;
use fabric_tests::wire::{mac_of, send_frames};

use super::path::Path;
use super::site::{SELECTOR, Site};
use super::web::{PORT, Server, bind, curl, query, udp};
use super::world::{HOSTS, NEXT_HOP, REMOTE, World, assign, external};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("neighbours_are_reached_without_the_router", neighbours),
        step("a_gratuitous_arp_request_updates_a_neighbour", gratuitous_arp),
        step("priority_tagged_frames_are_translated", priority_tags),
        step("a_silent_next_hop_gets_no_address_probes", silent_hop),
        step("hosts_are_clients_but_not_servers", hosts),
    ]
}

fn add_neighbour(world: &World, number: u8) -> Result<Netns> {
    let machine = Netns::make(world.lab.netns(&format!("pc{number}")))?;
    world.upstream.ip(&format!(
        "link add pc{number} up master br0 type veth peer name eth0 netns {}",
        machine.name
    ))?;
    machine.ip("link set eth0 up")?;
    assign(&machine.name, "eth0", external(number))?;
    Ok(machine)
}

/// The router forwards nothing back onto the segment, so only a direct path works.
fn neighbours(world: &World) -> Result<()> {
    let site = Site::start(world, "lan", "vxlan", &["fab3", "fab1"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    site.float(&site.vms[0])?;
    let machines = [add_neighbour(world, 250)?, add_neighbour(world, 251)?];
    let _server = Server::start(&machines[1], "pc")?;
    let nft = |command: &str| output(&world.upstream.name, &format!("nft {command}"));
    nft("add table inet firewall")?;
    nft("add chain inet firewall through { type filter hook forward priority 0 ; }")?;
    nft(
        "add rule inet firewall through iifname br0 oifname br0 fib daddr type unicast ether daddr 02:00:00:00:0e:01 drop",
    )?;
    let outbound = Path {
        from: &site.vms[1].netns,
        to: &machines[1],
        server: "pc".into(),
        destination: external(251),
        source: site.snat(),
    };
    let outcome = site
        .path(&machines[0], external(250), &site.vms[0], site.floating())
        .connects()
        .and_then(|()| outbound.connects());
    nft("delete table inet firewall")?;
    outcome
}

/// The gateway node learns a neighbour's new MAC address from gratuitous ARP. Periodic probes would take 30 s.
fn gratuitous_arp(world: &World) -> Result<()> {
    let site = Site::start(world, "garp", "vxlan", &["fab3"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let machine = add_neighbour(world, 252)?;
    let _server = Server::start(&machine, "pc")?;
    sysctl(&machine.name, "ipv4/conf/eth0/arp_notify", "1")?;
    let flow = udp(&site.vms[0].netns, (external(252)[0], PORT))?;
    eventually("the first reply", || query(&flow))?;
    for mac in ["02:00:00:00:0e:fc", "02:00:00:00:0e:fd"] {
        // Gives the gateway node time to confirm the current MAC address.
        repeatedly(Duration::from_secs(2), || {
            eventually("a reply", || query(&flow)).map(drop)
        })?;
        machine.ip(&format!("link set eth0 address {mac}"))?;
        within(Duration::from_secs(10), mac, || query(&flow))?;
    }
    Ok(())
}

fn priority_tags(world: &World) -> Result<()> {
    let site = Site::start(world, "tagged", "vxlan", &["fab3", "fab1"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let mac = mac_of(&world.lab.netns("fab1"), "ext0")?;
    for vm in &site.vms {
        site.float(vm)?;
        site.inbound(vm, site.floating()).connects()?;
        let server = bind(&vm.netns, 7000)?;
        // The second frame finds the flow cached.
        for (from, ip) in REMOTE.into_iter().zip(site.floating()).flat_map(|it| [it; 2]) {
            let plain = frame::udp(Addresses { mac: [2; 6], ip: from }, Addresses { mac, ip }, 7000)?;
            let tagged = [&plain[..12], &[0x81, 0, 0xa0, 0], &plain[12..]].concat();
            eventually(format!("{ip} in {}", vm.nic.name), || {
                send_frames(&world.upstream.name, "fab1", std::slice::from_ref(&tagged))?;
                Ok(server.recv(&mut [0])?)
            })?;
        }
    }
    Ok(())
}

/// ARP requests for an unresponsive next hop must not come from 0.0.0.0, because a booting router would treat them as
/// an address conflict.
fn silent_hop(world: &World) -> Result<()> {
    let site = Site::start(world, "silent", "vxlan", &[])?;
    for hops in ["203.0.113.249".to_owned(), format!("{}, 203.0.113.249", NEXT_HOP[0])] {
        let spec = format!(
            "router: core, mode: nat, nodes: [fab1, fab2], interface: ext0, nextHops: [{hops}], snatAddresses: [{}]",
            site.snat()[0]
        );
        site.tenant.apply(&[object("Gateway", "out", &spec)])?;
        eventually(&hops, || {
            let capture = Capture::start(&world.upstream.name, "br0")?;
            let asked = "arp dst host 203.0.113.249";
            eventually("five requests", || {
                capture.so_far(asked)?.get(4).map(drop).context("fewer than five")
            })?;
            capture.stop()?.must_lack(&format!("{asked} and arp src host 0.0.0.0"))
        })?;
    }
    site.ctl("fab1", "delete gateway out").map(drop)
}

/// External addresses are reachable from the active gateway node, the standby one and the server's host. They are also
/// reachable from a guest on each of these hosts, through a gateway in mode `host`.
fn hosts(world: &World) -> Result<()> {
    let site = Site::start(world, "registry", "vxlan", &["fab3"])?;
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
    site.float(&site.vms[0])?;
    let jobs = Site::start(world, "jobs", "vxlan", &HOSTS)?;
    jobs.tenant
        .apply(&[object("Gateway", "out", "router: core, mode: host")])?;
    for (host, vm) in HOSTS.into_iter().zip(&jobs.vms) {
        let source = world.route(host)?;
        for to in [site.floating(), site.public()] {
            site.path(&vm.netns, source, &site.vms[0], to).connects()?;
            for (ip, source) in to.into_iter().zip(source) {
                let url = std::net::SocketAddr::new(ip, PORT);
                let page = output(
                    &world.lab.netns(host),
                    &format!("curl -q -fgsS --noproxy * -m 20 http://{url}/"),
                )?;
                contains(&page, &[&format!("/one {source}")])?;
            }
        }
    }
    for node in [[192, 0, 2, 2].into(), external(2)[0], external(2)[1]] {
        site.drops("gateway_destination", || {
            Ok(udp(&site.vms[0].netns, (node, 7000))?.send(b"?")?)
        })?;
    }
    curl(&world.remote, (site.floating()[0], PORT), "/").map(drop)
}
