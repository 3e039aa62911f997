//! Records the expected content of the function slots, to detect and repair changes by other processes.

use std::collections::BTreeMap;

use datapath_common::Function;
use tracing::warn;

use super::{Functions, verifier};
use crate::bpf::maps::Maps;
use crate::bpf::maps::state::MapState;
use crate::error::Error;

/// The metadata and the program ID of each slot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SlotContents {
    functions: BTreeMap<u32, Function>,
    programs: BTreeMap<u32, u32>,
}

impl SlotContents {
    /// Reads the functions, and the programs of their slots and of `slots`. Listing a program array would take two system
    /// calls for each of its 16,384 slots.
    fn read(maps: &Maps, slots: impl Iterator<Item = u32>) -> Result<Self, Error> {
        let mut functions = maps.functions.read()?;
        // The programs increment this counter, so ignore it.
        functions.values_mut().for_each(|function| function.failures = 0);
        let mut programs = BTreeMap::new();
        for slot in slots.chain(functions.keys().copied()) {
            programs.extend(maps.chain.get(&slot)?.map(|id| (slot, id)));
        }
        Ok(Self { functions, programs })
    }
}

impl Functions {
    /// Records the current content of the slots as the expected one.
    pub(crate) fn record_slots(&mut self, state: &MapState) -> Result<(), Error> {
        self.expected = SlotContents::read(&state.maps, std::iter::empty())?;
        Ok(())
    }

    /// Repairs slots that another process modified, and returns the names of the affected maps. A program that the
    /// kernel has freed cannot be restored: its slot counts as failed until the function is loaded again.
    pub(crate) fn repair(&mut self, state: &MapState) -> Result<Vec<&'static str>, Error> {
        let found = SlotContents::read(&state.maps, self.expected.programs.keys().copied())?;
        let mut mended = Vec::new();
        if found.functions != self.expected.functions {
            let (wrong, strange) = difference(&found.functions, &self.expected.functions);
            state.maps.functions.put(&wrong).map_err(|stopped| stopped.error)?;
            state.maps.functions.remove(&strange).map_err(|stopped| stopped.error)?;
            mended.push("FUNCTIONS");
        }
        if found.programs != self.expected.programs {
            let (wrong, strange) = difference(&found.programs, &self.expected.programs);
            state.maps.chain.remove(&strange).map_err(|stopped| stopped.error)?;
            for (slot, id) in wrong {
                Self::restore_program(state, slot, id);
            }
            mended.push("CHAIN");
        }
        Ok(mended)
    }

    fn restore_program(state: &MapState, slot: u32, id: u32) {
        let put = verifier::program_by_id(id).and_then(|program| {
            let put = state.maps.chain.put(&[(slot, program.fd())]);
            put.map_err(|stopped| stopped.error)
        });
        if let Err(error) = put {
            let error = error.with_causes();
            warn!(
                slot,
                error,
                "a function's program was removed externally: load the functions with failures in `fabricctl function list` again"
            );
        }
    }
}

/// The entries to write and the keys to remove to turn `found` into `placed`.
fn difference<V: Copy + PartialEq>(found: &BTreeMap<u32, V>, placed: &BTreeMap<u32, V>) -> (Vec<(u32, V)>, Vec<u32>) {
    let wrong = placed.iter().filter(|(slot, value)| found.get(slot) != Some(value));
    let strange = found.keys().filter(|slot| !placed.contains_key(slot));
    (
        wrong.map(|(slot, value)| (*slot, *value)).collect(),
        strange.copied().collect(),
    )
}
