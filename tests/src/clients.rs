//! API clients that write continuously through random hosts, each to its own object, and record which writes were
//! acknowledged. A failed write may or may not have taken effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::api;
pub use crate::compat::clients::*;
use crate::deadline::eventually;
use crate::lab::Lab;
use crate::rng::Rng;

/// The request timeout. It must exceed any pause of a daemon: a resumed daemon would execute an abandoned request after
/// the client's later ones.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between a client's writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// Running clients. They stop on drop.
#[derive(Debug)]
pub struct Clients {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    threads: Vec<JoinHandle<WriteRecord>>,
}

/// One client's record. Each write carries the next sequence number.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteRecord {
    /// The name of the client's Domain object, whose description holds the sequence number.
    pub domain: String,
    /// The last number that was acknowledged.
    pub acknowledged: u64,
    /// The number of acknowledged writes.
    pub count: u64,
    /// The last number that was sent.
    pub sent: u64,
}

impl Clients {
    /// Starts clients that write through random hosts of a lab. `name` prefixes their objects, to keep steps apart.
    pub fn start(lab: &Lab, name: &str, clients: u64) -> Result<Self> {
        let sockets: Vec<PathBuf> = lab
            .hosts
            .iter()
            .map(|host| lab.host_folder(host).join("api.sock"))
            .collect();
        ensure!(!sockets.is_empty(), "no hosts");
        let (stop, count): (Arc<AtomicBool>, Arc<AtomicU64>) = Default::default();
        let threads = (1..=clients).map(|number| {
            let (stop, count) = (stop.clone(), count.clone());
            let (sockets, domain) = (sockets.clone(), format!("{name}-{number}"));
            thread::spawn(move || write_loop(&sockets, domain, number, &stop, &count))
        });
        Ok(Self {
            threads: threads.collect(),
            count,
            stop,
        })
    }

    /// Waits for this many more acknowledged writes.
    pub fn wait(&self, writes: u64) -> Result<()> {
        let goal = self.count.load(Ordering::SeqCst) + writes;
        eventually("clients write", || {
            let count = self.count.load(Ordering::SeqCst);
            ensure!(count >= goal, "{count} of {goal} writes were acknowledged");
            Ok(())
        })
    }

    /// Stops the clients and returns their records.
    pub fn stop(mut self) -> Result<Vec<WriteRecord>> {
        self.stop.store(true, Ordering::SeqCst);
        let threads = std::mem::take(&mut self.threads);
        let written = threads.into_iter().map(JoinHandle::join);
        written
            .map(|written| written.map_err(|_| anyhow::anyhow!("a client panicked")))
            .collect()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

fn write_loop(sockets: &[PathBuf], domain: String, seed: u64, stop: &AtomicBool, count: &AtomicU64) -> WriteRecord {
    let mut rng = Rng::new(seed);
    let mut written = WriteRecord {
        domain,
        ..WriteRecord::default()
    };
    while !stop.load(Ordering::SeqCst) {
        written.sent += 1;
        if apply(&rng.pick(sockets), &written.domain, written.sent).is_ok() {
            written.acknowledged = written.sent;
            written.count += 1;
            count.fetch_add(1, Ordering::SeqCst);
        }
        thread::sleep(WRITE_INTERVAL);
    }
    written
}

fn apply(socket: &Path, domain: &str, number: u64) -> Result<()> {
    let manifest = format!("{{kind: Domain, name: {domain}, spec: {{description: \"{number}\"}}}}");
    api::apply(socket, &manifest, TIMEOUT)
}

/// Waits for convergence, then checks that every host has each client's last acknowledged write or a later one.
pub fn check(lab: &Lab, written: &[WriteRecord]) -> Result<()> {
    let hosts: Vec<&str> = lab.hosts.iter().map(String::as_str).collect();
    lab.converged(&hosts)?;
    for host in hosts {
        eventually(format!("{host} has the acknowledged writes"), || {
            let domains = lab.json(host, &["get", "domains"])?;
            let domains = domains.as_array().context("no list of domains")?;
            for client in written.iter().filter(|client| client.acknowledged > 0) {
                let found = domains.iter().find(|domain| domain["name"] == *client.domain);
                let shown = found.and_then(|domain| domain["spec"]["description"].as_str()?.parse::<u64>().ok());
                let range = client.acknowledged..=client.sent;
                ensure!(
                    shown.is_some_and(|shown| range.contains(&shown)),
                    "{client:?}: {host} shows {shown:?}"
                );
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// The total number of acknowledged writes.
#[must_use]
pub fn acknowledged(written: &[WriteRecord]) -> u64 {
    written.iter().map(|client| client.count).sum()
}
