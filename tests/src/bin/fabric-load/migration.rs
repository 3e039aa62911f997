//! The pause that the network adds to a standby migration, and the connections that it loses.
//!
//! The client migrates under default deny and the server sends first, so a packet passes only once its conntrack entry
//! has moved. UDP flows measure the pause, which TCP's retransmission timer would round up.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread::{self, JoinHandle};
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
/// The connections of one pair of threads. Each thread has a descriptor table of its own, because their size is limited.
const GROUP: usize = 10_000;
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
    // Sockets in TIME_WAIT would use up the ports of the next round.
    for guest in [&server, &client] {
        sysctl(&guest.netns.name, "ipv4/tcp_max_tw_buckets", "0")?;
    }
    let mut lost = 0;
    for hosts in [["fab2", "fab3"], ["fab3", "fab2"]].into_iter().cycle().take(rounds) {
        lost += round(&server, &client, hosts, connections)?;
    }
    Ok(writeln!(io::stdout(), "migration_lost {lost}")?)
}

/// Opens fresh connections, which the destination cannot know from an earlier round, and returns how many were lost.
fn round(server: &Vm<'_>, client: &Vm<'_>, [from, to]: [&str; 2], connections: usize) -> Result<usize> {
    let ([server_ip, _], [client_ip, _]) = (SERVER.addresses(), CLIENT.addresses());
    let mut groups = Vec::new();
    for (first, port) in (0..connections).step_by(GROUP).zip(PORT..) {
        let (address, count) = (SocketAddr::new(server_ip, port), GROUP.min(connections - first));
        let (serving, connecting) = (
            Side::start(server, move |moved| serve(address, count, moved)),
            Side::start(client, move |moved| connect(address, count, moved)),
        );
        connecting.signal.send(())?;
        groups.push([serving, connecting]);
    }
    let mut probes = Vec::new();
    for _ in 0..PROBES {
        let mut probe = [client.udp(client_ip, 0)?, server.udp(server_ip, 0)?];
        eventually("a UDP flow", || Ok(round_trip(&probe)?))?;
        probe.reverse();
        probes.push(probe);
    }
    client.add_tap(to)?;
    client.endpoint(to, "attach --standby")?;
    thread::sleep(PRECOPY);
    client.unplug(from)?;
    client.plug(to)?;
    report("migration_ms", recovery(client, &[client.rarp()], &probes)?)?;
    client.hypervisor.ip(&format!("link delete {from}"))?;
    let mut lost = 0;
    for sides in groups {
        sides.iter().try_for_each(|side| side.signal.send(()))?;
        for side in sides {
            lost += side.thread.join().map_err(|_| anyhow!("a guest's thread panicked"))??;
        }
    }
    Ok(lost)
}

/// A guest's thread for a group of connections.
struct Side {
    /// Sending waits until the thread receives.
    signal: SyncSender<()>,
    thread: JoinHandle<Result<usize>>,
}

impl Side {
    fn start(vm: &Vm<'_>, work: impl FnOnce(&Receiver<()>) -> Result<usize> + Send + 'static) -> Self {
        let ((signal, signals), netns) = (mpsc::sync_channel(0), vm.netns.name.clone());
        let work = move || {
            unshare(CloneFlags::CLONE_FILES)?;
            work(&signals)
        };
        let thread = thread::spawn(move || inside(&netns, work));
        Self { signal, thread }
    }
}

/// Takes one signal when all connections are open, and after the next echoes a byte on each.
fn connect(address: SocketAddr, connections: usize, signals: &Receiver<()>) -> Result<usize> {
    let mut streams = Vec::new();
    for _ in 0..connections {
        let mut stream = eventually("a connection", || Ok(TcpStream::connect_timeout(&address, DEADLINE)?))?;
        stream.set_read_timeout(Some(DEADLINE))?;
        stream.read_exact(&mut [0])?;
        streams.push(stream);
    }
    signals.recv().and_then(|()| signals.recv())?;
    for mut stream in receiving(&streams, DEADLINE / 2) {
        stream.write_all(&[0])?;
    }
    Ok(0)
}

/// Sends a byte on each connection when it opens and after the move. Returns how many did not echo the second.
fn serve(address: SocketAddr, connections: usize, moved: &Receiver<()>) -> Result<usize> {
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
