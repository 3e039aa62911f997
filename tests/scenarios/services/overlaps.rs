//! Two routers of one domain with the same subnets, and guests with the same addresses on the same hosts.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::mac_text;
use fabric_tests::netns::output;
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Object, lan, object};
use fabric_tests::vm::Vm;

use super::connections::{Connections, during};
use super::site::{NICS, SELECTOR, SERVICE, Site};
use super::web::{PORT, Server, bind, query};
use super::world::{Dual, HOSTS, NEXT_HOP, REMOTE, World, compute_checksums, external, items, unlimit_icmp};

/// This must run before any step that leaves a gateway in mode `routed`, because routed prefixes are exclusive.
pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("overlapping_subnets_keep_their_connections_apart", apart)]
}

pub(super) fn zone_steps() -> Vec<Step<World>> {
    vec![
        step("connections_survive_changes_of_the_conntrack_zone", zone_changes),
        step("connections_survive_an_exchange_of_conntrack_zones", zone_exchange),
    ]
}

/// They have the addresses of the guests `one` and `three`.
pub(super) const TWINS: [Nic; 2] = [Nic::lan("twin-one", 11), Nic::lan("twin-three", 13)];

pub(super) fn twin_objects() -> Vec<Object> {
    let endpoints = TWINS.map(|nic| {
        let (mac, addresses) = (mac_text(nic.mac()), items(nic.addresses()));
        let spec = format!("network: twin, mac: '{mac}', addresses: [{addresses}], labels: {{app: twin}}");
        object("Endpoint", nic.name, &spec)
    });
    let network = object("Network", "twin", "subnets: [10.1.0.0/24, 'fd01::/64'], dns: true");
    let router = object("Router", "second", "networks: [twin]");
    [network, router].into_iter().chain(endpoints).collect()
}

pub(super) fn twin_gateway(snat: Dual, pool: Dual) -> Object {
    let (hops, snat, pool) = (items(NEXT_HOP), items(snat), items(pool));
    let spec = format!(
        "router: second, mode: nat, nodes: [fab1, fab2], interface: ext0, nextHops: [{hops}], snatAddresses: [{snat}],
         poolAddresses: [{pool}]"
    );
    object("Gateway", "second", &spec)
}

fn start_twin<'a>(site: &Site<'a>, nic: Nic, host: &str) -> Result<(Vm<'a>, Server)> {
    let vm = Vm::start(site.tenant, nic, host)?;
    compute_checksums(&vm.hypervisor, "guest")?;
    unlimit_icmp(&vm.netns)?;
    let server = Server::start(&vm.netns, &format!("{}/{}", site.tenant.domain, nic.name))?;
    Ok((vm, server))
}

/// Sends the same datagram from each guest, and returns the replies after both flows exist.
fn same_tuple(guests: [&Vm<'_>; 2], port: u16, to: IpAddr) -> Result<Vec<String>> {
    let sockets = [bind(&guests[0].netns, port)?, bind(&guests[1].netns, port)?];
    for socket in &sockets {
        socket.connect((to, PORT))?;
        eventually("a first reply", || query(socket))?;
    }
    sockets
        .iter()
        .map(|socket| eventually("a reply", || query(socket)))
        .collect()
}

fn apart(world: &World) -> Result<()> {
    let site = Site::start(world, "twins", "vxlan", &HOSTS)?;
    let (snat, floating, one) = (external(248), external(249), &site.vms[0]);
    site.tenant.apply(&[lan("dns: true"), site.gateway("mode: nat")])?;
    site.tenant.apply(&twin_objects())?;
    site.tenant.apply(&[twin_gateway(snat, floating)])?;
    let ((twin, _server), (far, _far_server)) = (
        start_twin(&site, TWINS[0], "fab1")?,
        start_twin(&site, TWINS[1], "fab3")?,
    );
    for family in 0..2 {
        let replies = same_tuple([one, &twin], 5000, REMOTE[family])?;
        ensure!(
            replies == [site.snat(), snat].map(|it| format!("remote {}", it[family])),
            "{replies:?}"
        );
        let replies = same_tuple([one, &twin], 5001, NICS[2].addresses()[family])?;
        ensure!(
            replies[0].contains("/three ") && replies[1].contains("/twin-three "),
            "{replies:?}"
        );
    }
    site.outbound(&twin, snat).check_connectivity()?;

    for (vm, name) in [(one, "three."), (&twin, "twin-three.")] {
        let answer = output(&vm.netns.name, "dig -r +short @10.1.0.1 -x 10.1.0.13")?;
        ensure!(answer.starts_with(name), "{answer}");
    }
    let flows = site.ctl("fab2", "flows --endpoint twin-one --port 5001")?;
    contains(&flows, &["twin-one", "twin-three"])?;
    lacks(&flows, &[" one", " three"])?;
    site.shows("trace twin-one 10.1.0.13 tcp/80", &["is at twin-three"])?;
    site.shows("trace one 10.1.0.13 tcp/80", &["is at three"])?;
    ensure!(site.ctl("fab2", "trace one twin-three tcp/80").is_err());

    // The other network's open connection must not admit this one's packets as replies.
    let closed = "appliesTo: {app: twin}, ingress: [{action: deny, protocol: udp}]";
    site.tenant.apply(&[object("SecurityPolicy", "closed", closed)])?;
    let (client, back, listener) = (
        bind(&one.netns, 5002)?,
        bind(&far.netns, 5003)?,
        bind(&twin.netns, 5002)?,
    );
    let (_open, source) = (bind(&site.vms[2].netns, 5003)?, NICS[0].addresses()[0]);
    client.send_to(b"?", (NICS[2].addresses()[0], 5003))?;
    site.drops("policy", || Ok(back.send_to(b"?", (source, 5002))?))?;
    ensure!(listener.recv(&mut [0]).is_err());
    site.ctl("fab1", "delete policy closed")?;

    site.float(one)?;
    site.tenant.apply(&[0, 1].map(|family| {
        let spec = format!("gateway: second, innerAddress: '{}'", TWINS[0].addresses()[family]);
        object("FloatingIP", &format!("twin-{family}"), &spec)
    }))?;
    let (service, backends) = (items(SERVICE.addresses()), items(TWINS[1].addresses()));
    let balancer =
        format!("addresses: [{service}], ports: [{PORT}, {PORT}/udp], backends: {{addresses: [{backends}]}}");
    let refusal = site.tenant.apply(&[object("LoadBalancer", "web", &balancer)]);
    contains(&format!("{refusal:?}"), &["choose one with `network`"])?;
    site.tenant
        .apply(&[object("LoadBalancer", "web", &format!("{balancer}, network: twin"))])?;
    site.path(&twin.netns, TWINS[0].addresses(), &far, SERVICE.addresses())
        .connects()?;
    site.inbound(&twin, floating).check_connectivity()?;
    site.outbound(one, site.floating()).connects()?;
    site.outbound(&twin, floating).connects()?;
    site.path(&one.netns, site.floating(), &twin, floating).connects()?;

    let mut open = Connections::default();
    open.over(&site.outbound(&far, snat), 4)?;
    open.over(&site.outbound(&site.vms[2], site.snat()), 4)?;
    open.survive(|| far.relocate("fab3", "fab2"))?;

    // Only the first router's subnets leave untranslated.
    site.tenant
        .apply(&[site.gateway("mode: routed, routedPrefixes: [10.1.0.0/24]")])?;
    site.outbound(&far, snat).connects()?;
    let refusal = site.tenant.apply(&[
        object("Router", "core", "networks: [lan]"),
        object("Router", "second", "networks: [twin, back, lan]"),
    ]);
    contains(&format!("{refusal:?}"), &["so one router cannot join both"])?;
    site.ctl("fab1", "delete gateway out --cascade").map(drop)
}

/// The exchanges have no pause, because connections are in both zones for only a few milliseconds.
fn survive_move(open: &Connections, action: impl FnOnce() -> Result<()>) -> Result<()> {
    during(Duration::ZERO, || open.exchange().map(drop), action)
}

fn zone_changes(world: &World) -> Result<()> {
    let site = Site::start(world, "zones", "vxlan", &HOSTS)?;
    let older = |subnet| object("Network", "older", &format!("subnets: [{subnet}]"));
    let newer = |subnet| object("Network", "newer", &format!("subnets: [{subnet}]"));
    let joined = object("Router", "core", "networks: [lan, back, newer]");
    site.tenant.apply(&[older("10.7.0.0/24"), site.gateway("mode: nat")])?;
    site.tenant.apply(&[site.balancer(SELECTOR, "")])?;
    site.float(&site.vms[1])?;
    let mut open = Connections::default();
    open.over(&site.outbound(&site.vms[0], site.snat()), 100)?;
    open.over(&site.outbound(&site.vms[2], site.snat()), 4)?;
    open.over(&site.outbound(&site.vms[1], site.floating()), 4)?;
    open.over(&site.inbound(&site.vms[1], site.floating()), 4)?;
    open.open(&site.vms[0].netns, SERVICE.addresses(), PORT, 100)?;
    open.open(site.inbound(&site.vms[1], site.public()).from, site.public(), PORT, 100)?;
    survive_move(&open, || site.tenant.apply(&[newer("10.7.0.0/24"), joined])).context("out of zone 0")?;
    survive_move(&open, || site.tenant.apply(&[older("10.8.0.0/24")])).context("back to zone 0")?;
    site.ctl("fab1", "delete loadbalancer web")?;

    // In mode `host`, all zones share the host's ports.
    let address = world.route("fab1")?;
    site.ctl("fab1", "delete gateway out --cascade")?;
    site.tenant.apply(&twin_objects())?;
    let gateways = ["core", "second"].map(|it| object("Gateway", it, &format!("router: {it}, mode: host")));
    site.tenant.apply(&gateways)?;
    let mut open = Connections::default();
    // With so many, some are not in the flow cache during a move.
    open.over(&site.outbound(&site.vms[0], address), 400)?;
    // These flows make each move take longer.
    let socket = bind(&site.vms[0].netns, 5001)?;
    (10_000..14_000).try_for_each(|port| socket.send_to(b"?", (REMOTE[0], port)).map(drop))?;
    let renumber = |subnet| site.tenant.apply(&[newer(subnet)]);
    for _ in 0..10 {
        survive_move(&open, || {
            ["10.8.0.0/24", "10.7.0.0/24"].into_iter().try_for_each(renumber)
        })
        .context("in mode host")?;
    }
    let (twin, _server) = start_twin(&site, TWINS[0], "fab1")?;
    let replies = same_tuple([&site.vms[0], &twin], 5000, REMOTE[0])?;
    ensure!(
        replies.iter().all(|it| *it == format!("remote {}", address[0])),
        "{replies:?}"
    );
    site.outbound(&twin, address).check_connectivity()?;
    let mut open = Connections::default();
    open.over(&site.outbound(&twin, address), 4)?;
    survive_move(&open, || site.ctl("fab1", "delete network lan --cascade").map(drop)).context("after a deletion")
}

/// A further subnet makes the older of two overlapping networks the newer one, so they trade places in zone 0.
fn zone_exchange(world: &World) -> Result<()> {
    let site = Site::start(world, "exchange", "vxlan", &HOSTS)?;
    let snat = external(246);
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    site.tenant.apply(&twin_objects())?;
    site.tenant.apply(&[twin_gateway(snat, external(247))])?;
    let (twin, _server) = start_twin(&site, TWINS[0], "fab1")?;
    let mut open = Connections::default();
    open.over(&site.outbound(&site.vms[0], site.snat()), 20)?;
    open.over(&site.outbound(&twin, snat), 20)?;
    for (network, added) in [("lan", "fd08::/64"), ("twin", "fd09::/64")] {
        let wider = object(
            "Network",
            network,
            &format!("subnets: [10.1.0.0/24, 'fd01::/64', '{added}']"),
        );
        survive_move(&open, || site.tenant.apply(&[wider])).context(network)?;
    }
    Ok(())
}
