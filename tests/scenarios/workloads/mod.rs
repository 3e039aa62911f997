//! What VMs and containers need from the network, tested with real clients.
//!
//! The topics share four labs. Every step creates its own domain, so it can also run alone.

mod addressing;
mod bindings;
mod bridging;
mod cni;
mod containers;
mod dhcp;
mod dns;
mod forwarders;
mod fragments;
mod host_port;
mod limits;
mod metadata;
mod moves;
mod multicast;
mod next_hops;
mod related;
mod reset;
mod session;
mod taps;
mod vrrp;

use std::process::ExitCode;

use anyhow::{Result, ensure};
use fabric_tests::deadline::eventually;
use fabric_tests::lab::{Lab, Underlay};
use fabric_tests::netns::{Netns, command, run};
use fabric_tests::sandbox::Sandbox;
use fabric_tests::scenario::on_lab;
use fabric_tests::tenant::{Nic, Tenant};

const SERVER: Nic = Nic::lan("server", 11);
const CLIENT: Nic = Nic::lan("client", 12);
const FAR: Nic = Nic::back("far", 13);

pub(crate) fn services() -> ExitCode {
    let topics = [
        dhcp::steps(),
        addressing::steps(),
        dns::steps(),
        forwarders::steps(),
        metadata::steps(),
        related::steps(),
        taps::steps(),
        limits::steps(),
    ];
    on_lab("services", 2, Underlay::Ipv4, topics.into_iter().flatten().collect())
}

pub(crate) fn mobility() -> ExitCode {
    let topics = [moves::steps(), bindings::steps(), cni::steps(), containers::steps()];
    on_lab("mobility", 3, Underlay::Ipv4, topics.into_iter().flatten().collect())
}

pub(crate) fn host_port() -> ExitCode {
    on_lab("hostport", 3, Underlay::Ipv4, host_port::steps())
}

pub(crate) fn appliances() -> ExitCode {
    let topics = [
        vrrp::steps(),
        bridging::steps(),
        next_hops::steps(),
        multicast::steps(),
        fragments::steps(),
        reset::steps(),
    ];
    on_lab("appliances", 3, Underlay::Ipv4, topics.into_iter().flatten().collect())
}

/// Runs a program with space-separated arguments. Returns its output with each run of white space as one space.
fn output(netns: &Netns, program: &str, arguments: &str) -> Result<String> {
    let output = run(command(&netns.name, program).args(arguments.split_whitespace()))?;
    Ok(String::from_utf8(output.stdout)?
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" "))
}

/// Repeats an action until it raises an endpoint's drop counter.
fn drops(tenant: Tenant<'_>, host: &str, nic: Nic, reason: &str, action: impl Fn() -> Result<()>) -> Result<()> {
    let before = tenant.dropped(host, nic, reason)?;
    eventually(format!("{host} counts {reason} for {}", nic.name), || {
        action()?;
        ensure!(
            tenant.dropped(host, nic, reason)? > before,
            "{}",
            String::from_utf8(tenant.ctl(host, "drops")?)?
        );
        Ok(())
    })
}

/// Runs an action while the daemon of fab3 is dead, and restarts it whatever the outcome.
fn without_fab3(lab: &Lab, action: impl FnOnce() -> Result<()>) -> Result<()> {
    lab.sh(&["kill", "fab3"])?;
    let outcome = action();
    lab.sh(&["start", "fab3"])?;
    lab.wait_peer(&["fab1", "fab2"], "fab3", "live")?;
    outcome
}

fn dnsmasq(netns: &str, flags: &str) -> Result<Sandbox> {
    let script = format!("dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --log-queries {flags}");
    let server = Sandbox::start(netns, &[], &script)?;
    server.logs(&["started"])?;
    Ok(server)
}
