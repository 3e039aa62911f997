//! Two appliances are next hops for one prefix, and both may send from it.

use std::io::ErrorKind;
use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, lan, router};
use fabric_tests::vm::{Vm, reaches, sysctl};

use super::FAR;

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![step("two_next_hops_share_a_prefix", shared)]
}

const FLOWS: usize = 40;

fn shared(lab: &Lab) -> Result<()> {
    let (one, two) = (Nic::lan("one", 2), Nic::lan("two", 3));
    let allowed = "allowedAddresses: [10.9.0.0/16, 'fd09::/64']";
    let routes = "routes: [{prefix: 10.9.0.0/16, via: [10.1.0.2, 10.1.0.3]},
        {prefix: 'fd09::/64', via: ['fd01::2', 'fd01::3']}]";
    let objects = [
        lan(""),
        back(),
        router(routes),
        one.endpoint(allowed),
        two.endpoint(allowed),
        FAR.endpoint(""),
    ];
    let tenant = Tenant::create(lab, "ecmp", "allow", &objects)?;
    let hops = [Vm::start(tenant, one, "fab1")?, Vm::start(tenant, two, "fab2")?];
    let client = Vm::start(tenant, FAR, "fab3")?;
    for hop in &hops {
        hop.netns.ip("address add 10.9.0.9 dev lo")?;
        hop.netns.ip("address add fd09::9 dev lo nodad")?;
        reaches(&client.netns, &hop.netns, &hop.nic.addresses())?;
    }
    sysctl(&client.netns.name, "ipv4/icmp_ratemask", "0")?;
    sysctl(&client.netns.name, "ipv6/icmp/ratelimit", "0")?;
    for address in ["10.9.0.9".parse()?, "fd09::9".parse()?] {
        both_answer(&client, &hops, address)?;
        errors_follow_their_flow(&client, &hops, address)?;
    }
    Ok(())
}

fn both_answer(client: &Vm<'_>, hops: &[Vm<'_>; 2], address: IpAddr) -> Result<()> {
    let servers = [hops[0].udp(address, 5000)?, hops[1].udp(address, 5000)?];
    let flows = (0..FLOWS)
        .map(|_| client.udp(FAR.frame_addresses(address).ip, 0))
        .collect::<Result<Vec<_>>>()?;
    for flow in &flows {
        flow.send_to(&[0], (address, 5000))?;
    }
    for server in servers {
        ensure!(server.peek(&mut [0]).is_ok(), "a next hop got no flow to {address}");
        while let Ok((_, source)) = server.recv_from(&mut [0]) {
            server.send_to(&[0], source)?;
        }
    }
    for flow in flows {
        flow.set_read_timeout(Some(DEADLINE))?;
        flow.recv(&mut [0])
            .with_context(|| format!("no reply from {address}"))?;
    }
    Ok(())
}

/// An ICMP error reaches the next hop that carries the quoted flow.
fn errors_follow_their_flow(client: &Vm<'_>, hops: &[Vm<'_>; 2], address: IpAddr) -> Result<()> {
    for port in (6000..).take(FLOWS / 4) {
        let servers = [hops[0].udp(address, port)?, hops[1].udp(address, port)?];
        let flow = client.udp(FAR.frame_addresses(address).ip, 0)?;
        flow.send_to(&[0], (address, port))?;
        let server = eventually("the datagram", || {
            servers.iter().find(|it| it.recv(&mut [0]).is_ok()).context("none")
        })?;
        server.connect(flow.local_addr()?)?;
        drop(flow);
        eventually(format!("an error about port {port}"), || {
            let outcome = server
                .send(&[0])
                .and_then(|_| server.recv(&mut [0]))
                .map_err(|it| it.kind());
            ensure!(outcome == Err(ErrorKind::ConnectionRefused), "{outcome:?}");
            Ok(())
        })?;
    }
    Ok(())
}
