//! `action: reject` refuses a client at once, wherever the rule is enforced.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::netns::{self, Netns};
use fabric_tests::sandbox::lacks;
use fabric_tests::scenario::{Step, step};
use fabric_tests::tenant::object;

use super::site::{NICS, SELECTOR, SERVICE, Site};
use super::web::{PORT, udp};
use super::world::{Dual, REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![step("rejected_clients_are_refused_at_once", refusals)]
}

fn refusals(world: &World) -> Result<()> {
    let site = Site::start(world, "reject", "vxlan", &["fab3", "fab2", "fab3"])?;
    site.tenant
        .apply(&[site.gateway("mode: nat"), site.balancer(SELECTOR, "")])?;
    site.float(&site.vms[1])?;
    site.inbound(&site.vms[1], site.floating()).connects()?;
    let (client, outside) = (&site.vms[0].netns, &world.remote);
    let policy = |rules: &str| {
        site.tenant
            .apply(&[object("SecurityPolicy", "p", &format!("appliesTo: {{}}, {rules}"))])
    };
    let inside = [
        ("another host", NICS[1].addresses()),
        ("the same host", NICS[2].addresses()),
        ("a load balancer", SERVICE.addresses()),
    ];
    for direction in ["ingress", "egress"] {
        policy(&format!("{direction}: [{{action: reject}}]"))?;
        for (what, to) in inside {
            is_refused(client, to).with_context(|| format!("{direction}, to {what}"))?;
        }
    }
    is_refused(client, REMOTE).context("to the outside")?;
    policy("ingress: [{action: reject}]")?;
    is_refused(outside, site.floating()).context("to a floating IP")?;
    is_refused(outside, site.public()).context("to an external load balancer")?;
    site.shows("flows --dropped", &["p ingress[0] reject"])?;

    policy("ingress: [{action: allow}]")?;
    let mut open = netns::inside(&client.name, || Ok(TcpStream::connect((NICS[2].addresses()[0], PORT))?))?;
    open.set_read_timeout(Some(DEADLINE))?;
    policy("ingress: [{action: reject}]")?;
    open.write_all(b"G")?;
    ensure!(
        open.read(&mut [0])
            .is_err_and(|it| it.kind() == ErrorKind::ConnectionReset)
    );
    policy("ingress: [{action: allow}]")?;
    lacks(
        &site.ctl("fab3", &format!("flows --port {}", open.local_addr()?.port()))?,
        &["established"],
    )?;

    policy("egress: [{action: reject, to: {cidrs: [10.0.0.0/8, 'fd00::/8'], except: [10.2.0.0/16, 'fd02::/64']}}]")?;
    is_refused(client, NICS[2].addresses())?;
    site.path(client, NICS[0].addresses(), &site.vms[1], NICS[1].addresses())
        .connects()
}

/// TCP gets a reset without a retransmission, and UDP an ICMP error.
fn is_refused(from: &Netns, to: Dual) -> Result<()> {
    to.into_iter().try_for_each(|ip: IpAddr| {
        let outcome = netns::inside(&from.name, || {
            Ok(TcpStream::connect_timeout(&SocketAddr::new(ip, PORT), DEADLINE))
        })?;
        let kind = outcome.err().map(|it| it.kind());
        ensure!(kind == Some(ErrorKind::ConnectionRefused), "TCP to {ip}: {kind:?}");
        eventually(format!("an ICMP error from {ip}"), || {
            let socket = udp(from, (ip, PORT))?;
            socket.send(b"?")?;
            let kind = socket.recv(&mut [0; 64]).err().map(|it| it.kind());
            ensure!(
                matches!(kind, Some(ErrorKind::HostUnreachable | ErrorKind::PermissionDenied)),
                "{kind:?}"
            );
            Ok(())
        })
    })
}
