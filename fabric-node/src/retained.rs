//! Remembers the addresses and ports of deleted endpoints, so that a rollback can bring them back.
//!
//! `init --restore` also passes a backup's addresses to the daemon through this file.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use membership::hlc::Stamp;
use membership::id::Label;
use membership::record::Body;
use overlay::fact::Binding;
use serde::{Deserialize, Serialize};

use crate::blocking::blocking;
use crate::locks::lock;
use crate::private_file;

const FILE: &str = "retained.json";
/// The oldest deletions beyond this number are forgotten.
const DELETIONS_MAX: usize = 10_000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Retained {
    folder: PathBuf,
    state: Arc<Mutex<State>>,
    saving: Arc<Mutex<()>>,
}

#[derive(Debug, Default)]
struct State {
    domains: BTreeMap<Label, BTreeMap<Label, Entry>>,
    is_dirty: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// When this host noticed the deletion. `None` for an entry from a backup.
    pub(crate) deleted: Option<Stamp>,

    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) port: Option<Port>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Port {
    pub(crate) binding: Binding,
    pub(crate) attached: Stamp,
    /// A container's Endpoint, which has no history.
    pub(crate) hosted: Option<Body>,
    identity: Option<String>,
}

impl Retained {
    /// An unreadable file counts as empty.
    pub(crate) fn open(folder: &Path) -> Self {
        let text = std::fs::read(folder.join(FILE)).unwrap_or_default();
        let state = State {
            domains: serde_json::from_slice(&text).unwrap_or_default(),
            is_dirty: false,
        };
        Self {
            folder: folder.to_owned(),
            state: Arc::new(state.into()),
            saving: Arc::default(),
        }
    }

    pub(crate) fn remove_file(folder: &Path) -> io::Result<()> {
        private_file::remove(folder, FILE)
    }

    pub(crate) fn update(&self, domain: &Label, name: Label, change: impl FnOnce(&mut Entry)) {
        let mut state = lock(&self.state);
        change(
            state
                .domains
                .entry(domain.clone())
                .or_default()
                .entry(name)
                .or_default(),
        );
        state.is_dirty = true;
    }

    pub(crate) fn forget(&self, domain: &Label, name: &Label) {
        let state = &mut *lock(&self.state);
        state.is_dirty |= state
            .domains
            .get_mut(domain)
            .and_then(|entries| entries.remove(name))
            .is_some();
    }

    /// For an endpoint that was attached again, so that a later rollback does not undo its next detach.
    pub(crate) fn forget_port(&self, domain: &Label, name: &Label) {
        let state = &mut *lock(&self.state);
        state.is_dirty |= state
            .domains
            .get_mut(domain)
            .and_then(|entries| entries.get_mut(name)?.port.take())
            .is_some();
    }

    pub(crate) fn addresses(&self, domain: &Label, name: &Label) -> Vec<IpAddr> {
        let state = lock(&self.state);
        let entry = state.domains.get(domain).and_then(|entries| entries.get(name));
        entry.map(|entry| entry.addresses.clone()).unwrap_or_default()
    }

    pub(crate) fn matching(&self, domain: &Label, is_wanted: impl Fn(&Entry) -> bool) -> Vec<(Label, Entry)> {
        let entries = lock(&self.state).domains.get(domain).cloned();
        entries
            .into_iter()
            .flatten()
            .filter(|(_, entry)| is_wanted(entry))
            .collect()
    }

    /// Writes the file if anything has changed.
    pub(crate) fn save(&self) -> io::Result<()> {
        let _saving = lock(&self.saving);
        let mut state = lock(&self.state);
        if !std::mem::take(&mut state.is_dirty) {
            return Ok(());
        }
        let entries = state.domains.values().flat_map(BTreeMap::values);
        let mut times = Vec::from_iter(entries.filter_map(|entry| entry.deleted));
        times.sort_unstable();
        let oldest = times.iter().nth_back(DELETIONS_MAX - 1).copied();
        state.domains.retain(|_, entries| {
            entries.retain(|_, entry| entry.deleted.is_none() || entry.deleted >= oldest);
            !entries.is_empty()
        });
        let text = serde_json::to_vec(&state.domains)?;
        drop(state);
        private_file::write(&self.folder, FILE, &text).inspect_err(|_| lock(&self.state).is_dirty = true)
    }

    /// A failure must not keep an endpoint from being deleted.
    pub(crate) fn save_or_warn(&self) {
        if let Err(error) = blocking(|| self.save()) {
            tracing::warn!(%error, "cannot record the deleted endpoints for a rollback");
        }
    }
}

impl Port {
    pub(crate) fn new(binding: Binding, attached: Stamp, hosted: Option<Body>) -> Self {
        Self {
            identity: identity(&binding),
            attached,
            binding,
            hosted,
        }
    }

    /// Whether the interface or namespace is still the same. Hypervisors give a tap's name to the next guest.
    pub(crate) fn exists(&self) -> bool {
        self.identity.is_some() && self.identity == identity(&self.binding)
    }
}

fn identity(binding: &Binding) -> Option<String> {
    let number = match binding {
        Binding::Interface { name } => nix::net::if_::if_nametoindex(name.as_str()).ok()?.to_string(),
        Binding::Namespace { path, .. } => {
            // The kernel reuses inode numbers at once. Times under /proc are not stable, but those paths have a process ID.
            let created = if path.starts_with("/proc") {
                0
            } else {
                path.symlink_metadata().ok()?.ctime_nsec()
            };
            format!("{}/{created}", path.metadata().ok()?.ino())
        }
        Binding::Host => return Some(String::new()),
        Binding::Subport { .. } => return None,
    };
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!("{}/{number}", boot.trim()))
}
