//! SNAT port allocation under bursts, and port reuse while the server is in TIME-WAIT.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use fabric_tests::deadline::DEADLINE;
use fabric_tests::netns::{inside, output};
use fabric_tests::sandbox::lacks;
use fabric_tests::scenario::{Step, step};
use fabric_tests::vm::sysctl;

use super::site::Site;
use super::web::{PORT, bind, udp};
use super::world::{REMOTE, World};

pub(super) fn steps() -> Vec<Step<World>> {
    vec![
        step("a_burst_beyond_the_first_block_loses_no_packet", burst),
        step("a_port_in_time_wait_is_reused_only_if_the_server_accepts", time_wait),
    ]
}

/// A burst of UDP flows loses no datagram, although none is retransmitted. The burst needs more than 32 port blocks,
/// beyond which an endpoint gets new blocks only after it has run out of ports.
fn burst(world: &World) -> Result<()> {
    const FLOWS: usize = 4500;
    let site = Site::start(world, "burst", "vxlan", &["fab3"])?;
    site.tenant.apply(&[site.gateway("mode: nat")])?;
    site.outbound(&site.vms[0], site.snat()).connects()?;
    let server = bind(&world.remote, 7000)?;
    server.set_read_timeout(Some(DEADLINE))?;
    nix::sys::socket::setsockopt(&server, nix::sys::socket::sockopt::RcvBufForce, &(16 << 20))?;
    for (ip, count) in REMOTE.into_iter().zip([FLOWS, 300]) {
        let flows: Vec<_> = (0..count)
            .map(|_| udp(&site.vms[0].netns, (ip, 7000)))
            .collect::<Result<_>>()?;
        flows.iter().try_for_each(|flow| flow.send(b"?").map(drop))?;
        for number in 0..count {
            let (_, client) = server
                .recv_from(&mut [0])
                .with_context(|| format!("{number} of {count} reached {ip}"))?;
            server.send_to(b"!", client)?;
        }
        for flow in &flows {
            flow.set_read_timeout(Some(DEADLINE))?;
            flow.recv(&mut [0]).with_context(|| format!("the reply on {flow:?}"))?;
        }
    }
    lacks(&site.ctl("fab3", "describe gateway out")?, &["PortsExhausted"])
}

/// The server closes first, and ignores the RST with which a client would clear its TIME-WAIT.
fn time_wait(world: &World) -> Result<()> {
    let site = Site::start(world, "reuse", "vxlan", &["fab3"])?;
    site.tenant.apply(&[site.gateway("mode: nat, maxPortBlocks: 1")])?;
    site.outbound(&site.vms[0], site.snat()).connects()?;
    let (client, server) = (&site.vms[0].netns.name, &world.remote.name);
    sysctl(server, "ipv4/tcp_rfc1337", "1")?;
    for (ip, timestamps) in REMOTE.into_iter().zip(["0", "1"]) {
        sysctl(server, "ipv4/tcp_timestamps", timestamps)?;
        inside(client, || {
            for _ in 0..256 {
                let mut stream = TcpStream::connect_timeout(&(ip, PORT).into(), DEADLINE)?;
                stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
                stream.read_to_end(&mut Vec::new())?;
                // Paces the load, because a port is only safe to reuse after half a second.
                std::thread::sleep(std::time::Duration::from_millis(15));
            }
            Ok(())
        })?;
        let repeated = output(client, "nstat -as TcpExtTCPSynRetrans")?;
        ensure!(!repeated.contains("Retrans"), "to {ip}: {repeated}");
    }
    Ok(())
}
