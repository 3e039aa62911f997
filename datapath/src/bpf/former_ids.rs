//! The tunnel IDs and step slots of the build that an upgrade replaces.
//!
//! A packet inside an appliance has both in its MAC addresses. It finds its way back after the cutover only if this build
//! gives the same tunnels and steps the same numbers.

use std::collections::{BTreeMap, BTreeSet};

use aya::Pod;
use aya::maps::MapData;
use datapath_common::Peer;
use datapath_common::step::{Binding, LEG_LIST_SHIFT, Step, StepList};

use super::bpffs::Pins;
use crate::error::Error;
use crate::sys::map_handle::MapHandle;

/// The former build's tunnels by ID.
pub(crate) fn tunnels(pins: &Pins) -> Result<BTreeMap<u32, Peer>, Error> {
    read(pins, "PEERS")
}

/// The steps that the former build's endpoints use, by slot.
pub(crate) fn steps(pins: &Pins) -> Result<BTreeMap<u32, Step>, Error> {
    let bindings = read::<Binding>(pins, "STEP_BINDINGS")?;
    if bindings.is_empty() {
        return Ok(BTreeMap::new());
    }
    let (lists, mut steps) = (read::<StepList>(pins, "STEP_LISTS")?, read::<Step>(pins, "STEPS")?);
    let legs = bindings.values().flatten();
    let used = BTreeSet::from_iter(legs.filter_map(|leg| lists.get(&(leg >> LEG_LIST_SHIFT))).flatten());
    steps.retain(|slot, _| *slot != 0 && used.contains(slot));
    Ok(steps)
}

/// Empty if no upgrade is pending, or if the former build has no such map or other sizes in it.
fn read<V: Pod>(pins: &Pins, name: &'static str) -> Result<BTreeMap<u32, V>, Error> {
    let open = |folder: &std::path::PathBuf| MapHandle::new(name, &MapData::from_pin(folder.join(name)).ok()?).ok();
    let map = pins.other_builds()?.iter().find_map(open);
    map.map_or(Ok(BTreeMap::new()), |map| map.read())
}
