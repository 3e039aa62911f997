//! Health checks, draining and other backend changes redirect new connections without breaking open ones.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::sandbox::{contains, lacks};
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;
use fabric_tests::vm::Vm;

use super::balancers::spreads;
use super::connections::Connections;
use super::site::{NICS, SELECTOR, SERVICE, Site};
use super::web::{PORT, bind, curl, query, udp};
use super::world::{HOSTS, World, items};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("health_checks_steer_new_connections_without_compiling", health),
        step("backend_changes_and_a_failover_break_no_connection", changes),
        step("udp_flows_follow_the_target_port", target_port),
    ]
}

fn health(world: &World) -> Result<()> {
    let mut site = Site::start(world, "health", "vxlan", &HOSTS)?;
    let check = "healthCheck: {type: http, path: /healthz, interval: 300ms}";
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, check)])?;
    http_checks(&site)?;
    // The servers still fail the HTTP check, but accept connections.
    site.tenant
        .apply(&[site.balancer(SELECTOR, "healthCheck: {type: tcp, interval: 300ms}")])?;
    states(&site, ["healthy"; 3])?;
    site.servers.remove(0);
    states(&site, ["unhealthy", "healthy", "healthy"])?;
    spreads(&site, &[1, 2], &mut Connections::default())
}

fn http_checks(site: &Site<'_>) -> Result<()> {
    let mut connections = Connections::default();
    states(site, ["healthy"; 3])?;
    spreads(site, &[0, 1, 2], &mut connections)?;
    set_healthy(&site.vms[1], false)?;
    states(site, ["healthy", "unhealthy", "healthy"])?;
    spreads(site, &[0, 2], &mut connections)?;
    connections.exchange()?;
    site.shows("get loadbalancers", &["web", "10.1.0.100"])?;
    site.shows("describe loadbalancer web", &["10.2.0.12", "unhealthy"])?;
    set_healthy(&site.vms[1], true)?;
    states(site, ["healthy"; 3])?;
    // A health change must not recompile the domain's forwarding state. Retry, because other events in a new cluster,
    // such as address claims, do cause recompilation.
    eventually("a health change without a compilation", || flap(site))?;
    site.vms.iter().try_for_each(|vm| set_healthy(vm, false))?;
    states(site, ["unhealthy"; 3])?;
    site.shows("describe loadbalancer web", &["NoHealthyBackend"])?;
    spreads(site, &[0, 1, 2], &mut connections)?;
    connections.exchange().map(drop)
}

fn flap(site: &Site<'_>) -> Result<()> {
    let count = |host| site.metric(host, "fabric_compile_seconds_count", &[]);
    let compilations = || HOSTS.into_iter().map(count).sum::<Result<f64>>();
    let before = compilations()?;
    for state in ["unhealthy", "healthy"] {
        set_healthy(&site.vms[1], state == "healthy")?;
        states(site, ["healthy", state, "healthy"])?;
    }
    let after = compilations()?;
    ensure!(before > 0.0 && after == before, "{before} compilations became {after}");
    Ok(())
}

fn set_healthy(vm: &Vm<'_>, healthy: bool) -> Result<()> {
    let method = if healthy { "DELETE" } else { "PUT -d yes" };
    curl(
        &vm.netns,
        (Ipv4Addr::LOCALHOST, PORT),
        &format!("/files/sick -X {method}"),
    )
    .map(drop)
}

/// Waits until every host reports these states of the guests, in the status and in the metrics.
fn states(site: &Site<'_>, expected: [&str; 3]) -> Result<()> {
    HOSTS.iter().try_for_each(|host| {
        eventually(format!("{host} reports {expected:?}"), || {
            let status = site.status(host, "loadbalancer web")?;
            for (nic, state) in NICS.iter().zip(expected) {
                let rows = status["backends"].as_array().into_iter().flatten();
                let matching = rows.filter(|row| row["endpoint"] == nic.name && row["state"] == state);
                ensure!(matching.count() == 2, "{status}");
            }
            let count = site.metric(
                host,
                "fabric_load_balancer_backends",
                &[site.tenant.domain, "web", expected[1]],
            )?;
            ensure!(count > 0.0, "the metric counts no {} backend", expected[1]);
            Ok(())
        })
    })
}

fn changes(world: &World) -> Result<()> {
    let site = Site::start(world, "changes", "geneve", &HOSTS)?;
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
    drain_and_remove(&site)?;
    // The next gateway node has not seen these connections, and a third of them hash to the added backend.
    let mut connections = Connections::default();
    spreads(&site, &[0, 2], &mut connections)?;
    connections
        .survive(|| site.tenant.apply(&[NICS[1].endpoint("labels: {app: web}")]))
        .context("addition")?;
    spreads(&site, &[0, 1, 2], &mut connections)?;
    world.upstream.ip("link set fab1 down")?;
    let outcome = connections.survive(|| site.active("fab2", true));
    world.upstream.ip("link set fab1 up")?;
    outcome.context("failover")
}

fn drain_and_remove(site: &Site<'_>) -> Result<()> {
    let mut connections = Connections::default();
    spreads(site, &[0, 1, 2], &mut connections)?;
    let flow = eventually("a UDP flow to the second guest", || {
        let flow = udp(&site.vms[2].netns, (SERVICE.addresses()[0], 80))?;
        contains(&query(&flow)?, &["/two"]).map(|()| flow)
    })?;
    connections
        .survive(|| {
            site.tenant
                .apply(&[site.balancer(&format!("{SELECTOR}, draining: [two]"), "")])
        })
        .context("draining")?;
    states(site, ["healthy", "draining", "healthy"])?;
    spreads(site, &[0, 2], &mut connections)?;
    eventually("the UDP flow moves", || lacks(&query(&flow)?, &["/two"]))?;
    connections
        .survive(|| site.tenant.apply(&[NICS[1].endpoint(""), site.balancer(SELECTOR, "")]))
        .context("removal")
}

fn target_port(world: &World) -> Result<()> {
    let site = Site::start(world, "retarget", "vxlan", &HOSTS)?;
    let balancer = |target: u16| {
        let [internal, public, backend] = [SERVICE.addresses(), site.public(), NICS[1].addresses()].map(items);
        let ports = format!("ports: [{{protocol: udp, port: 80, targetPort: {target}}}]");
        let spec = format!("addresses: [{internal}, {public}], backends: {{addresses: [{backend}]}}, {ports}");
        object("LoadBalancer", "web", &spec)
    };
    site.tenant.apply(&[site.gateway("mode: nat"), balancer(PORT)])?;
    let (other_server, mut flows) = (bind(&site.vms[1].netns, PORT + 1)?, Vec::new());
    for (client, addresses) in [
        (&site.vms[0].netns, SERVICE.addresses()),
        (&world.remote, site.public()),
    ] {
        for address in addresses {
            let flow = udp(client, (address, 80))?;
            eventually("the first port answers", || contains(&query(&flow)?, &["/two"]))?;
            flows.push(flow);
        }
    }
    site.tenant.apply(&[balancer(PORT + 1)])?;
    flows.iter().zip(0_u8..).try_for_each(|(flow, number)| {
        eventually(format!("{flow:?} reaches the second port"), || {
            let mut received = [0];
            flow.send(&[number])?;
            other_server.recv(&mut received)?;
            ensure!(received == [number], "it is another flow's datagram");
            Ok(())
        })
    })
}
