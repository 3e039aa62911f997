//! Detects and repairs maps that another process modified.
//!
//! If the domains' tables differ, they are read back, the flow cache is invalidated, and every domain is applied again.
//! Other maps are rewritten immediately, except for a function whose program the kernel has freed. Maps that the eBPF
//! programs write are not checked.

use tracing::warn;

use super::datapath::Datapath;
use crate::bpf::load;
use crate::error::Error;

/// Number of periodic checks between two verifications of all tables.
const VERIFY_TICKS: u32 = 60;

/// Counts the periodic checks since the last verification.
#[derive(Debug, Default)]
pub(crate) struct DriftCheck {
    pub(super) ticks: u32,
}

impl Datapath {
    /// Returns the names of the maps whose content differs from what was written. If domain tables are among them,
    /// [`Self::changed`] resolves and the caller repairs them by applying every domain. Other maps are repaired here.
    pub fn verify(&mut self) -> Result<Vec<&'static str>, Error> {
        if self.state.needs_read_back {
            return Ok(Vec::new());
        }
        let mut found = self.state.maps.read()?.differing(self.state.installed.tables());
        found.extend(self.steps.drifted(&self.state.maps)?.then_some("STEP_BINDINGS"));
        if !found.is_empty() {
            self.state.needs_read_back = true;
            self.refresh.changed = true;
        }
        found.extend(self.state.maps.repair(&self.state.ids)?);
        if load::repair(&self.stubs.ebpf, &self.stubs.pins, !self.upgrade.is_pending())? {
            found.push("PROGRAMS");
        }
        found.extend(self.functions.repair(&self.state)?);
        Ok(found)
    }

    /// Called on every periodic check. Verifies only once in `VERIFY_TICKS` calls, because that reads all tables.
    pub(crate) fn verify_if_due(&mut self) {
        self.refresh.verify.ticks += 1;
        if self.refresh.verify.ticks < VERIFY_TICKS {
            return;
        }
        self.refresh.verify.ticks = 0;
        match self.verify() {
            Ok(differing) if differing.is_empty() => {}
            Ok(differing) => warn!(tables = ?differing, "eBPF maps were modified externally: repairing them"),
            Err(error) => warn!(error = error.with_causes(), "cannot read the tables back"),
        }
    }
}
