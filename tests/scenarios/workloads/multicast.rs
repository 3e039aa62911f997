//! A 10 Mbit/s multicast stream passes by default, and `multicastRate` limits it.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Tenant, lan};
use fabric_tests::vm::{Vm, reaches};
use nix::sys::socket::{setsockopt, sockopt};

use super::{CLIENT, SERVER};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![step("multicast_stream_passes_up_to_the_networks_rate", rate)]
}

const GROUP: Ipv4Addr = Ipv4Addr::new(239, 1, 1, 1);

fn rate(lab: &Lab) -> Result<()> {
    let tenant = Tenant::create(
        lab,
        "video",
        "allow",
        &[lan(""), CLIENT.endpoint(""), SERVER.endpoint("")],
    )?;
    let (server, client) = (Vm::start(tenant, SERVER, "fab1")?, Vm::start(tenant, CLIENT, "fab2")?);
    reaches(&client.netns, &server.netns, &SERVER.addresses())?;
    let sent = tiered(3000, 20_000);
    let received = stream(&server, &client, sent)?;
    ensure!(received == sent, "{received} of {sent} datagrams arrived");

    tenant.apply(&[lan("multicastRate: 10")])?;
    let received = stream(&server, &client, 500)?;
    let dropped = usize::try_from(tenant.dropped("fab1", SERVER, "rate_limit")?)?;
    ensure!(
        (1..250).contains(&received) && received + dropped >= 500,
        "of 500 datagrams, {received} arrived and {dropped} were counted as dropped"
    );
    Ok(())
}

/// Sends about 1,000 datagrams a second, and returns how many arrived.
fn stream(server: &Vm<'_>, client: &Vm<'_>, count: usize) -> Result<usize> {
    let (sender, receiver) = (server.udp(SERVER.addresses()[0], 0)?, client.udp(GROUP.into(), 5000)?);
    receiver.join_multicast_v4(&GROUP, &Ipv4Addr::UNSPECIFIED)?;
    setsockopt(&receiver, sockopt::RcvBufForce, &(count * 4096))?;
    for n in 0..count {
        sender.send_to(&[0; 1316], (GROUP, 5000))?;
        if n % 20 == 0 {
            sleep(Duration::from_millis(19));
        }
    }
    Ok(std::iter::from_fn(|| receiver.recv(&mut [0]).ok()).count())
}
