//! The pause that the network adds to a standby migration, and the connections that it loses.
//!
//! The client migrates under default deny and the server sends first, so a packet passes only once its conntrack entry
//! has moved. UDP flows opened among the TCP connections measure the pause, which TCP's retransmission timer would
//! round up.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use fabric_tests::deadline::{DEADLINE, eventually};
use fabric_tests::lab::Lab;
use fabric_tests::netns::inside;
use fabric_tests::tenant::{Nic, Tenant, ingress, lan};
use fabric_tests::vm::{Vm, sysctl};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::change::now;
use crate::workloads::{recovery, report, round_trip};

const SERVER: Nic = Nic::lan("server", 11);
const CLIENT: Nic = Nic::lan("client", 12);
const PORT: u16 = 5000;
const PROBES: usize = 32;
/// Simulates the time to copy the guest's memory.
const PRECOPY: Duration = Duration::from_secs(2);

pub(crate) fn measure(lab: &Lab, rounds: usize, connections: usize) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let policy = ingress("{action: allow, from: {cidrs: [10.1.0.12/32]}}");
    let tenant = Tenant::create(
        lab,
        "migration",
        "deny",
        &[lan(""), policy, SERVER.endpoint(""), CLIENT.endpoint("")],
    )?;
    let (server, client) = (Vm::start(tenant, SERVER, "fab1")?, Vm::start(tenant, CLIENT, "fab2")?);
    // No frame may start the move before the clock starts.
    sysctl(&client.netns.name, "ipv6/conf/eth0/disable_ipv6", "1")?;
    client
        .netns
        .ip("neighbour replace 10.1.0.11 lladdr 02:00:00:00:01:0b dev eth0")?;
    let mut lost = 0;
    for hosts in [["fab2", "fab3"], ["fab3", "fab2"]].into_iter().cycle().take(rounds) {
        lost += inside(&client.netns.name, || round(&server, &client, hosts, connections))?;
    }
    Ok(writeln!(io::stdout(), "migration_lost {lost}")?)
}

/// Opens fresh connections, which the destination cannot know from an earlier round, and returns how many were lost.
fn round(server: &Vm<'_>, client: &Vm<'_>, [from, to]: [&str; 2], connections: usize) -> Result<usize> {
    let ([server_ip, _], [client_ip, _]) = (SERVER.addresses(), CLIENT.addresses());
    let (moved, wait) = mpsc::channel();
    let (netns, address) = (server.netns.name.clone(), SocketAddr::new(server_ip, PORT));
    let serving = thread::spawn(move || inside(&netns, move || serve(address, connections, &wait)));
    let (mut streams, mut probes) = (Vec::new(), Vec::new());
    for n in 0..connections {
        let mut stream = eventually("a connection", || Ok(TcpStream::connect_timeout(&address, DEADLINE)?))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.read_exact(&mut [0])?;
        streams.push(stream);
        if n % connections.div_ceil(PROBES) == 0 {
            let mut probe = [client.udp(client_ip, 0)?, server.udp(server_ip, 0)?];
            eventually("a UDP flow", || Ok(round_trip(&probe)?))?;
            probe.reverse();
            probes.push(probe);
        }
    }
    client.add_tap(to)?;
    client.endpoint(to, "attach --standby")?;
    thread::sleep(PRECOPY);
    client.unplug(from)?;
    client.plug(to)?;
    report("migration_ms", recovery(client, &[client.rarp()], &probes)?)?;
    client.hypervisor.ip(&format!("link delete {from}"))?;
    moved.send(())?;
    for mut stream in receiving(&streams, DEADLINE / 2) {
        stream.write_all(&[0])?;
    }
    serving.join().map_err(|_| anyhow!("the server panicked"))?
}

/// Sends a byte on each connection when it opens and after the move. Returns how many did not echo the second.
fn serve(address: SocketAddr, connections: usize, moved: &Receiver<()>) -> Result<usize> {
    // A descriptor table of its own: both ends together may exceed the limit of open files.
    unshare(CloneFlags::CLONE_FILES)?;
    let mut streams = Vec::new();
    for stream in TcpListener::bind(address)?.incoming().take(connections) {
        let mut stream = stream?;
        stream.write_all(&[0])?;
        streams.push(stream);
    }
    moved.recv()?;
    streams.retain_mut(|stream| stream.write_all(&[0]).is_ok());
    Ok(connections - receiving(&streams, DEADLINE).count())
}

/// The streams on which a byte arrives within a common time limit.
fn receiving(streams: &[TcpStream], limit: Duration) -> impl Iterator<Item = &TcpStream> {
    let began = now();
    streams.iter().filter(move |&(mut stream)| {
        let ready = match limit.checked_sub(began.elapsed()) {
            Some(left) => stream.set_read_timeout(Some(left)),
            None => stream.set_nonblocking(true),
        };
        ready.and_then(|()| stream.read_exact(&mut [0])).is_ok()
    })
}
