//! Detects and repairs maps that another process modified.
//!
//! If the domains' tables differ, they are read back, the flow cache is invalidated, and every domain is applied again.
//! Other maps are rewritten immediately, except for a function whose program the kernel has freed. Maps that the eBPF
//! programs write are not checked.

use std::thread::{self, JoinHandle};

use tracing::{info, warn};

use super::datapath::Datapath;
use crate::bpf::load;
use crate::diff::diff;
use crate::diff::installed::Installed;
use crate::error::Error;
use crate::table::registry::Tables;

/// Number of periodic checks between two verifications of all tables.
const VERIFY_TICKS: u32 = 60;

#[derive(Debug, Default)]
pub(crate) struct DriftCheck {
    /// The periodic checks since the last verification.
    pub(super) ticks: u32,
    /// The maps were read back, and may have entries that nothing refers to.
    may_have_orphans: bool,
    reading: Option<JoinHandle<Result<Tables, Error>>>,
}

impl Datapath {
    /// Returns the names of the maps whose content differs from what was written. If domain tables are among them,
    /// [`Self::changed`] resolves and the caller repairs them by applying every domain. Other maps are repaired here.
    pub fn verify(&mut self) -> Result<Vec<&'static str>, Error> {
        if self.state.needs_read_back {
            return Ok(Vec::new());
        }
        self.repair(self.state.maps.read()?.differing(self.state.installed.tables()))
    }

    /// Checks the other maps. `found` has the domain tables that differ.
    fn repair(&mut self, mut found: Vec<&'static str>) -> Result<Vec<&'static str>, Error> {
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

    /// If the installed state is unknown, reads it back from the maps and invalidates the flow cache. Every domain then
    /// needs a full update.
    pub(crate) fn recover(&mut self) -> Result<(), Error> {
        self.state.needs_read_back |= self.reservations.remove_ended();
        if self.state.needs_read_back {
            info!("reading back what is installed");
            self.state.installed = Installed::new(self.state.maps.read()?);
            self.state.maps.bump_all()?;
            self.edges.protected = None;
            self.local_stations.clear();
            self.reservations.mark_read_back();
            self.find_functions()?;
            self.state.needs_read_back = false;
            self.refresh.verify.may_have_orphans = true;
        }
        Ok(())
    }

    /// Removes what failed or cancelled updates have written in vain. That of running updates looks the same.
    pub(super) fn remove_abandoned(&mut self) -> Result<(), Error> {
        if !self.reservations.is_empty() {
            return Ok(());
        }
        if self.refresh.verify.may_have_orphans {
            self.remove_orphans()?;
        }
        self.state.maps.remove_staged_pools(&self.state.installed)
    }

    /// Returns the number of operations.
    pub(super) fn remove_orphans(&mut self) -> Result<usize, Error> {
        let removals = diff(&self.state.installed.tables().orphans(), &Tables::default());
        self.state.apply(&removals)?;
        // Removing routes can orphan their next hops.
        self.refresh.verify.may_have_orphans = !removals.is_empty();
        Ok(removals.len())
    }

    /// Called on every periodic check. The tables are read on another thread, and again here only if they seem to differ.
    pub(crate) fn verify_if_due(&mut self) {
        let check = &mut self.refresh.verify;
        check.ticks = (check.ticks + 1) % VERIFY_TICKS;
        if check.ticks == 0 && check.reading.is_none() {
            let maps = self.state.maps.handles.clone();
            self.state.installed.journal = Some(Vec::new());
            check.reading = thread::Builder::new().spawn(move || maps.read()).ok();
            // Some changes of an interface that is down have no notification.
            self.refresh.links_are_stale = true;
        }
        let Some(reading) = check.reading.take_if(|reading| reading.is_finished()) else {
            return;
        };
        let mut tables = reading.join().ok().and_then(Result::ok).unwrap_or_default();
        for operation in self.state.installed.journal.take().into_iter().flatten() {
            tables.update(operation);
        }
        let is_intact = tables == *self.state.installed.tables();
        match if is_intact {
            self.repair(Vec::new())
        } else {
            self.verify()
        } {
            Ok(differing) if differing.is_empty() => {}
            Ok(differing) => warn!(tables = ?differing, "eBPF maps were modified externally: repairing them"),
            Err(error) => warn!(error = error.with_causes(), "cannot read the tables back"),
        }
    }
}
