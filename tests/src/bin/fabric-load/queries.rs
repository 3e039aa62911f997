//! DNS queries, each from a new source port as a stub resolver sends them. `dnsperf` reuses a few ports, which spares a
//! NAT.

use std::io::{self, Write as _};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;

use crate::change::now;

/// The most queries in flight.
const THREADS: usize = 128;
const TIMEOUT: Duration = Duration::from_secs(1);
/// Asks for the A record of `bench.test`.
const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x05bench\x04test\0\0\x01\0\x01";

/// Prints the answers per second and the number of lost queries.
pub(crate) fn run(to: SocketAddr, rate: u32, seconds: u32) -> Result<()> {
    let (start, duration) = (now(), Duration::from_secs(seconds.into()));
    let [next, answered, lost] = [0; 3].map(AtomicU32::new);
    let send_due = || loop {
        let due = Duration::from_secs(1) * next.fetch_add(1, Ordering::Relaxed) / rate;
        if due.max(start.elapsed()) >= duration {
            return;
        }
        thread::sleep(due.saturating_sub(start.elapsed()));
        let counter = if query(to).is_ok() { &answered } else { &lost };
        counter.fetch_add(1, Ordering::Relaxed);
    };
    thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(send_due))));
    Ok(writeln!(
        io::stdout(),
        "{} {}",
        answered.into_inner() / seconds,
        lost.into_inner()
    )?)
}

fn query(to: SocketAddr) -> io::Result<()> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(to)?;
    socket.send(QUERY)?;
    socket.recv(&mut [0; 512]).map(drop)
}
