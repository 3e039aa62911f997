//! Counts each domain's crashes and decides whether it is quarantined. Does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay::name::DomainName;
use serde::{Deserialize, Serialize};

/// Version of the file format.
pub(super) const FORMAT: u32 = 2;
/// The number of crashes that quarantines a domain. A single one may be a coincidence.
const CRASHES_MAX: u32 = 2;
/// Base of the backoff before changed records are tried. It doubles with every crash.
const BACKOFF_BASE: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(60 * 60);
/// Length limit of the stored crash reason, in characters.
const REASON_LEN_MAX: usize = 300;

/// A domain's crashes since it was last applied successfully.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// Digest of the domain's records at the last crash, in hexadecimal.
    pub(crate) root: String,
    /// The number of panics and process deaths (kill, out of memory, stack overflow, power loss) while processing it.
    pub(crate) crashes: u32,
    /// The reason for the last crash.
    pub(crate) why: String,
    /// The time of the last crash, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
}

impl Entry {
    /// Whether the domain is quarantined.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.crashes >= CRASHES_MAX
    }

    /// Whether the backoff after the last crash is still running. A large backward clock step ends it.
    fn is_in_backoff(&self, now: Duration) -> bool {
        let doubled = 1_u32.checked_shl(self.crashes).unwrap_or(u32::MAX);
        let hold = BACKOFF_BASE.saturating_mul(doubled).min(BACKOFF_MAX);
        now.abs_diff(Duration::from_millis(self.at_ms)) < hold
    }
}

/// The domains that have crashed and have not been applied successfully since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    pub(super) format: u32,
    pub(super) entries: BTreeMap<DomainName, Entry>,
}

impl Default for Ledger {
    fn default() -> Self {
        Self {
            format: FORMAT,
            entries: BTreeMap::new(),
        }
    }
}

impl Ledger {
    /// Returns the entry if the domain must not be processed. Changed records get one attempt, as they may fix the
    /// crash, but only after the backoff: most changes fix nothing, and each attempt may kill the process.
    pub(super) fn blocking_entry(&self, domain: &DomainName, root: &str, now: Duration) -> Option<&Entry> {
        let entry = self.entries.get(domain)?;
        (entry.is_quarantined() && (entry.root == root || entry.is_in_backoff(now))).then_some(entry)
    }

    /// Records a crash while processing the records with digest `root`.
    pub(super) fn record_crash(&mut self, domain: &DomainName, root: String, why: String, now: Duration) {
        let entry = self.entries.entry(domain.clone()).or_insert_with(|| Entry {
            root: String::new(),
            crashes: 0,
            why: String::new(),
            at_ms: 0,
        });
        entry.crashes = entry.crashes.saturating_add(1);
        entry.root = root;
        entry.why = why.chars().filter(|c| !c.is_control()).take(REASON_LEN_MAX).collect();
        entry.at_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    }
}
