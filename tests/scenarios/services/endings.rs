//! When a backend, an address or a host changes, each connection either keeps working or is reset, even if it is idle.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::{inside, output};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, object};
use fabric_tests::vm::Vm;

use super::connections::Connections;
use super::site::{NICS, SELECTOR, SERVICE, Site};
use super::web::{PORT, bind, curl, query, udp};
use super::world::{HOSTS, REMOTE, World, items};

/// How long a server takes to answer.
const SLOW_REPLY: Duration = Duration::from_secs(2);

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("connections_to_a_deleted_backend_or_balancer_are_reset", deletions),
        step("a_moved_floating_ip_resets_tcp_and_takes_udp_along", floating),
        step("a_new_gateway_node_finds_backends_that_left_the_pool", search),
        step("the_former_host_of_a_backend_becomes_a_gateway_node", former_host),
        step("a_migration_resets_the_connections_of_mode_host", migration),
        step(
            "translations_left_by_a_migration_do_not_disturb_later_traffic",
            leftovers,
        ),
        step("translations_follow_the_last_endpoint_of_a_host", last_endpoint),
        step("snat_survives_a_detach_in_a_domain_without_a_balancer", detached),
        step("reusing_a_half_closed_port_chooses_a_backend_again", half_closed),
        step("an_unacknowledged_last_fin_is_reset", last_fin),
    ]
}

/// Connections to the load balancer from outside and from the third guest.
fn balanced(site: &Site<'_>, backend: usize) -> Result<Connections> {
    let (client, server, mut connections) = (&site.vms[2], &site.vms[backend], Connections::default());
    site.tenant
        .apply(&[site.balancer(&format!("addresses: [{}]", items(server.nic.addresses())), "")])?;
    connections.over(&site.inbound(server, site.public()), 4)?;
    connections.over(
        &site.path(&client.netns, client.nic.addresses(), server, SERVICE.addresses()),
        4,
    )?;
    Ok(connections)
}

/// Deleting a backend or a load balancer resets its connections. The first backend is on the gateway node.
fn deletions(world: &World) -> Result<()> {
    let site = Site::start(world, "deleted", "vxlan", &HOSTS)?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let connections = [balanced(&site, 0)?, balanced(&site, 1)?];
    for (nic, connections) in NICS.iter().zip(&connections) {
        connections.exchange()?;
        site.ctl("fab1", &format!("delete endpoint {}", nic.name))?;
        connections.are_reset().context(nic.name)?;
    }

    let site = Site::start(world, "last", "geneve", &["fab2", "fab3"])?;
    let backends = format!("addresses: [{}]", items(NICS[1].addresses()));
    let spec = format!(
        "addresses: [{}], ports: [{{port: {PORT}}}], backends: {{{backends}}}",
        items(SERVICE.addresses())
    );
    site.tenant.apply(&[object("LoadBalancer", "web", &spec)])?;
    let mut connections = Connections::default();
    connections.open(&site.vms[0].netns, SERVICE.addresses(), PORT, 4)?;
    // Connect to a router port in the range that health checks use. No check matches, so the daemon must send a RST.
    let stray = Connections::default().open(&site.vms[1].netns, NICS[1].router_addresses(), u16::MAX, 1);
    contains(&format!("{stray:?}"), &["Connection refused"])?;
    site.ctl("fab1", "delete loadbalancer web")?;
    connections.are_reset().context("the domain's last load balancer")
}

fn floating(world: &World) -> Result<()> {
    let site = Site::start(world, "moves", "vxlan", &["fab2", "fab3"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let (first, mut through_snat) = (&site.vms[0], Connections::default());
    through_snat.over(&site.outbound(first, site.snat()), 2)?;
    let flows = [
        udp(&first.netns, (REMOTE[0], PORT))?,
        udp(&first.netns, (REMOTE[1], PORT))?,
    ];
    let leave_from = |sources: [IpAddr; 2]| {
        flows.iter().zip(sources).try_for_each(|(flow, source)| {
            eventually("the UDP flow follows", || {
                contains(&query(flow)?, &[&format!(" {source}")])
            })
        })
    };
    leave_from(site.snat())?;
    let (slow_server, client) = (bind(&world.remote, 5053)?, udp(&first.netns, (REMOTE[0], 5053))?);
    client.send(b"?")?;
    let (_, translated) = eventually("the query arrives", || Ok(slow_server.recv_from(&mut [0])?))?;
    site.float(first)?;
    leave_from(site.floating())?;
    thread::sleep(SLOW_REPLY);
    slow_server.send_to(b"!", translated)?;
    eventually(
        "a slow reply to the SNAT address arrives",
        || Ok(client.recv(&mut [0])?),
    )?;
    // The second guest opens a UDP flow through SNAT and then gets the floating IP. The remote peer's packets to that
    // IP must keep their source port.
    let (peer, own) = (bind(&world.remote, 5060)?, bind(&site.vms[1].netns, 5060)?);
    own.send_to(b"?", (REMOTE[1], 5060))?;
    let mut ending = Connections::default();
    ending.over(&site.inbound(first, site.floating()), 4)?;
    ending.over(&site.outbound(first, site.floating()), 4)?;
    site.float(&site.vms[1])?;
    peer.send_to(b"!", (site.floating()[1], 5060))?;
    let (_, from) = own.recv_from(&mut [0])?;
    ensure!(from.port() == 5060, "the peer appears as {from}");
    ending.are_reset()?;
    leave_from(site.snat())?;
    through_snat.exchange().map(drop)
}

/// After a drain, the new gateway node must search for the backends of existing connections. They are idle during the
/// drain, so it cannot learn the backends from their replies. The other hosts return their GSO packets, even without a Geneve device.
fn search(world: &World) -> Result<()> {
    let site = Site::start(world, "search", "geneve", &["fab3", "fab1", "fab2"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let connections = [balanced(&site, 0)?, balanced(&site, 1)?];
    for backends in [
        SELECTOR.to_owned(),
        format!("addresses: [{}]", items(NICS[2].addresses())),
    ] {
        site.tenant.apply(&[site.balancer(&backends, "")])?;
    }
    world.lab.ctl("fab3", &["node", "drain", "fab1"])?;
    let outcome = site
        .active("fab2", true)
        .and_then(|()| connections.iter().try_for_each(|it| it.exchange_padded(5000).map(drop)))
        .and_then(|()| balanced(&site, 0));
    world.lab.ctl("fab3", &["node", "undrain", "fab1"])?;
    let silent = outcome?;
    for host in HOSTS {
        let dropped = site.metric(host, "fabric_dropped_packets", &["unsegmentable"])?;
        ensure!(dropped == 0.0, "{host} has dropped {dropped} GSO packets");
    }
    site.active("fab1", true)?;
    site.ctl("fab1", "delete endpoint one")?;
    silent
        .are_reset()
        .context("connections that only the former gateway node has seen")
}

fn former_host(world: &World) -> Result<()> {
    let site = Site::start(world, "former", "vxlan", &["fab3"])?;
    let other = Site::start(world, "former", "geneve", &["fab3"])?;
    let (backend, [mut inbound, mut outbound, mut ended]) = (&site.vms[0], <[Connections; 3]>::default());
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
    other.tenant.apply(&[other.gateway("mode: nat")])?;
    inbound.over(&site.inbound(backend, site.public()), 4)?;
    outbound.over(&site.outbound(backend, site.snat()), 4)?;
    ended.over(&other.outbound(&other.vms[0], other.snat()), 2)?;
    backend.relocate("fab3", "fab2")?;
    // The reset shows that fab3 has garbage-collected its NAT entries since the move.
    other.ctl("fab3", "delete gateway out")?;
    ended.are_reset()?;
    // The backend's host reports its connections to a new gateway node within a second, which could hide this.
    ensure!(
        !world.map_has("fab3", "STATION_CHOICES", site.public()[1])?,
        "fab3 is set to reset the clients"
    );
    site.tenant.apply(&[site.gateway_on("fab3", "mode: nat")])?;
    site.active("fab3", true)?;
    inbound.exchange().and(outbound.exchange()).map(drop)
}

fn migration(world: &World) -> Result<()> {
    let source = world.route("fab2").and(world.route("fab3"))?;
    let site = Site::start(world, "leaves", "vxlan", &["fab3"])?;
    site.tenant
        .apply(&[object("Gateway", "out", "router: core, mode: host")])?;
    let mut connections = Connections::default();
    connections.over(&site.outbound(&site.vms[0], source), 4)?;
    site.vms[0].relocate("fab3", "fab2")?;
    let outcome = connections.are_reset();
    output(&world.lab.netns("fab2"), "ip address flush ext0 scope global")?;
    outcome
}

fn leftovers(world: &World) -> Result<()> {
    let site = Site::start(world, "leftovers", "vxlan", &["fab2", "fab3", "fab3"])?;
    let (first, second, third) = (&site.vms[0], &site.vms[1], &site.vms[2]);
    site.tenant.apply(&[site.gateway("mode: nat")])?;

    // The client leaves fab3, its connection is reset, and the backend moves to fab3. The old connection's state on
    // fab3 must not block a new connection from the same source port.
    let (connections, service) = (balanced(&site, 0)?, SERVICE.addresses()[0]);
    let port = connections.local_port(service)?;
    third.relocate("fab3", "fab1")?;
    first.endpoint("fab2", "detach")?;
    connections.are_reset()?;
    first.relocate("fab2", "fab3")?;
    site.path(&third.netns, third.nic.addresses(), first, SERVICE.addresses())
        .connects()?;
    curl(&third.netns, (service, PORT), &format!("/ --local-port {port}")).context("the same port again")?;

    // The second backend leaves fab3 and is deleted, so its UDP flows must switch to the first backend, on fab3. The
    // daemon there is stopped, so the datapath must handle the stale translations without garbage collection.
    let backends = [first, second].map(|vm| items(vm.nic.addresses())).join(", ");
    site.tenant
        .apply(&[site.balancer(&format!("addresses: [{backends}]"), "")])?;
    let flows = (0..24).map(|_| udp(&world.remote, (site.public()[0], PORT)));
    let flows = flows.collect::<Result<Vec<_>>>()?;
    let answered_by = |name: &str| {
        let answered = |flow| eventually("the UDP flow is answered", || contains(&query(flow)?, &[name]));
        flows.iter().try_for_each(answered)
    };
    answered_by("leftovers")?;
    second.relocate("fab3", "fab2")?;
    world.lab.sh(&["stop", "fab3"])?;
    let outcome = site
        .ctl("fab1", "delete endpoint two")
        .and_then(|_| answered_by("/one "));
    world.lab.sh(&["start", "fab3"])?;
    outcome
}

/// The source host keeps an endpoint of the domain on an unrouted network the first time, and none the second time.
fn detached(world: &World) -> Result<()> {
    let site = Site::start(world, "detached", "vxlan", &["fab3", "fab3"])?;
    let other = Site::start(world, "detached", "geneve", &["fab3"])?;
    let router = object("Router", "core", "networks: [lan]");
    site.tenant.apply(&[router, site.gateway("mode: nat")])?;
    let (guest, mut kept) = (&site.vms[0], Connections::default());
    kept.over(&site.outbound(guest, site.snat()), 2)?;
    let detach_and_move = || {
        let mut ended = Connections::default();
        other.tenant.apply(&[other.gateway("mode: nat")])?;
        ended.over(&other.outbound(&other.vms[0], other.snat()), 2)?;
        guest.endpoint("fab3", "detach")?;
        // The reset shows that the host has garbage-collected its NAT entries since the detach.
        other.ctl("fab3", "delete gateway out")?;
        ended.are_reset()?;
        guest.relocate("fab3", "fab2")?;
        kept.exchange()
    };
    detach_and_move().context("beside another endpoint")?;
    site.vms[1].endpoint("fab3", "detach")?;
    guest.relocate("fab2", "fab3")?;
    detach_and_move().context("as the host's last endpoint").map(drop)
}

fn last_endpoint(world: &World) -> Result<()> {
    let site = Site::start(world, "alone", "geneve", &["fab2", "fab2", "fab3"])?;
    let (backend, client) = (&site.vms[0], &site.vms[2]);
    let balance_to = |nic: Nic| {
        let backends = format!("addresses: [{}]", items(nic.addresses()));
        site.tenant.apply(&[site.balancer(&backends, "")])
    };
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    let [mut inbound, mut outbound, mut internal] = <[Connections; 3]>::default();
    balance_to(client.nic)?;
    inbound.over(&site.inbound(client, site.public()), 2)?;
    balance_to(backend.nic)?;
    let to_service = site.path(&client.netns, client.nic.addresses(), backend, SERVICE.addresses());
    internal.over(&to_service, 4)?;
    outbound.over(&site.outbound(client, site.snat()), 4)?;

    // The reset shows that the hosts have garbage-collected their NAT entries since the detach.
    client.endpoint("fab3", "detach")?;
    inbound.are_reset()?;
    client.relocate("fab3", "fab1")?;
    outbound.exchange().context("SNAT after a detach")?;
    backend.relocate("fab2", "fab3")?;
    internal.exchange().context("a backend on the client's former host")?;

    ensure!(
        world.map_has("fab1", "TRANSLATIONS", site.snat()[1])?,
        "none were imported"
    );
    eventually("the former host removes the client's translations", || {
        ensure!(!world.map_has("fab3", "TRANSLATIONS", site.snat()[1])?, "some are left");
        Ok(())
    })?;
    outbound.exchange().and(internal.exchange()).map(drop)
}

fn half_closed(world: &World) -> Result<()> {
    let site = Site::start(world, "reused", "vxlan", &["fab2", "fab2", "fab3"])?;
    let (client, service) = (&site.vms[2], SERVICE.addresses()[0]);
    let balance_to = |server: &Vm<'_>| {
        let backends = format!("addresses: [{}]", items(server.nic.addresses()));
        site.tenant.apply(&[site.balancer(&backends, "")])?;
        site.path(&client.netns, client.nic.addresses(), server, SERVICE.addresses())
            .connects()
    };
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    balance_to(&site.vms[0])?;
    let stream = inside(&client.netns.name, || Ok(TcpStream::connect((service, PORT))?))?;
    let port = stream.local_addr()?.port();
    let sockets = format!("--tcp ( sport = {port} or dport = {port} )");
    eventually("the server has the connection", || {
        contains(&output(&site.vms[0].netns.name, &format!("ss {sockets}"))?, &["ESTAB"])
    })?;

    // The client's host sees one FIN. Then both ends forget the connection while they are unplugged.
    site.vms[0].unplug("fab2")?;
    drop(stream);
    client.unplug("fab3")?;
    for (vm, host) in [(client, "fab3"), (&site.vms[0], "fab2")] {
        output(&vm.netns.name, &format!("ss --kill {sockets}"))?;
        vm.plug(host)?;
    }
    balance_to(&site.vms[1])?;
    let reply = curl(&client.netns, (service, PORT), &format!("/ --local-port {port}"))?;
    contains(&reply, &["/two "])
}

/// Conntrack regards a connection as closed after two FINs, but the client retransmits the second until it is answered.
fn last_fin(world: &World) -> Result<()> {
    let site = Site::start(world, "closing", "vxlan", &["fab2", "fab3"])?;
    let (server, client) = (&site.vms[0], &site.vms[1]);
    let backends = format!("addresses: [{}]", items(server.nic.addresses()));
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(&backends, "")])?;
    site.path(&client.netns, client.nic.addresses(), server, SERVICE.addresses())
        .connects()?;
    let mut stream = inside(&client.netns.name, || {
        Ok(TcpStream::connect((SERVICE.addresses()[0], PORT))?)
    })?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_to_end(&mut Vec::new())?;
    let sockets = format!("ss --tcp --no-header sport = {}", stream.local_addr()?.port());

    server.unplug("fab2")?;
    drop(stream);
    contains(&output(&client.netns.name, &sockets)?, &["LAST-ACK"])?;
    site.ctl("fab1", "delete loadbalancer web")?;
    eventually("the client's socket is closed", || {
        let open = output(&client.netns.name, &sockets)?;
        ensure!(open.trim().is_empty(), "{open}");
        Ok(())
    })
}
