//! Continuous all-to-all UDP traffic between workloads, with a record of what each receives. A datagram carries its
//! sender's domain and name, and an epoch: a counter that the test increments to tell datagrams sent before a change
//! from those sent after it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;

pub use crate::compat::chatter::*;
use crate::netns::inside;

/// The listening port. Senders use other ports, so that conntrack never takes a datagram for a reply.
const PORT: u16 = 7100;
/// The interval between a sender's rounds.
const SEND_INTERVAL: Duration = Duration::from_millis(25);

/// A workload that sends and receives.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Participant {
    pub domain: String,
    /// The endpoint's name.
    pub name: String,
    pub netns: String,
}

/// A sender, a receiver and an address family.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TrafficPath {
    /// The receiver, such as `red/web-1`.
    pub by: String,
    /// The sender.
    pub from: String,
    /// False for IPv6.
    pub ipv4: bool,
}

/// A received datagram.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Received {
    pub way: TrafficPath,
    /// The epoch in which it was sent.
    pub moment: u64,
}

/// The running traffic. It stops on drop.
#[derive(Debug)]
pub struct Chatter {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    epoch: AtomicU64,
    received: Mutex<BTreeSet<Received>>,
}

impl Chatter {
    /// Makes every workload send to all the addresses, whichever workload owns them.
    pub fn start(talkers: &[Participant], addresses: &[IpAddr]) -> Result<Self> {
        let shared: Arc<Shared> = Arc::default();
        let mut chatter = Self {
            shared: shared.clone(),
            threads: Vec::new(),
        };
        let to: Vec<SocketAddr> = addresses.iter().map(|ip| (mapped(*ip), PORT).into()).collect();
        for talker in talkers {
            let bind = |port| inside(&talker.netns, || Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port))?));
            let (receiver, sender) = (bind(PORT)?, bind(0)?);
            receiver.set_read_timeout(Some(SEND_INTERVAL))?;
            let (by, listener) = (format!("{}/{}", talker.domain, talker.name), shared.clone());
            let (from, talk_shared, to) = (by.clone(), shared.clone(), to.clone());
            chatter
                .threads
                .push(thread::spawn(move || receive_loop(&receiver, &by, &listener)));
            chatter
                .threads
                .push(thread::spawn(move || send_loop(&sender, &from, &to, &talk_shared)));
        }
        Ok(chatter)
    }

    /// Starts the next epoch and returns its number. Later datagrams carry it.
    pub fn next_epoch(&self) -> u64 {
        self.shared.epoch.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Takes the datagrams received since the last call.
    #[must_use]
    pub fn take_received(&self) -> BTreeSet<Received> {
        std::mem::take(&mut *self.shared.received.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stops the senders, and waits until the receivers have drained their sockets.
    pub fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("    a talker panicked");
            }
        }
    }
}

impl Drop for Chatter {
    fn drop(&mut self) {
        self.stop();
    }
}

fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

fn send_loop(sender: &UdpSocket, from: &str, to: &[SocketAddr], shared: &Shared) {
    while !shared.stop.load(Ordering::SeqCst) {
        for address in to {
            let text = format!("{from} {}", shared.epoch.load(Ordering::SeqCst));
            // Sending fails while the workload is detached.
            let _ = sender.send_to(text.as_bytes(), address);
        }
        thread::sleep(SEND_INTERVAL);
    }
}

/// Records datagrams until the traffic is stopped and the socket is drained.
fn receive_loop(receiver: &UdpSocket, by: &str, shared: &Shared) {
    let mut buffer = [0; 256];
    loop {
        let over = shared.stop.load(Ordering::SeqCst);
        let (length, source) = match receiver.recv_from(&mut buffer) {
            Ok(datagram) => datagram,
            Err(_) if over => return,
            Err(_) => continue,
        };
        let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
        let (from, moment) = text.split_once(' ').unwrap_or((&text, "0"));
        let received = Received {
            way: TrafficPath {
                by: by.to_owned(),
                from: from.to_owned(),
                ipv4: source.ip().to_canonical().is_ipv4(),
            },
            moment: moment.parse().unwrap_or_default(),
        };
        shared
            .received
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(received);
    }
}
