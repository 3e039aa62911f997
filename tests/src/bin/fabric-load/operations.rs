//! Times a fixed number of network operations between two namespaces, for `tests/bench.sh instructions`.
//!
//! One thread holds both sockets. A veth delivers a packet before the sending call returns, so no task switch is timed.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, ValueEnum};
use nix::sched::{CloneFlags, setns};

use crate::change::now;

const MEGABYTE: usize = 1 << 20;
const CHUNK: usize = 1 << 17;
/// A lost packet would block forever. Socket timeouts would add system calls to each connection.
const TIMEOUT_SECONDS: u32 = 120;

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Operation {
    /// One byte in each direction of a TCP connection.
    RoundTrip,
    /// One 64-byte UDP datagram.
    Packet,
    /// A TCP connection with one round trip.
    Connection,
    /// 1 MiB over a TCP connection.
    Megabyte,
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    operation: Operation,
    /// Path of the client's network namespace.
    #[arg(long)]
    client: PathBuf,
    /// Path of the server's network namespace.
    #[arg(long)]
    server: PathBuf,
    /// The address and port that the client connects to.
    #[arg(long)]
    connect: SocketAddr,
    /// The server's own address and port, if they differ.
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Untimed operations before the first batch.
    #[arg(long, default_value_t = 0)]
    warm_up: u32,
    /// Number of batches.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    batches: u32,
    /// Operations per batch.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Untimed pause before each batch.
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    nix::unistd::alarm::set(TIMEOUT_SECONDS);
    let listen = options.listen.unwrap_or(options.connect);
    enter(&options.server)?;
    let (listener, receiver) = (TcpListener::bind(listen)?, UdpSocket::bind(listen)?);
    enter(&options.client)?;
    let open = || -> Result<Pair> {
        let client = TcpStream::connect(options.connect)?;
        let (server, peer) = listener.accept()?;
        Ok(Pair { server, client, peer })
    };
    match options.operation {
        Operation::RoundTrip => {
            let mut pair = open()?.without_delay()?;
            measure(options, || pair.round_trip())
        }
        Operation::Packet => {
            let (sender, peer) = connect_udp(options.connect, &receiver)?;
            measure(options, || {
                sender.send(&[1; 64])?;
                receiver.recv(&mut [0; 64])?;
                Ok(peer)
            })
        }
        Operation::Connection => measure(options, || open()?.exchange_and_close()),
        Operation::Megabyte => {
            let (mut pair, mut buffer) = (open()?.without_delay()?, vec![1; MEGABYTE]);
            pair.client.set_nonblocking(true)?;
            measure(options, || pair.transfer(&mut buffer))
        }
    }
}

fn enter(namespace: &Path) -> Result<()> {
    let file = File::open(namespace).with_context(|| format!("cannot open {}", namespace.display()))?;
    Ok(setns(file, CloneFlags::CLONE_NEWNET)?)
}

/// Prints the median nanoseconds per operation, and the client's address as the server saw it.
fn measure(options: &Options, mut operation: impl FnMut() -> Result<IpAddr>) -> Result<()> {
    let mut peer = operation()?;
    for _ in 0..options.warm_up {
        operation()?;
    }
    let mut times = Vec::new();
    for _ in 0..options.batches {
        sleep(Duration::from_millis(options.pause_ms));
        let began = now();
        for _ in 0..options.count {
            peer = operation()?;
        }
        times.push(began.elapsed() / options.count);
    }
    times.sort();
    Ok(writeln!(io::stdout(), "{} {peer}", times[times.len() / 2].as_nanos())?)
}

/// Exchanges one datagram in each direction, so that connection trackers see an established flow.
fn connect_udp(to: SocketAddr, receiver: &UdpSocket) -> Result<(UdpSocket, IpAddr)> {
    let sender = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    sender.connect(to)?;
    receiver.set_read_timeout(Some(Duration::from_secs(1)))?;
    let peer = loop {
        sender.send(&[1; 64])?;
        match receiver.recv_from(&mut [0; 64]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            received => break received?.1,
        }
    };
    receiver.set_read_timeout(None)?;
    receiver.connect(peer)?;
    receiver.send(&[1; 64])?;
    sender.recv(&mut [0; 64])?;
    Ok((sender, peer.ip()))
}

/// Both ends of a TCP connection.
struct Pair {
    server: TcpStream,
    client: TcpStream,
    peer: SocketAddr,
}

impl Pair {
    fn without_delay(self) -> Result<Self> {
        self.client.set_nodelay(true)?;
        self.server.set_nodelay(true)?;
        Ok(self)
    }

    fn round_trip(&mut self) -> Result<IpAddr> {
        self.client.write_all(&[1])?;
        self.server.read_exact(&mut [0])?;
        self.server.write_all(&[1])?;
        self.client.read_exact(&mut [0])?;
        Ok(self.peer.ip())
    }

    /// The server closes first, so that TIME_WAIT does not slow the client's search for a port.
    fn exchange_and_close(mut self) -> Result<IpAddr> {
        let peer = self.round_trip()?;
        drop(self.server);
        ensure!(self.client.read(&mut [0])? == 0, "the server sent too much");
        Ok(peer)
    }

    fn transfer(&mut self, buffer: &mut [u8]) -> Result<IpAddr> {
        let (mut sent, mut received) = (0, 0);
        while received < buffer.len() {
            if sent < buffer.len() {
                match self.client.write(&buffer[..CHUNK.min(buffer.len() - sent)]) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    written => sent += written?,
                }
            }
            received += self.server.read(buffer)?;
        }
        Ok(self.peer.ip())
    }
}
