//! Detects packet loss between two workloads by sending a sequence-numbered datagram every two milliseconds.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::RcvBufForce;

use crate::lab::Workload;
use crate::netns::inside;
use crate::scenario::progress;

/// The interval between datagrams.
const SEND_INTERVAL: Duration = Duration::from_millis(2);
/// After this long without a datagram, none is assumed to be in flight.
const SILENCE: Duration = Duration::from_secs(2);
/// The minimum number of datagrams for a meaningful result.
const DATAGRAMS_MIN: u64 = 500;

/// Datagrams that are sent until [`Numbered::stop`].
#[derive(Debug)]
pub struct Numbered {
    stop: Arc<AtomicBool>,
    sender: JoinHandle<std::io::Result<u64>>,
    receiver: JoinHandle<u64>,
}

impl Numbered {
    pub fn start(from: &Workload, to: &Workload) -> Result<Self> {
        let bound = |w: &Workload| inside(&w.netns, || Ok(UdpSocket::bind((w.ipv4, 0))?));
        let (send_socket, recv_socket) = (bound(from)?, bound(to)?);
        send_socket.connect(recv_socket.local_addr()?)?;
        // A receiver that is not scheduled for a while must not look like packet loss.
        setsockopt(&recv_socket, RcvBufForce, &(16 << 20))?;
        recv_socket.set_read_timeout(Some(SILENCE))?;
        let stop: Arc<AtomicBool> = Arc::default();
        let stopped = stop.clone();
        let sender = thread::spawn(move || {
            let mut number = 0u64;
            while number < DATAGRAMS_MIN || !stopped.load(Ordering::SeqCst) {
                send_socket.send(&number.to_be_bytes())?;
                number += 1;
                thread::sleep(SEND_INTERVAL);
            }
            Ok(number)
        });
        // Counts distinct numbers. Exits on the first read timeout after the stop.
        let stopped = stop.clone();
        let receiver = thread::spawn(move || {
            let (mut buffer, mut seen) = ([0; 8], BTreeSet::new());
            loop {
                let was_stopped = stopped.load(Ordering::SeqCst);
                match recv_socket.recv(&mut buffer) {
                    Ok(_) => seen.insert(u64::from_be_bytes(buffer)),
                    Err(_) if was_stopped => return seen.len() as u64,
                    Err(_) => continue,
                };
            }
        });
        Ok(Self { stop, sender, receiver })
    }

    /// Stops sending, and returns the numbers of datagrams sent and received.
    pub fn stop(self) -> Result<(u64, u64)> {
        self.stop.store(true, Ordering::SeqCst);
        let panicked = |_| anyhow::anyhow!("a thread panicked");
        let sent = self.sender.join().map_err(panicked)??;
        Ok((sent, self.receiver.join().map_err(panicked)?))
    }

    /// Stops sending, and fails if any datagram was lost.
    pub fn all_arrived(self) -> Result<()> {
        let (sent, received) = self.stop()?;
        progress(format!("{received} of {sent} datagrams"));
        ensure!(received == sent, "{} of {sent} datagrams were lost", sent - received);
        Ok(())
    }
}
