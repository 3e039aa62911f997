//! Load balancers spread TCP and UDP from inside and outside, and preserve the client's address.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::netns::{Netns, inside, output};
use fabric_tests::sandbox::contains;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{lan, object, router};

use super::connections::Connections;
use super::path::Path;
use super::site::{NICS, SELECTOR, SERVICE, Site};
use super::web::{PORT, bind, curl, query, udp};
use super::world::{Dual, HOSTS, REMOTE, World, assign, items};

/// With this many flows, the chance that one of three backends gets none in an address family is below 1e-8.
const SAMPLES: usize = 100;

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("load_balancer_serves_inside_and_outside", serves),
        step("load_balancer_needs_no_router_and_has_a_name", without_router),
        step(
            "load_balancer_has_weights_affinity_source_ranges_and_external_backends",
            options,
        ),
        step("interception_takes_over_a_running_flow", intercepts),
        step(
            "a_port_is_not_reused_for_one_backend_through_another_address",
            time_wait,
        ),
    ]
}

/// The backend closes first and so holds each connection in TIME-WAIT. It cannot compare the sequence numbers and
/// timestamps of sockets with different destinations, and would refuse about every other SYN.
fn time_wait(world: &World) -> Result<()> {
    let site = Site::start(world, "two-ways", "vxlan", &["fab1", "fab2", "fab3"])?;
    let (backend, client) = (&site.vms[0], &site.vms[2]);
    let backends = format!("addresses: [{}]", items(backend.nic.addresses()));
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(&backends, "")])?;
    site.path(&client.netns, client.nic.addresses(), backend, site.public())
        .connects()?;
    let (before, ways) = (
        output(&client.netns.name, "nstat -asz TcpExtTCPSynRetrans")?,
        [SERVICE.addresses(), site.public(), backend.nic.addresses()],
    );
    for port in 20_000..20_012 {
        for address in ways.iter().cycle().skip(port % 3).take(3).flatten() {
            // The client waits for the backend's FIN.
            let options = format!("/ --local-port {port} -H Connection:close --ignore-content-length");
            curl(&client.netns, (*address, PORT), &options)?;
        }
    }
    let after = output(&client.netns.name, "nstat -asz TcpExtTCPSynRetrans")?;
    ensure!(before == after, "{before}{after}");
    Ok(())
}

/// The flows are in the flow cache when the load balancer appears.
fn intercepts(world: &World) -> Result<()> {
    let site = Site::start(world, "intercept", "vxlan", &HOSTS)?;
    let ([ipv4, ipv6], [via4, via6]) = (REMOTE, NICS[2].addresses());
    let routes = format!("routes: [{{prefix: {ipv4}/32, via: [{via4}]}}, {{prefix: '{ipv6}/128', via: ['{via6}']}}]");
    let allowed = format!("allowedAddresses: [{}]", items(REMOTE));
    let balancer = |name, addresses: String| {
        let backends = format!("backends: {{addresses: [{}]}}", items(NICS[1].addresses()));
        let spec = format!("network: lan, {addresses}, ports: [{{protocol: udp, port: 7000}}], {backends}");
        object("LoadBalancer", name, &spec)
    };
    let unrelated = balancer("web", format!("addresses: [{}]", items(SERVICE.addresses())));
    site.tenant
        .apply(&[router(&routes), NICS[2].endpoint(&allowed), unrelated])?;
    assign(&site.vms[2].netns.name, "lo", REMOTE)?;
    let flows = REMOTE.map(|to| udp(&site.vms[0].netns, (to, 7000)));
    let flows = flows.into_iter().collect::<Result<Vec<_>>>()?;
    let reach = |index: usize| {
        let server = bind(&site.vms[index].netns, 7000)?;
        eventually(format!("the flows reach {}", NICS[index].name), || {
            for flow in flows.iter().cycle().take(8) {
                flow.send(b"?")?;
                server.recv(&mut [0])?;
            }
            Ok(())
        })
    };
    reach(2)?;
    site.tenant
        .apply(&[balancer("proxy", format!("intercept: [{}]", items(REMOTE)))])?;
    reach(1)
}

fn serves(world: &World) -> Result<()> {
    for site in &Site::pair(world, "balanced", &HOSTS)? {
        site.tenant
            .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
        spreads(site, &[0, 1, 2], &mut Connections::default())?;
        affinity(site)?;
        for backend in &site.vms[..2] {
            site.tenant
                .apply(&[site.balancer(&format!("addresses: [{}]", items(backend.nic.addresses())), "")])?;
            let path = site.inbound(backend, site.public());
            path.connects()?;
            path.carries_tcp_and_udp()?;
        }
        let client = &site.vms[2];
        site.path(&client.netns, client.nic.addresses(), &site.vms[1], site.public())
            .connects()?;
        same_host(site)?;
        refuses_without_backends(site)?;
    }
    Ok(())
}

fn options(world: &World) -> Result<()> {
    let site = Site::start(world, "options", "vxlan", &HOSTS)?;
    let (client, service) = (&site.vms[2], SERVICE.addresses());
    let only = |index: usize| format!("addresses: [{}]", items(NICS[index].addresses()));
    let all_reach = |name: &str| {
        eventually(format!("the clients reach {name}"), || {
            for (from, to) in [(&world.remote, site.public()), (&client.netns, service)] {
                for replies in [udp_replies(from, to)?, Connections::default().open(from, to, 80, 4)?] {
                    replies.iter().try_for_each(|reply| contains(reply, &[name]))?;
                }
            }
            Ok(())
        })
    };
    let sticky = "affinity: clientAddress, affinityTimeout: 1h";
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(&only(0), sticky)])?;
    all_reach("/one")?;
    let heavy = format!("extends: web, ports: [{PORT}], backends: {{{}, weight: 256}}", only(1));
    site.tenant.apply(&[object("LoadBalancer", "heavy", &heavy)])?;
    site.shows("describe loadbalancer web", &["10.1.0.11", "10.2.0.12"])?;
    all_reach("/one")?;
    site.tenant
        .apply(&[site.balancer(&format!("{}, draining: [one]", only(0)), sticky)])?;
    all_reach("/two")?;
    ensure!(site.ctl("fab1", "delete loadbalancer web").is_err());
    site.ctl("fab1", "delete loadbalancer web --cascade")?;

    let ranges = format!("sourceRanges: [{}]", items(client.nic.addresses()));
    site.tenant
        .apply(&[site.balancer(&format!("external: [{}]", items(REMOTE)), &ranges)])?;
    let path = Path {
        destination: service,
        ..site.outbound(client, site.snat())
    };
    path.connects()?;
    let mut connections = Connections::default();
    connections.over(&path, 4)?;
    connections.survive(|| site.tenant.apply(&[site.balancer(&only(0), &ranges)]))?;
    for (from, to) in [(&world.remote, site.public()), (&site.vms[1].netns, service)] {
        site.drops("source_range", || Ok(udp(from, (to[0], PORT))?.send(b"?")?))?;
    }
    Ok(())
}

fn affinity(site: &Site<'_>) -> Result<()> {
    site.tenant
        .apply(&[site.balancer(SELECTOR, "affinity: clientAddress")])?;
    for (from, to) in [
        (&site.world.remote, site.public()),
        (&site.vms[2].netns, SERVICE.addresses()),
    ] {
        eventually("one backend per address family", || {
            for replies in [Connections::default().open(from, to, 80, 40)?, udp_replies(from, to)?] {
                ensure!(replies.len() == 2, "{replies:?}");
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn without_router(world: &World) -> Result<()> {
    let site = Site::start(world, "flat", "vxlan", &HOSTS)?;
    let (backend, client, service) = (&site.vms[0], &site.vms[2], SERVICE.addresses());
    site.ctl("fab1", "delete router core")?;
    let spec = format!(
        "addresses: [{}], ports: [{{port: {PORT}}}, {{protocol: udp, port: {PORT}}}], backends: {{addresses: [{}]}}",
        items(service),
        items(backend.nic.addresses())
    );
    site.tenant
        .apply(&[lan("dns: {enabled: true}"), object("LoadBalancer", "web", &spec)])?;
    site.path(&client.netns, client.nic.addresses(), backend, service)
        .connects()?;
    site.path(&backend.netns, service, backend, service).connects()?;
    let dig = format!(
        "dig +short @10.1.0.1 web.{0}.internal A web.{0}.internal AAAA",
        site.tenant.domain
    );
    eventually("the DNS name", || {
        contains(&output(&client.netns.name, &dig)?, &["10.1.0.100", "fd01::64"])
    })?;
    backend.endpoint("fab1", "detach")?;
    site.shows("describe loadbalancer web", &["NoBackend"])?;
    site.drops("no_backend", || Ok(udp(&client.netns, (service[0], PORT))?.send(b"?")?))
}

/// Waits until new flows from the remote machine and the third guest reach exactly these guests. Keeps the TCP
/// connections open.
pub(super) fn spreads(site: &Site<'_>, backends: &[usize], connections: &mut Connections) -> Result<()> {
    let (client, service) = (&site.vms[2], SERVICE.addresses());
    for (from, source, to) in [
        (&site.world.remote, REMOTE, site.public()),
        (&client.netns, client.nic.addresses(), service),
    ] {
        let replies = |&index: &usize| {
            let nic = NICS[index];
            let seen = if nic.addresses() == source { service } else { source };
            seen.map(|ip| format!("{}/{} {ip}", site.tenant.domain, nic.name))
        };
        let expected: BTreeSet<_> = backends.iter().flat_map(replies).collect();
        let check = |replies| {
            ensure!(replies == expected, "{to:?} replies {replies:?}, not {expected:?}");
            Ok(())
        };
        eventually("UDP", || check(udp_replies(from, to)?))?;
        check(connections.open(from, to, 80, SAMPLES)?)?;
    }
    Ok(())
}

/// An internal client reaches only the backend on its host, which is itself. External clients reach all.
fn same_host(site: &Site<'_>) -> Result<()> {
    let (client, service) = (&site.vms[2], SERVICE.addresses());
    site.tenant
        .apply(&[site.balancer(&format!("{SELECTOR}, sameHost: true"), "")])?;
    let own = BTreeSet::from(service.map(|ip| format!("{}/{} {ip}", site.tenant.domain, client.nic.name)));
    eventually("the backends", || {
        let (inside, outside) = (
            udp_replies(&client.netns, service)?,
            udp_replies(&site.world.remote, site.public())?,
        );
        ensure!(inside == own && outside.len() == 6, "{inside:?} {outside:?}");
        Ok(())
    })
}

fn refuses_without_backends(site: &Site<'_>) -> Result<()> {
    site.tenant
        .apply(&[site.balancer("selector: {matchLabels: {app: none}}", "")])?;
    for (from, addresses) in [
        (&site.vms[2].netns, SERVICE.addresses()),
        (&site.world.remote, site.public()),
    ] {
        for to in addresses.map(|ip| SocketAddr::new(ip, 80)) {
            eventually(format!("{to} refuses"), || {
                let socket = udp(from, (to.ip(), to.port()))?;
                socket.send(b"?")?;
                // Shorter than the first retransmission.
                let stream = inside(&from.name, || {
                    Ok(TcpStream::connect_timeout(&to, Duration::from_millis(900)))
                })?;
                let errors = [stream.err(), socket.recv(&mut [0; 64]).err()].map(|it| it.map(|it| it.kind()));
                ensure!(errors == [Some(ErrorKind::ConnectionRefused); 2], "{errors:?}");
                Ok(())
            })?;
        }
    }
    Ok(())
}

fn udp_replies(from: &Netns, to: Dual) -> Result<BTreeSet<String>> {
    to.into_iter()
        .cycle()
        .take(SAMPLES)
        .map(|ip| query(&udp(from, (ip, 80))?))
        .collect()
}
