//! Mode `host` shares the host's ports with other domains and with the kernel, and follows the host's routes.

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::{Netns, output};
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;
use fabric_tests::vm::sysctl;

use super::connections::Connections;
use super::site::Site;
use super::web::{PORT, must_query, query, udp};
use super::world::{NEXT_HOP, REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("mode_host_reserves_ports_for_each_domain", shares),
        step("mode_host_and_the_kernel_never_take_each_others_ports", |world| {
            shares_ports_with_the_kernel(&masqueraded(world, "beside")?, 2)
        }),
        step("mode_host_accepts_replies_from_every_next_hop", multipath),
        step("mode_host_follows_the_route_to_a_backup_uplink", backup_uplink),
    ]
}

pub(super) fn masqueraded<'a>(world: &'a World, name: &str) -> Result<Site<'a>> {
    let (source, site) = (world.route("fab3")?, Site::start(world, name, "vxlan", &["fab3"])?);
    site.tenant
        .apply(&[object("Gateway", "out", "router: core, mode: host")])?;
    site.outbound(&site.vms[0], source).connects()?;
    Ok(site)
}

/// The second domain starts after the first has exhausted its share of the ports.
fn shares(world: &World) -> Result<()> {
    let busy = masqueraded(world, "busy")?;
    let flows: Vec<_> = (0..4600)
        .map(|_| udp(&busy.vms[0].netns, (REMOTE[0], 7000)))
        .collect::<Result<_>>()?;
    let _server = super::web::bind(&world.remote, 7000)?;
    let fill = || flows.iter().try_for_each(|flow| flow.send(b"?").map(drop));
    busy.drops("ports_exhausted", || Ok(fill()?))?;
    let quiet = masqueraded(world, "quiet")?;
    fill()?;
    let own: Vec<_> = (0..200)
        .map(|_| udp(&quiet.vms[0].netns, (REMOTE[0], 7000)))
        .collect::<Result<_>>()?;
    own.iter().try_for_each(|flow| flow.send(b"?").map(drop))?;
    let lost = quiet.tenant.dropped("fab3", quiet.vms[0].nic, "ports_exhausted")?;
    ensure!(lost == 0, "{lost} flows of the quiet domain found no port");
    busy.shows("describe gateway out", &["PortsExhausted"])?;
    lacks(&quiet.ctl("fab3", "describe gateway out")?, &["PortsExhausted"])
}

/// nftables masquerades a container's connections to ports in the range that Fabric uses. They must not collide with
/// the guest's connections, whichever are opened first.
///
/// Each caller needs its own `container`, a host number in 172.17.0.0/24: Linux drops a packet whose conntrack entry was
/// masqueraded on another interface. Fabric does the same, so the guest gets ports that none of its earlier flows had.
pub(super) fn shares_ports_with_the_kernel(site: &Site<'_>, container: u8) -> Result<()> {
    let host = site.world.lab.netns("fab3");
    let pod = Netns::make(site.world.lab.netns("pod"))?;
    output(
        &host,
        &format!("ip link add cni0 up type veth peer name eth0 netns {}", pod.name),
    )?;
    output(&host, "ip address add 172.17.0.1/24 dev cni0")?;
    for command in [
        &format!("address add 172.17.0.{container}/24 dev eth0"),
        "link set eth0 up",
        "route add default via 172.17.0.1",
    ] {
        pod.ip(command)?;
    }
    sysctl(&host, "ipv4/ip_forward", "1")?;
    sysctl(&site.vms[0].netns.name, "ipv4/ip_local_port_range", "10000 29999")?;
    for command in [
        "add table ip pods",
        "add chain ip pods out { type nat hook postrouting priority srcnat ; }",
        "add rule ip pods out ip saddr 172.17.0.0/24 meta l4proto { tcp, udp } masquerade to :61000-63000 fully-random",
    ] {
        output(&host, &format!("nft {command}"))?;
    }
    let (mut connections, mut flows) = (Connections::default(), Vec::new());
    for netns in [&pod, &site.vms[0].netns, &pod] {
        connections
            .open(netns, [REMOTE[0]; 2], PORT, 300)
            .context(netns.name.clone())?;
        for _ in 0..300 {
            let flow = udp(netns, (REMOTE[0], PORT))?;
            must_query(&flow)?;
            flows.push(flow);
        }
    }
    flows.iter().try_for_each(|flow| must_query(flow).map(drop))?;
    connections.exchange()?;
    output(&host, "ip link delete cni0").map(drop)
}

/// The second uplink is unnumbered, and the router sends all replies over it.
fn multipath(world: &World) -> Result<()> {
    let (site, host) = (masqueraded(world, "ecmp")?, world.lab.netns("fab3"));
    let source = world.route("fab3")?;
    world
        .upstream
        .ip(&format!("link add second up type veth peer name ext1 netns {host}"))?;
    world.upstream.ip("address add fe80::1/64 dev second nodad")?;
    for command in [
        "link set ext1 up".to_owned(),
        "address add fe80::3/64 dev ext1 nodad".to_owned(),
        format!(
            "route replace default nexthop via {} dev ext0 nexthop via inet6 fe80::1 dev ext1",
            NEXT_HOP[0]
        ),
        format!(
            "-6 route replace default nexthop via {} dev ext0 nexthop via fe80::1 dev ext1",
            NEXT_HOP[1]
        ),
    ] {
        output(&host, &format!("ip {command}"))?;
    }
    world
        .upstream
        .ip(&format!("route add {} via inet6 fe80::3 dev second", source[0]))?;
    world
        .upstream
        .ip(&format!("route add {} via fe80::3 dev second", source[1]))?;
    let outcome = eventually("twenty connections", || {
        Connections::default().open(&site.vms[0].netns, REMOTE, PORT, 20)
    });
    world.upstream.ip("link delete second")?;
    world.route("fab3").and(outcome).map(drop)
}

/// The first uplink loses its carrier, and keeps its address and its route.
fn backup_uplink(world: &World) -> Result<()> {
    let (site, host) = (masqueraded(world, "backup")?, world.lab.netns("fab3"));
    let upstream = &world.upstream;
    upstream.ip(&format!("link add backup up type veth peer name ext2 netns {host}"))?;
    upstream.ip("address add 198.18.0.1/24 dev backup")?;
    for command in [
        "link set ext2 up",
        "address add 198.18.0.3/24 dev ext2",
        "route add default via 198.18.0.1 metric 100",
    ] {
        output(&host, &format!("ip {command}"))?;
    }
    sysctl(&host, "ipv4/conf/ext0/ignore_routes_with_linkdown", "1")?;
    let (flow, mut connections) = (udp(&site.vms[0].netns, (REMOTE[0], PORT))?, Connections::default());
    eventually("the first uplink", || query(&flow))?;
    connections.open(&site.vms[0].netns, [REMOTE[0]; 2], PORT, 1)?;
    upstream.ip("link set fab3 down")?;
    let outcome = eventually("the backup uplink", || contains(&query(&flow)?, &["198.18.0.3"]))
        .and_then(|()| contains(&format!("{:?}", connections.exchange()), &["Connection reset"]));
    upstream.ip("link set fab3 up")?;
    upstream.ip("link delete backup")?;
    outcome
}
