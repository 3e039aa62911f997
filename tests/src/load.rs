//! Ten thousand continuous flows between two workloads: sequence-numbered UDP echoes, UDP streams from the server after
//! a single request, and TCP connections that exchange a few bytes. The application never retransmits, so a late
//! message counts as lost.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::socket::{setsockopt, sockopt};

pub use crate::compat::load::*;
use crate::deadline::eventually;
use crate::flow::End;
use crate::netns::inside;

/// The server's first UDP echo port. Every client socket has a flow to each echo port.
pub const FIRST_PORT: u16 = 9000;
const PORTS: u16 = 30;
const SOCKETS: usize = 300;
/// The port from which the server streams after a single request. Only conntrack entries let these datagrams pass.
pub const STREAM_PORT: u16 = FIRST_PORT + PORTS;
const STREAMS: usize = 100;
pub const TCP_PORT: u16 = 8000;
const CONNECTIONS: usize = 1000;
/// The total number of flows.
pub const FLOWS: usize = SOCKETS * PORTS as usize + STREAMS + CONNECTIONS;
/// The pause between rounds, which leaves CPU time for the daemons.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// After this time a datagram counts as lost, and a connection as stuck.
const LOSS_TIMEOUT: Duration = Duration::from_secs(10);
/// How often an idle server checks the stop flag.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The receive buffer size, which must hold all datagrams in flight to one port.
const BUFFER: usize = 4 << 20;

/// The running flows. They stop on drop.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    /// Completed rounds for each of the three kinds of flow. A round is one exchange on every flow of that kind.
    rounds: [AtomicU64; 3],
    /// The first error.
    first_error: OnceLock<String>,
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    fn counts(&self) -> [u64; 3] {
        self.rounds.each_ref().map(|count| count.load(Ordering::SeqCst))
    }

    /// Runs rounds for one kind of flow until the load is stopped or a round fails.
    fn rounds(&self, kind: usize, mut round: impl FnMut(u64) -> Result<()>) {
        let mut number = 0;
        while !self.is_stopped() {
            if let Err(error) = round(number) {
                // Only the first error is kept.
                let _ = self.first_error.set(format!("round {number}: {error:#}"));
                return;
            }
            number += 1;
            self.rounds[kind].fetch_add(1, Ordering::SeqCst);
        }
    }
}

impl Load {
    /// Starts the flows, and waits until each has had a reply.
    pub fn start(client: &End, server: &End) -> Result<Self> {
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
        let mut load = Self {
            shared: Arc::default(),
            threads: Vec::new(),
        };
        load.start_echoes(client, server)?;
        load.start_streams(client, server)?;
        load.start_connections(client, server)?;
        load.wait_for_progress("all flows start")?;
        Ok(load)
    }

    /// Waits until every flow has completed two more rounds, so that one whole round began after this call.
    pub fn wait_for_progress(&self, what: &str) -> Result<()> {
        let before = self.shared.counts();
        let wrong = eventually(what, || {
            let wrong = self.shared.first_error.get();
            let counts = self.shared.counts();
            let all = counts.iter().zip(before).all(|(count, before)| *count >= before + 2);
            ensure!(wrong.is_some() || all, "rounds were {before:?}, are {counts:?}");
            Ok(wrong)
        })?;
        wrong.map_or(Ok(()), |wrong| bail!("{what}: {wrong}"))
    }

    fn spawn(&mut self, f: impl FnOnce(&Shared) + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        self.threads.push(thread::spawn(move || f(&shared)));
    }

    fn start_echoes(&mut self, client: &End, server: &End) -> Result<()> {
        for port in FIRST_PORT..STREAM_PORT {
            let socket = bound(server, port, STOP_POLL_INTERVAL)?;
            self.spawn(move |shared| echo(&socket, shared));
        }
        let sockets = (0..SOCKETS)
            .map(|_| bound(client, 0, LOSS_TIMEOUT))
            .collect::<Result<Vec<_>>>()?;
        let to = server.address;
        self.spawn(move |shared| {
            shared.rounds(0, |number| {
                thread::sleep(ROUND_INTERVAL);
                sockets.iter().try_for_each(|socket| echo_round(socket, to, number))
            });
        });
        Ok(())
    }

    fn start_streams(&mut self, client: &End, server: &End) -> Result<()> {
        let sender = bound(server, STREAM_PORT, LOSS_TIMEOUT)?;
        let ears = (0..STREAMS)
            .map(|_| bound(client, 0, LOSS_TIMEOUT))
            .collect::<Result<Vec<_>>>()?;
        let mut to = Vec::new();
        for receiver in &ears {
            receiver.send_to(b"speak", (server.address, STREAM_PORT))?;
            to.push(sender.recv_from(&mut [0; 8]).context("no request arrived")?.1);
        }
        self.spawn(move |shared| send_stream(&sender, &to, shared));
        self.spawn(move |shared| {
            shared.rounds(1, |number| {
                ears.iter().try_for_each(|receiver| expect(receiver, number))
            });
        });
        Ok(())
    }

    fn start_connections(&mut self, client: &End, server: &End) -> Result<()> {
        let listener = inside(&server.netns, || Ok(TcpListener::bind((server.address, TCP_PORT))?))?;
        let (mut near, mut far) = (Vec::new(), Vec::new());
        let to = SocketAddr::from((server.address, TCP_PORT));
        inside(&client.netns, || {
            for _ in 0..CONNECTIONS {
                near.push(with_timeouts(TcpStream::connect_timeout(&to, LOSS_TIMEOUT)?)?);
                far.push(with_timeouts(listener.accept()?.0)?);
            }
            Ok(())
        })?;
        self.spawn(move |_| while far.iter_mut().all(|stream| echo_bytes(stream).is_ok()) {});
        self.spawn(move |shared| shared.rounds(2, |number| exchange(&mut near, number)));
        Ok(())
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("    a thread of the load panicked");
            }
        }
    }
}

/// Binds a socket with a large receive buffer, so that an overflow is not mistaken for packet loss.
fn bound(end: &End, port: u16, patience: Duration) -> Result<UdpSocket> {
    let socket = inside(&end.netns, || Ok(UdpSocket::bind((end.address, port))?))?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)?;
    socket.set_read_timeout(Some(patience))?;
    Ok(socket)
}

fn with_timeouts(stream: TcpStream) -> Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_write_timeout(Some(LOSS_TIMEOUT))?;
    stream.set_read_timeout(Some(2 * LOSS_TIMEOUT))?;
    Ok(stream)
}

fn echo(socket: &UdpSocket, shared: &Shared) {
    let mut buffer = [0; 8];
    while !shared.is_stopped() {
        if let Ok((length, from)) = socket.recv_from(&mut buffer) {
            // An error is a lost datagram, which the client sees.
            let _ = socket.send_to(&buffer[..length], from);
        }
    }
}

/// Sends one datagram to each echo port, and waits for all echoes.
fn echo_round(socket: &UdpSocket, to: IpAddr, number: u64) -> Result<()> {
    let mut left: BTreeSet<u16> = (FIRST_PORT..STREAM_PORT).collect();
    for port in &left {
        socket.send_to(&number.to_be_bytes(), (to, *port))?;
    }
    while !left.is_empty() {
        let mut buffer = [0; 8];
        let received = socket.recv_from(&mut buffer);
        let (_, from) = received.with_context(|| format!("{} echoes are lost", left.len()))?;
        let seen = u64::from_be_bytes(buffer);
        ensure!(
            seen == number && left.remove(&from.port()),
            "duplicate or stale echo {seen} from {from}"
        );
    }
    Ok(())
}

fn send_stream(sender: &UdpSocket, to: &[SocketAddr], shared: &Shared) {
    let mut number = 0_u64;
    while !shared.is_stopped() {
        for address in to {
            // An error is a lost datagram, which the client sees.
            let _ = sender.send_to(&number.to_be_bytes(), address);
        }
        number += 1;
        thread::sleep(ROUND_INTERVAL);
    }
}

/// Checks that the next datagram has this sequence number.
fn expect(receiver: &UdpSocket, number: u64) -> Result<()> {
    let mut buffer = [0; 8];
    receiver
        .recv(&mut buffer)
        .context("the server's datagrams stopped arriving")?;
    let received = u64::from_be_bytes(buffer);
    ensure!(received == number, "received {received}, expected {number}");
    Ok(())
}

fn echo_bytes(stream: &mut TcpStream) -> Result<()> {
    let mut buffer = [0; 8];
    stream.read_exact(&mut buffer)?;
    Ok(stream.write_all(&buffer)?)
}

/// Sends a sequence number on every connection, and checks the echoes.
fn exchange(streams: &mut [TcpStream], number: u64) -> Result<()> {
    thread::sleep(ROUND_INTERVAL);
    for stream in &mut *streams {
        stream
            .write_all(&number.to_be_bytes())
            .context("writing to a connection")?;
    }
    for stream in streams {
        let mut buffer = [0; 8];
        stream.read_exact(&mut buffer).context("reading from a connection")?;
        ensure!(buffer == number.to_be_bytes(), "wrong echo: {buffer:?}");
    }
    Ok(())
}
