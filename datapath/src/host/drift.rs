//! Detects and repairs maps that another process modified.
//!
//! Where tables of domains differ they are read back, all decisions that were made from them end, and every domain is
//! applied again; all else is written again at once, but for a function whose program is gone. What programs write
//! themselves is theirs.

use tracing::warn;

use super::datapath::Datapath;
use crate::bpf::load;
use crate::error::Error;

/// Between two looks at all tables, in looks at what else runs.
const EVERY: u32 = 60;

/// When to look next.
#[derive(Debug, Default)]
pub(crate) struct Verify {
    pub(super) looks: u32,
}

impl Datapath {
    /// Names of the maps in which something else was than was written; none is as it should be. Where tables of domains are
    /// among them, `changed` resolves, and applying every domain mends them; the others are mended.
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

    /// One of many looks; every so often it costs a reading of all tables.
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
