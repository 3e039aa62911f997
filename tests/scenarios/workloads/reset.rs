//! A RST outside the window, which TCP ignores (RFC 5961), does not end an idle connection.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail};
use etherparse::PacketBuilder;
use fabric_tests::frame::Addresses;
use fabric_tests::lab::Lab;
use fabric_tests::scenario::{Step, step, tiered};
use fabric_tests::tenant::{Tenant, ingress, lan};
use fabric_tests::vm::Vm;

use super::session::{Session, Side, settle};
use super::{CLIENT, SERVER};

pub(super) fn steps() -> Vec<Step<Lab>> {
    vec![step("stray_reset_does_not_end_an_idle_connection", stray)]
}

fn stray(lab: &Lab) -> Result<()> {
    let policy = ingress("{action: allow, protocol: tcp, ports: [5000]}");
    let tenant = Tenant::create(
        lab,
        "reset",
        "deny",
        &[lan(""), policy, CLIENT.endpoint(""), SERVER.endpoint("")],
    )?;
    let (client, server) = (Vm::start(tenant, CLIENT, "fab1")?, Vm::start(tenant, SERVER, "fab2")?);
    let mut sessions = Vec::new();
    for ip in SERVER.addresses() {
        for sender in Side::BOTH {
            let session = Session::tcp(&client, &server, (ip, 5000).into())?;
            settle(&server, &client)?;
            let (near, far) = (
                (CLIENT.frame_addresses(ip), session.client_port),
                (SERVER.frame_addresses(ip), 5000),
            );
            match sender {
                Side::Client => client.send(&[reset(near, far)?])?,
                Side::Server => server.send(&[reset(far, near)?])?,
            }
            sessions.push(session);
        }
    }
    // The idle time is the test: a conntrack entry wrongly marked as closed would expire after 10 s.
    sleep(Duration::from_secs(tiered(12, 70)));
    sessions.iter().try_for_each(|session| session.exchange(Side::Server))
}

/// Builds a TCP RST. Initial sequence numbers are random, so its fixed one is almost certainly outside the window.
fn reset((from, source): (Addresses, u16), (to, destination): (Addresses, u16)) -> Result<Vec<u8>> {
    let ethernet = PacketBuilder::ethernet2(from.mac, to.mac);
    let ip = match (from.ip, to.ip) {
        (IpAddr::V4(from), IpAddr::V4(to)) => ethernet.ipv4(from.octets(), to.octets(), 64),
        (IpAddr::V6(from), IpAddr::V6(to)) => ethernet.ipv6(from.octets(), to.octets(), 64),
        _ => bail!("mixed address families"),
    };
    let mut frame = Vec::new();
    ip.tcp(source, destination, 1 << 30, 0).rst().write(&mut frame, &[])?;
    Ok(frame)
}
