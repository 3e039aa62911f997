//! Malformed and flooding DHCP and DNS clients are counted per endpoint, and a neighbour on their host is still served.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::dhcp::Client;
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Nic, Tenant, lan};
use fabric_tests::vm::Vm;

use super::dns::dig;
use super::{CLIENT, drops};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![
        step("malformed_requests_are_counted_per_endpoint", malformed),
        step("floods_are_limited_per_endpoint", floods),
    ]
}

const NOISY: Nic = Nic::lan("noisy", 13);
const BURST_INTERVAL: Duration = Duration::from_millis(30);
/// A DNS header that announces one question.
const HEADER: &[u8] = &[0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];

fn start<'a>(lab: &'a Lab, domain: &'a str) -> Result<(Tenant<'a>, Vm<'a>, Vm<'a>)> {
    let network = lan("dhcp: {enabled: true}, dns: {enabled: true}");
    let tenant = Tenant::create(lab, domain, "deny", &[network, NOISY.endpoint(""), CLIENT.endpoint("")])?;
    Ok((
        tenant,
        Vm::start(tenant, NOISY, "fab1")?,
        Vm::start(tenant, CLIENT, "fab1")?,
    ))
}

/// Checks that DHCP and DNS answer the VM. Neither client retransmits, so one lost request fails the test.
fn is_served(vm: &Vm<'_>) -> Result<()> {
    let leased = Client::new(vm)?.lease()?;
    ensure!(leased == vm.nic.addresses()[0], "leased {leased}");
    dig(vm, "@10.1.0.1 -x 10.1.0.12", &["IN PTR client."])
}

fn has_no_drops(tenant: Tenant<'_>) -> Result<()> {
    for reason in ["rate_limit", "service_malformed", "service_busy"] {
        ensure!(
            tenant.dropped("fab1", CLIENT, reason)? == 0,
            "the neighbour has {reason} drops"
        );
    }
    Ok(())
}

fn malformed(lab: &Lab) -> Result<()> {
    let (tenant, noisy, neighbour) = start(lab, "broken")?;
    let discover = Client::new(&noisy)?.discover();
    let [ipv4, ipv6] = ["0.0.0.0".parse()?, "::".parse()?];
    let cases = [
        ("short DHCP header", ipv4, 68, "10.1.0.1:67", discover[..100].to_vec()),
        (
            "truncated DHCP option",
            ipv4,
            68,
            "10.1.0.1:67",
            discover[..242].to_vec(),
        ),
        (
            "overlong DHCPv6 option",
            ipv6,
            546,
            "[ff02::1:2]:547",
            vec![1, 0, 0, 1, 0, 1, 255, 255, 0],
        ),
        ("short DNS header", ipv4, 0, "10.1.0.1:53", HEADER[..5].to_vec()),
        ("missing question", ipv6, 0, "[fd01::1]:53", HEADER.to_vec()),
        (
            "compression loop",
            ipv4,
            0,
            "10.1.0.1:53",
            [HEADER, &[0xc0, 12, 0, 1, 0, 1]].concat(),
        ),
    ];
    for (what, source, port, server, payload) in cases {
        let socket = noisy.udp(source, port)?;
        let send = || Ok(socket.send_to(&payload, server).map(drop)?);
        drops(tenant, "fab1", NOISY, "service_malformed", send).context(what)?;
    }
    is_served(&neighbour)?;
    is_served(&noisy)?;
    has_no_drops(tenant)
}

fn floods(lab: &Lab) -> Result<()> {
    let (tenant, noisy, neighbour) = start(lab, "flood")?;
    is_served(&noisy)?;
    let discover = Client::new(&noisy)?.discover();
    let query = [HEADER, b"\x06client\x05flood\x08internal\0\0\x01\0\x01"].concat();
    for (port, server, payload) in [(68, "10.1.0.1:67", discover), (0, "10.1.0.1:53", query)] {
        let socket = noisy.udp(NOISY.addresses()[0], port)?;
        let burst = || Ok((0..500).try_for_each(|_| socket.send_to(&payload, server).map(drop))?);
        drops(tenant, "fab1", NOISY, "rate_limit", burst)?;
        thread::scope(|scope| {
            let served = scope.spawn(|| (0..tiered(3, 50)).try_for_each(|_| is_served(&neighbour)));
            while !served.is_finished() {
                burst()?;
                thread::sleep(BURST_INTERVAL);
            }
            served.join().expect("the neighbour panicked")
        })?;
    }
    has_no_drops(tenant)
}
