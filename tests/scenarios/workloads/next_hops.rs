//! Two appliances are next hops for one prefix, and both may send from it.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::DEADLINE;
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::{Nic, Tenant, back, lan, router};
use fabric_tests::vm::{Vm, reaches};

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
    both_answer(&client, &hops, "10.9.0.9".parse()?)?;
    both_answer(&client, &hops, "fd09::9".parse()?)
}

fn both_answer(client: &Vm<'_>, hops: &[Vm<'_>; 2], address: IpAddr) -> Result<()> {
    let servers = [hops[0].udp(address, 5000)?, hops[1].udp(address, 5000)?];
    let flows = (0..FLOWS)
        .map(|_| client.udp(FAR.station(address).ip, 0))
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
