//! Quarantines domains whose records crash the daemon.
//!
//! A marker file names the domains that are being processed, so one found at startup lists the suspects for the end of
//! the last run. Suspects are then processed one at a time, so that the next crash blames only one of them.
//! After two consecutive crashes (panics or process deaths) a domain is quarantined: it is not
//! processed, and its forwarding state stays as it was. If its records change, it gets another attempt after a backoff
//! that starts at 40 s and doubles with each crash, up to an hour.
//!
//! | file in the data directory | content |
//! |---|---|
//! | `handling.json` | the marker: one line for each domain |
//! | `quarantine.json` | the crash history: [`ledger`] |
//!
//! Neither file is fsynced: they must survive a crash of the process, not of the machine.

mod ledger;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use membership::record::Digest;
use overlay::name::DomainName;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Notify;

pub(crate) use self::ledger::Entry;
use self::ledger::{FORMAT, Ledger};
use crate::locks::lock;
use crate::wallclock;

const MARKER: &str = "handling.json";
const LEDGER: &str = "quarantine.json";
/// Larger files are ignored.
const FILE_MAX: u64 = 4 * 1024 * 1024;

/// The error for an attempt to process a quarantined domain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it is in quarantine: handling it ended in a crash {crashes} times ({why}); `fabricctl quarantine list`")]
pub(crate) struct QuarantinedError {
    crashes: u32,
    why: String,
}

/// The message of a caught panic.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("handling it panicked: {0}")]
pub(crate) struct Panicked(pub(crate) String);

/// A node's crash marker and crash history. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct Quarantine(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    directory: PathBuf,
    /// The marker file. `None` if it could not be opened, in which case process deaths go undetected.
    marker: Option<File>,
    /// The lines of the marker.
    active: Mutex<BTreeMap<DomainName, String>>,
    suspect: tokio::sync::Mutex<()>,
    ledger: Mutex<Ledger>,
    released: Mutex<Vec<DomainName>>,
    changed: Notify,
}

/// A line of the marker file.
#[derive(Debug, Serialize, Deserialize)]
struct Marker {
    domain: DomainName,
    root: String,
}

impl Quarantine {
    /// Loads the files that the last run left in the data directory. Unreadable files are logged and ignored, since the
    /// node can forward without them.
    pub(crate) fn open(directory: &Path) -> Self {
        let mut ledger: Ledger = read(&directory.join(LEDGER)).pop().unwrap_or_default();
        if ledger.format != FORMAT {
            ledger = Ledger::default();
        }
        let path = directory.join(MARKER);
        let found: Vec<Marker> = read(&path);
        let opened = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(0o600)
            .open(&path);
        let handling = opened.inspect_err(|error| log_write_error(&path, error)).ok();
        let quarantine = Self(Arc::new(Shared {
            directory: directory.to_owned(),
            marker: handling,
            active: Mutex::default(),
            suspect: Default::default(),
            ledger: Mutex::new(ledger),
            released: Mutex::default(),
            changed: Notify::new(),
        }));
        for Marker { domain, root } in found {
            tracing::warn!(%domain, "the last run ended while it handled this domain");
            let why = "the daemon ended while it handled the domain".to_owned();
            quarantine.0.record_crash(&domain, root, why);
        }
        quarantine
    }

    /// If the domain has crashed, waits until no other such domain is being processed.
    pub(crate) async fn isolate_suspect(&self, domain: &DomainName) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.0.ledger().entries.get(domain)?;
        Some(self.0.suspect.lock().await)
    }

    /// Writes the marker before a domain is processed. Fails if the domain is quarantined.
    pub(crate) fn begin(&self, domain: &DomainName, root: Digest) -> Result<Attempt, QuarantinedError> {
        let root = root.to_string();
        if let Some(entry) = self.0.ledger().blocking_entry(domain, &root, wallclock::since_epoch()) {
            return Err(QuarantinedError {
                crashes: entry.crashes,
                why: entry.why.clone(),
            });
        }
        let attempt = Attempt {
            shared: self.0.clone(),
            domain: domain.clone(),
            root,
            is_open: true,
        };
        self.0.mark(domain, Some(&attempt.root));
        Ok(attempt)
    }

    /// The quarantined domains.
    pub(crate) fn list(&self) -> Vec<(DomainName, Entry)> {
        let ledger = self.0.ledger();
        let held = ledger.entries.iter().filter(|(_, entry)| entry.is_quarantined());
        held.map(|(domain, entry)| (domain.clone(), entry.clone())).collect()
    }

    /// Clears a domain's crash history so that it is processed again. Returns whether it was quarantined.
    pub(crate) fn release(&self, domain: &DomainName) -> bool {
        let was_held = {
            let mut ledger = self.0.ledger();
            let was_held = ledger.entries.get(domain).is_some_and(Entry::is_quarantined);
            ledger.entries.remove(domain);
            self.0.save_ledger(&ledger);
            was_held
        };
        if was_held {
            lock(&self.0.released).push(domain.clone());
            self.0.changed.notify_one();
        }
        was_held
    }

    /// Waits until domains are released, and returns them. Cancel-safe.
    pub(crate) async fn released(&self) -> Vec<DomainName> {
        loop {
            let released = std::mem::take(&mut *lock(&self.0.released));
            if !released.is_empty() {
                return released;
            }
            self.0.changed.notified().await;
        }
    }
}

/// A guard that is held while a domain is processed. Dropping it during a panic counts as a crash; dropping it because
/// the task was cancelled does not.
#[derive(Debug)]
pub(crate) struct Attempt {
    shared: Arc<Shared>,
    domain: DomainName,
    root: String,
    is_open: bool,
}

impl Attempt {
    /// Runs a pure computation, and catches and records a panic. After a panic, the caller must discard any state that
    /// `work` modified.
    pub(crate) fn catch_panic<T>(&mut self, work: impl FnOnce() -> T) -> Result<T, Panicked> {
        catch_unwind(AssertUnwindSafe(work)).map_err(|payload| {
            let why = panic_message(payload.as_ref());
            let end = Panicked(why);
            self.shared
                .record_crash(&self.domain, self.root.clone(), end.to_string());
            self.close();
            end
        })
    }

    /// Ends an attempt that did not crash. Success also clears the domain's crash history.
    pub(crate) fn finish(mut self, is_done: bool) {
        if self.is_open && is_done {
            let mut ledger = self.shared.ledger();
            if ledger.entries.remove(&self.domain).is_some() {
                self.shared.save_ledger(&ledger);
            }
        }
        self.close();
    }

    fn close(&mut self) {
        if std::mem::take(&mut self.is_open) {
            self.shared.mark(&self.domain, None);
        }
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if self.is_open && std::thread::panicking() {
            let why = "handling it panicked, see the log".to_owned();
            self.shared.record_crash(&self.domain, self.root.clone(), why);
        }
        self.close();
    }
}

impl Shared {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        lock(&self.ledger)
    }

    fn record_crash(&self, domain: &DomainName, root: String, why: String) {
        let mut ledger = self.ledger();
        ledger.record_crash(domain, root, why, wallclock::since_epoch());
        self.save_ledger(&ledger);
        if let Some(entry) = ledger.entries.get(domain).filter(|entry| entry.is_quarantined()) {
            tracing::error!(%domain, crashes = entry.crashes, why = entry.why, "in quarantine: processing resumes some time after the domain changes, or when it is released");
        }
    }

    /// Adds a domain to the marker, or without `root` removes it. One write covers all of the old content, so that a
    /// dying process cannot leave a mixture.
    fn mark(&self, domain: &DomainName, root: Option<&str>) {
        let Some(file) = &self.marker else { return };
        let mut active = lock(&self.active);
        let width = active.values().map(String::len).sum();
        match root {
            Some(root) => active.insert(domain.clone(), format!("{}\n", json!({"domain": domain, "root": root}))),
            None => active.remove(domain),
        };
        let lines = String::from_iter(active.values().map(String::as_str));
        if let Err(error) = file.write_all_at(format!("{lines:width$}").as_bytes(), 0) {
            log_write_error(&self.directory.join(MARKER), &error);
        }
    }

    /// Atomically replaces the ledger on disk.
    fn save_ledger(&self, ledger: &Ledger) {
        let (path, draft) = (self.directory.join(LEDGER), self.directory.join("quarantine.json.new"));
        let written = serde_json::to_vec_pretty(ledger).map_err(io::Error::other);
        let written = written.and_then(|bytes| {
            let mut file = OpenOptions::new()
                .create(true)
                .truncate(true)
                .write(true)
                .mode(0o600)
                .open(&draft)?;
            file.write_all(&bytes)?;
            std::fs::rename(&draft, &path)
        });
        if let Err(error) = written {
            log_write_error(&path, &error);
        }
    }
}

/// Deletes the quarantine files of a node that has left its cluster.
pub(crate) fn remove_files(directory: &Path) -> io::Result<()> {
    for name in [MARKER, LEDGER, "quarantine.json.new"] {
        match std::fs::remove_file(directory.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Parses a file of JSON values. It has none if it is missing, too large or malformed.
fn read<T: serde::de::DeserializeOwned>(path: &Path) -> Vec<T> {
    let is_fit = std::fs::metadata(path).is_ok_and(|file| file.len() <= FILE_MAX);
    let bytes = is_fit
        .then(|| std::fs::read(path))
        .and_then(Result::ok)
        .unwrap_or_default();
    let values = Result::from_iter(serde_json::Deserializer::from_slice(&bytes).into_iter());
    values
        .inspect_err(|error| tracing::warn!(path = %path.display(), %error, "ignoring this file"))
        .unwrap_or_default()
}

/// Fuzz target: parses arbitrary bytes as a marker and as a ledger, and queries the ledger.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_files(bytes: &[u8]) {
    let _handling = serde_json::from_slice::<Marker>(bytes);
    let Ok(ledger) = serde_json::from_slice::<Ledger>(bytes) else {
        return;
    };
    for (domain, entry) in &ledger.entries {
        let _held = ledger.blocking_entry(domain, &entry.root, wallclock::since_epoch());
        let _other = ledger.blocking_entry(domain, "", wallclock::since_epoch());
    }
    let again = serde_json::to_vec(&ledger).unwrap_or_default();
    assert_eq!(serde_json::from_slice(&again).ok(), Some(ledger));
}

/// Fuzz seeds: a ledger and a marker.
#[cfg(test)]
pub(crate) fn fuzz_seeds() -> Vec<Vec<u8>> {
    let domain: DomainName = "red".parse().expect("a valid name");
    let mut ledger = Ledger::default();
    let at = std::time::Duration::from_millis(1_000);
    ledger.record_crash(&domain, "ab12".to_owned(), "it panicked".to_owned(), at);
    let handling = Marker {
        domain,
        root: "ab12".to_owned(),
    };
    vec![
        serde_json::to_vec(&ledger).expect("serializable"),
        serde_json::to_vec(&handling).expect("serializable"),
    ]
}

fn log_write_error(path: &Path, error: &io::Error) {
    tracing::warn!(path = %path.display(), %error, "cannot record crashes");
}

/// Extracts the message from a panic payload.
fn panic_message(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no message".to_owned())
}
