//! Many workloads whose namespaces and interfaces outlive their endpoints, so that misdelivered packets are noticed.
//! All answer UDP probes, and some send them continuously. A probe carries an epoch, a counter that the test
//! increments, and a reply also carries the index of the workload that sent it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result};

pub use crate::compat::places::*;
use crate::netns::{inside, run};

/// The port on which every workload answers probes.
const PORT: u16 = 7300;
/// The interval between rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How often an idle receiver checks the stop flag.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A workload's namespace and its host-side interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub netns: String,
    /// The namespace of its host.
    pub host: String,
    /// The host's side of its interface.
    pub interface: String,
    /// The MAC address in colon notation.
    pub mac: String,
    /// The IP address, in a /16 subnet whose first address is the router.
    pub address: Ipv4Addr,
}

/// A received probe or reply. Workloads are identified by their index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A workload received a probe.
    Asked {
        /// The epoch of the probe.
        moment: u64,
        /// The workload that received it.
        place: u32,
    },
    /// A prober received a reply.
    Answered {
        /// The epoch of the probe.
        moment: u64,
        /// The workload that sent the probe.
        by: u32,
        /// The probed address.
        address: Ipv4Addr,
        /// The workload that replied.
        place: u32,
    },
}

/// The running workloads. Dropping this stops them and deletes their namespaces.
#[derive(Debug)]
pub struct Places {
    pub all: Vec<Place>,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    epoch: AtomicU64,
    events: Mutex<BTreeSet<Event>>,
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    fn record(&self, seen: Event) {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).insert(seen);
    }
}

impl Places {
    /// Creates the workloads, and starts a responder in each.
    pub fn make(all: Vec<Place>) -> Result<Self> {
        let lines = all.iter().map(|place| format!("netns add {}\n", place.netns));
        batch(&[], &lines.collect::<String>())?;
        let mut places = Self {
            all,
            shared: Arc::default(),
            threads: Vec::new(),
        };
        let link = |place: &Place| {
            let Place {
                netns,
                host,
                interface,
                mac,
                ..
            } = place;
            format!("link add {interface} netns {host} type veth peer name eth0 address {mac} netns {netns}\n")
        };
        batch(&[], &places.all.iter().map(link).collect::<String>())?;
        for number in 0..places.all.len() {
            places.start_responder(number)?;
        }
        Ok(places)
    }

    fn start_responder(&mut self, number: usize) -> Result<()> {
        let place = &self.all[number];
        // Revalidate neighbour entries quickly, because addresses move to new MAC addresses.
        inside(&place.netns, || {
            for (name, value) in [("base_reachable_time_ms", "1000"), ("delay_first_probe_time", "1")] {
                std::fs::write(format!("/proc/sys/net/ipv4/neigh/eth0/{name}"), value).context(name)?;
            }
            Ok(())
        })?;
        let [a, b, ..] = place.address.octets();
        let lines = format!(
            "link set eth0 mtu 1430 up\naddress add {}/16 dev eth0\nroute add default via {a}.{b}.0.1\n",
            place.address
        );
        batch(&["-n", &place.netns], &lines)?;
        let socket = bound(place, PORT)?;
        let (shared, number) = (Arc::clone(&self.shared), u32::try_from(number)?);
        self.threads
            .push(thread::spawn(move || answer_probes(&socket, number, &shared)));
        Ok(())
    }

    /// Makes the workload at this index probe these addresses continuously.
    pub fn start_prober(&mut self, number: usize, addresses: &[Ipv4Addr]) -> Result<()> {
        let sender = bound(&self.all[number], 0)?;
        let receiver = sender.try_clone()?;
        let (speaks, hears, addresses) = (Arc::clone(&self.shared), Arc::clone(&self.shared), addresses.to_vec());
        let by = u32::try_from(number)?;
        self.threads
            .push(thread::spawn(move || send_probes(&sender, &addresses, &speaks)));
        self.threads
            .push(thread::spawn(move || receive_replies(&receiver, by, &hears)));
        Ok(())
    }

    /// Starts the next epoch and returns its number.
    pub fn next_epoch(&self) -> u64 {
        self.shared.epoch.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Takes the probes and replies received since the last call.
    #[must_use]
    pub fn take_events(&self) -> BTreeSet<Event> {
        std::mem::take(&mut *self.shared.events.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for Places {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("    a place panicked");
            }
        }
        let lines = self.all.iter().map(|place| format!("netns delete {}\n", place.netns));
        if let Err(error) = batch(&["-force"], &lines.collect::<String>()) {
            eprintln!("    namespaces stay: {error:#}");
        }
    }
}

/// Runs these lines with `ip -batch`.
fn batch(options: &[&str], lines: &str) -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(file.path(), lines)?;
    run(Command::new("ip").args(options).arg("-batch").arg(file.path())).map(drop)
}

fn bound(place: &Place, port: u16) -> Result<UdpSocket> {
    let socket = inside(&place.netns, || Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?))?;
    socket.set_read_timeout(Some(STOP_POLL_INTERVAL))?;
    Ok(socket)
}

fn answer_probes(socket: &UdpSocket, place: u32, shared: &Shared) {
    let mut moment = [0; 8];
    while !shared.is_stopped() {
        let Ok((8, from)) = socket.recv_from(&mut moment) else {
            continue;
        };
        shared.record(Event::Asked {
            moment: u64::from_be_bytes(moment),
            place,
        });
        // Sending fails if the workload has just been detached.
        let _ = socket.send_to(&[&moment[..], &place.to_be_bytes()].concat(), from);
    }
}

fn send_probes(sender: &UdpSocket, addresses: &[Ipv4Addr], shared: &Shared) {
    while !shared.is_stopped() {
        for address in addresses {
            let moment = shared.epoch.load(Ordering::SeqCst);
            // Sending fails while the workload is detached.
            let _ = sender.send_to(&moment.to_be_bytes(), (*address, PORT));
        }
        thread::sleep(PROBE_INTERVAL);
    }
}

fn receive_replies(receiver: &UdpSocket, by: u32, shared: &Shared) {
    let mut buffer = [0; 12];
    while !shared.is_stopped() {
        let Ok((12, from)) = receiver.recv_from(&mut buffer) else {
            continue;
        };
        let (moment, place) = buffer.split_at(8);
        if let (IpAddr::V4(address), Ok(moment), Ok(place)) = (from.ip(), moment.try_into(), place.try_into()) {
            shared.record(Event::Answered {
                moment: u64::from_be_bytes(moment),
                by,
                address,
                place: u32::from_be_bytes(place),
            });
        }
    }
}
