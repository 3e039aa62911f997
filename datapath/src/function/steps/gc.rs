//! Reads the maps of chains back, and garbage-collects unused entries.

use std::collections::BTreeSet;

use datapath_common::step::LEG_LIST_SHIFT;

use super::Steps;
use super::slots::Slots;
use crate::bpf::maps::Maps;
use crate::bpf::maps::state::MapState;
use crate::error::Error;
use crate::sys::map_handle::Cursor;

/// Each GC round scans `BATCH` entries of flow state. `PAUSE_ROUNDS` rounds are skipped between two full scans.
const BATCH: usize = 4096;
const PAUSE_ROUNDS: u32 = 30;

impl Steps {
    /// Reserves the slots that are in use. Their steps keep running until their domain is applied and loads its own.
    pub(super) fn read_back(&mut self, maps: &Maps) -> Result<(), Error> {
        self.domains.clear();
        self.bindings = maps.step_bindings.read()?;
        let bound = self.bound_lists();
        self.lists = Slots::new(
            maps.step_lists
                .read_all()?
                .into_iter()
                .filter(|(index, _)| bound.contains(index)),
        );
        let programs = maps
            .step_programs
            .read_all()?
            .into_iter()
            .map(|(slot, id)| (slot, Some(id)));
        self.slots = Slots::new(self.listed_slots().map(|slot| (slot, None)).chain(programs));
        Ok(())
    }

    /// Whether another process has changed a binding, list or program. All domains must then be applied again.
    pub(crate) fn drifted(&mut self, maps: &Maps) -> Result<bool, Error> {
        let intact = maps.step_bindings.read()? == self.bindings
            && self
                .lists
                .iter()
                .all(|(index, list)| maps.step_lists.get(&index).is_ok_and(|it| it == Some(*list)))
            && self
                .slots
                .iter()
                .all(|(slot, id)| maps.step_programs.get(&slot).is_ok_and(|it| it == *id));
        if !intact {
            self.read_back(maps)?;
        }
        Ok(!intact)
    }

    /// Garbage-collects unused bindings, lists, programs and flow state. Call it once per second. The `reserved`
    /// endpoints keep their bindings, because their ports are about to be written.
    pub(crate) fn collect(&mut self, state: &MapState, reserved: impl Iterator<Item = u32>) -> Result<(), Error> {
        let (maps, ports) = (&state.maps, state.installed.tables().ports.values());
        let endpoints: BTreeSet<u32> = ports.map(|port| port.endpoint).chain(reserved).collect();
        let gone: Vec<u32> = self
            .bindings
            .keys()
            .copied()
            .filter(|it| !endpoints.contains(it))
            .collect();
        maps.step_bindings.remove(&gone).map_err(|stopped| stopped.error)?;
        self.bindings.retain(|endpoint, _| endpoints.contains(endpoint));
        self.lists.collect(&self.bound_lists());
        let wanted = self
            .domains
            .values()
            .flat_map(|it| it.chains.values())
            .flatten()
            .map(|it| it.slot);
        let used = wanted.chain(self.listed_slots()).collect();
        maps.step_programs
            .remove(&self.slots.collect(&used))
            .map_err(|stopped| stopped.error)?;
        self.expire_flows(maps)
    }

    /// Removes the state of connections that have timed out. The datapath handles those that close.
    fn expire_flows(&mut self, maps: &Maps) -> Result<(), Error> {
        if self.gc_pause > 0 {
            self.gc_pause -= 1;
            return Ok(());
        }
        for (key, flow) in maps.step_flows.read_next(&mut self.cursor, BATCH)? {
            if maps.connections.get(&flow.connection)?.is_none() {
                maps.step_flows.remove(&[key]).map_err(|stopped| stopped.error)?;
            }
        }
        if self.cursor.is_done() {
            (self.cursor, self.gc_pause) = (Cursor::default(), PAUSE_ROUNDS);
        }
        Ok(())
    }

    fn bound_lists(&self) -> BTreeSet<u32> {
        self.bindings
            .values()
            .flatten()
            .map(|leg| leg >> LEG_LIST_SHIFT)
            .collect()
    }

    fn listed_slots(&self) -> impl Iterator<Item = u32> {
        self.lists.iter().flat_map(|(_, list)| *list)
    }
}
