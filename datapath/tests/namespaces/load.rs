//! A traffic generator that keeps ten thousand flows active between two workloads: echoed UDP datagrams,
//! server-to-client UDP streams, and TCP connections that exchange a few bytes. Lost datagrams are counted, not resent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::libc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use crate::rig::namespace::{Namespace, eventually};

/// UDP echo sockets of the client. Each has a flow to every server port.
const SOCKETS: u16 = 90;
const PORTS: u16 = 100;
const FIRST_PORT: u16 = 9000;
/// TCP connections.
const CONNECTIONS: usize = 1000;
const TCP_PORT: u16 = 8000;
/// Flows in which only the server sends after the first request. They pass only because of conntrack state.
const SERVER_STREAMS: usize = 100;
const SERVER_STREAM_PORT: u16 = FIRST_PORT + PORTS;
/// The total number of flows.
pub(crate) const FLOWS: usize = SOCKETS as usize * PORTS as usize + SERVER_STREAMS + CONNECTIONS;
/// Datagrams in flight per socket.
const WINDOW: usize = 10;
/// The pause between two rounds of a flow.
const ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout after which a datagram counts as lost, and a connection as stuck.
const LOSS_TIMEOUT: Duration = Duration::from_secs(10);

/// Progress and failure counters, shared by all tasks.
#[derive(Debug, Default)]
struct Counts {
    stopped: AtomicBool,
    /// Completed rounds per task. A round is one request and reply on each of the task's flows.
    rounds: Vec<AtomicUsize>,
    /// Datagrams that were not echoed.
    lost: AtomicUsize,
    /// Connections that broke or got stuck.
    broken: AtomicUsize,
}

/// The running traffic generator. Stops on drop.
pub(crate) struct Load {
    counts: Arc<Counts>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Starts the flows and waits until each has received a reply.
    pub(crate) fn start(client: &Namespace, server: &Namespace, address: [u8; 4]) -> Self {
        raise_file_limit();
        let rounds = (0..usize::from(SOCKETS) + SERVER_STREAMS + CONNECTIONS).map(|_| AtomicUsize::new(0));
        let counts = Arc::new(Counts {
            rounds: rounds.collect(),
            ..Counts::default()
        });
        let (ready, is_ready) = std::sync::mpsc::channel();
        let (far, near) = (Arc::clone(&counts), Arc::clone(&counts));
        let serves = server.thread(async move || serve(address, &far, ready).await);
        is_ready.recv().expect("the server listens");
        let sends = client.thread(async move || send(address, near).await);
        let load = Self {
            counts,
            threads: vec![serves, sends],
        };
        load.wait_for_progress("every flow begins");
        load
    }

    /// Waits until every flow has completed two more rounds, so that at least one started after this call.
    pub(crate) fn wait_for_progress(&self, what: &str) {
        let rounds = |at: &AtomicUsize| at.load(Ordering::Relaxed);
        let before: Vec<usize> = self.counts.rounds.iter().map(rounds).collect();
        eventually(what, || {
            let all = self.counts.rounds.iter().zip(&before);
            let (lost, broken) = self.lost();
            assert_eq!((lost, broken), (0, 0), "{what}: datagrams lost, connections broken");
            all.into_iter().all(|(at, before)| rounds(at) >= before + 2)
        });
    }

    /// Datagrams that were lost and connections that broke.
    pub(crate) fn lost(&self) -> (usize, usize) {
        let load = |count: &AtomicUsize| count.load(Ordering::Relaxed);
        (load(&self.counts.lost), load(&self.counts.broken))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.counts.stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A panicking thread has already printed its message.
            let _ = thread.join();
        }
    }
}

/// Raises the soft limit on open files to the hard limit.
fn raise_file_limit() {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the kernel writes a limit, which lives until the call returns.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: the kernel reads a limit, which lives until the call returns.
    unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
}

async fn serve(address: [u8; 4], counts: &Counts, ready: std::sync::mpsc::Sender<()>) {
    for port in FIRST_PORT..FIRST_PORT + PORTS {
        let socket = UdpSocket::bind(SocketAddr::from((address, port))).await.expect("bind");
        enlarge_receive_buffer(&socket);
        tokio::spawn(async move {
            let mut buffer = [0; 64];
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                // An error is a lost datagram, which the client counts.
                let _ = socket.send_to(&buffer[..length], from).await;
            }
        });
    }
    let socket = UdpSocket::bind(SocketAddr::from((address, SERVER_STREAM_PORT)))
        .await
        .expect("bind");
    tokio::spawn(stream_to_clients(Arc::new(socket)));
    let listener = TcpSocket::new_v4().expect("a socket");
    listener.set_reuseaddr(true).expect("an option");
    listener.bind(SocketAddr::from((address, TCP_PORT))).expect("bind");
    let listener = listener.listen(2048).expect("listen");
    tokio::spawn(accept(listener));
    ready.send(()).expect("the test is listening");
    until_stopped(counts).await;
}

/// Sends an endless stream of sequence numbers to each client that sends a request.
async fn stream_to_clients(socket: Arc<UdpSocket>) {
    let mut buffer = [0; 64];
    while let Ok((_, from)) = socket.recv_from(&mut buffer).await {
        let socket = Arc::clone(&socket);
        tokio::spawn(async move {
            for sequence in 0_u64.. {
                // An error is a lost datagram, which the client counts.
                let _ = socket.send_to(&sequence.to_be_bytes(), from).await;
                tokio::time::sleep(ROUND_INTERVAL).await;
            }
        });
    }
}

async fn accept(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut buffer = [0; 8];
            while stream.read_exact(&mut buffer).await.is_ok() && stream.write_all(&buffer).await.is_ok() {}
        });
    }
}

async fn send(address: [u8; 4], counts: Arc<Counts>) {
    for task in 0..usize::from(SOCKETS) {
        let socket = UdpSocket::bind("0.0.0.0:0").await.expect("bind");
        enlarge_receive_buffer(&socket);
        tokio::spawn(run_udp_echo(socket, address, task, Arc::clone(&counts)));
    }
    let (answers, connections) = (usize::from(SOCKETS), usize::from(SOCKETS) + SERVER_STREAMS);
    for task in answers..connections {
        let socket = UdpSocket::bind("0.0.0.0:0").await.expect("bind");
        let asked = socket
            .send_to(&[0], SocketAddr::from((address, SERVER_STREAM_PORT)))
            .await;
        asked.expect("it is sent");
        tokio::spawn(receive_stream(socket, task, Arc::clone(&counts)));
    }
    for task in connections..connections + CONNECTIONS {
        let stream = TcpStream::connect(SocketAddr::from((address, TCP_PORT)))
            .await
            .expect("connect");
        stream.set_nodelay(true).expect("an option");
        tokio::spawn(run_tcp_echo(stream, task, Arc::clone(&counts)));
    }
    until_stopped(&counts).await;
}

async fn until_stopped(counts: &Counts) {
    while !counts.stopped.load(Ordering::Relaxed) {
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Enlarges the receive buffer, so that overflows do not count as packet loss.
fn enlarge_receive_buffer(socket: &UdpSocket) {
    let set = nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::RcvBufForce, &(4 << 20));
    set.expect("SO_RCVBUFFORCE");
}

/// In each round, sends a sequence number to every server port and awaits the echoes.
async fn run_udp_echo(socket: UdpSocket, address: [u8; 4], task: usize, counts: Arc<Counts>) {
    let ports: Vec<u16> = (FIRST_PORT..FIRST_PORT + PORTS).collect();
    for sequence in 0_u64.. {
        for some in ports.chunks(WINDOW) {
            for port in some {
                let to = SocketAddr::from((address, *port));
                // An error is a lost datagram.
                let _ = socket.send_to(&sequence.to_be_bytes(), to).await;
            }
            let mut left: std::collections::BTreeSet<u16> = some.iter().copied().collect();
            let mut buffer = [0; 64];
            while !left.is_empty() {
                match tokio::time::timeout(LOSS_TIMEOUT, socket.recv_from(&mut buffer)).await {
                    Ok(Ok((_, from))) if buffer[..8] == sequence.to_be_bytes() => drop(left.remove(&from.port())),
                    Ok(Ok(_)) => {}
                    Ok(Err(_)) | Err(_) => {
                        counts.lost.fetch_add(left.len(), Ordering::Relaxed);
                        return;
                    }
                }
            }
        }
        counts.rounds[task].fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Receives the server's stream and counts any gap in the sequence numbers as a loss.
async fn receive_stream(socket: UdpSocket, task: usize, counts: Arc<Counts>) {
    let mut buffer = [0; 64];
    for sequence in 0_u64.. {
        let received = tokio::time::timeout(LOSS_TIMEOUT, socket.recv(&mut buffer)).await;
        if !matches!(received, Ok(Ok(8))) || buffer[..8] != sequence.to_be_bytes() {
            counts.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        counts.rounds[task].fetch_add(1, Ordering::Relaxed);
    }
}

async fn run_tcp_echo(mut stream: TcpStream, task: usize, counts: Arc<Counts>) {
    let mut buffer = [0; 8];
    for sequence in 0_u64.. {
        let exchange = async {
            stream.write_all(&sequence.to_be_bytes()).await?;
            stream.read_exact(&mut buffer).await
        };
        if !matches!(tokio::time::timeout(LOSS_TIMEOUT, exchange).await, Ok(Ok(_))) {
            counts.broken.fetch_add(1, Ordering::Relaxed);
            return;
        }
        counts.rounds[task].fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}
