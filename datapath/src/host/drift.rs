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
const EVERY: u32 = 60;

/// Counts the periodic checks since the last verification.
#[derive(Debug, Default)]
pub(crate) struct Verify {
    pub(super) looks: u32,
}

impl Datapath {
    /// Returns the names of the maps whose content differs from what was written. If domain tables are among them,
    /// [`Self::changed`] resolves and the caller repairs them by applying every domain. Other maps are repaired here.
    pub fn verify(&mut self) -> Result<Vec<&'static str>, Error> {
        if self.state.unknown {
            return Ok(Vec::new());
        }
        let mut found = self.state.maps.read()?.differing(self.state.installed.tables());
        found.extend(self.steps.drifted(&self.state.maps)?.then_some("STEP_BINDINGS"));
        if !found.is_empty() {
            self.state.unknown = true;
            self.refresh.changed = true;
        }
        found.extend(self.state.maps.mend(&self.state.numbers)?);
        if load::mend(&self.stubs.ebpf, &self.stubs.pins, !self.succession.is_pending())? {
            found.push("PROGRAMS");
        }
        found.extend(self.functions.mend_functions(&self.state)?);
        Ok(found)
    }

    /// Called on every periodic check. Verifies only once in `EVERY` calls, because that reads all tables.
    pub(crate) fn verify_sometimes(&mut self) {
        self.refresh.verify.looks += 1;
        if self.refresh.verify.looks < EVERY {
            return;
        }
        self.refresh.verify.looks = 0;
        match self.verify() {
            Ok(differing) if differing.is_empty() => {}
            Ok(differing) => warn!(tables = ?differing, "eBPF maps were modified externally: repairing them"),
            Err(error) => warn!(error = error.words(), "cannot read the tables back"),
        }
    }
}
