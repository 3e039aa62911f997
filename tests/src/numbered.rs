//! Datagrams with numbers from one workload to another, one every two milliseconds: which are lost shows.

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
use crate::scenario::say;

/// Between two datagrams.
const PACE: Duration = Duration::from_millis(2);
/// When nothing more is on its way.
const SILENCE: Duration = Duration::from_secs(2);
/// How many are sent at least: fewer would show nothing.
const MIN: u64 = 500;

/// Datagrams that are sent until [`Numbered::stop`].
#[derive(Debug)]
pub struct Numbered {
    stop: Arc<AtomicBool>,
    sender: JoinHandle<std::io::Result<u64>>,
    receiver: JoinHandle<u64>,
}

impl Numbered {
    /// Starts them.
    pub fn start(from: &Workload, to: &Workload) -> Result<Self> {
        let bound = |w: &Workload| inside(&w.netns, || Ok(UdpSocket::bind((w.ipv4, 0))?));
        let (mouth, ear) = (bound(from)?, bound(to)?);
        mouth.connect(ear.local_addr()?)?;
        // A receiver that is not scheduled for a while must not look like packet loss.
        setsockopt(&ear, RcvBufForce, &(16 << 20))?;
        ear.set_read_timeout(Some(SILENCE))?;
        let stop: Arc<AtomicBool> = Arc::default();
        let stopped = stop.clone();
        let sender = thread::spawn(move || {
            let mut number = 0u64;
            while number < MIN || !stopped.load(Ordering::SeqCst) {
                mouth.send(&number.to_be_bytes())?;
                number += 1;
                thread::sleep(PACE);
            }
            Ok(number)
        });
        // It ends when nothing came for long after the last one was sent; each number is counted once.
        let stopped = stop.clone();
        let receiver = thread::spawn(move || {
            let (mut buffer, mut seen) = ([0; 8], BTreeSet::new());
            loop {
                let was_stopped = stopped.load(Ordering::SeqCst);
                match ear.recv(&mut buffer) {
                    Ok(_) => seen.insert(u64::from_be_bytes(buffer)),
                    Err(_) if was_stopped => return seen.len() as u64,
                    Err(_) => continue,
                };
            }
        });
        Ok(Self { stop, sender, receiver })
    }

    /// Ends them; how many were sent, and how many arrived.
    pub fn stop(self) -> Result<(u64, u64)> {
        self.stop.store(true, Ordering::SeqCst);
        let panicked = |_| anyhow::anyhow!("a thread panicked");
        let sent = self.sender.join().map_err(panicked)??;
        Ok((sent, self.receiver.join().map_err(panicked)?))
    }

    /// Ends them; an error, unless all arrived.
    pub fn all_arrived(self) -> Result<()> {
        let (sent, received) = self.stop()?;
        say(format!("{received} of {sent} datagrams"));
        ensure!(received == sent, "{} of {sent} datagrams were lost", sent - received);
        Ok(())
    }
}
