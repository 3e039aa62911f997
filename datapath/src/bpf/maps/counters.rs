//! The connection counters: `ESTABLISHED` plus the changes that the CPUs have not added to it yet.

use std::collections::BTreeMap;

use aya::Ebpf;
use aya::maps::{MapData, PerCpuArray};
use datapath_common::{CPU_SLOTS, CpuDelta};

use super::{elements, shared};
use crate::error::Error;
use crate::sys::map_handle::MapHandle;

const DELTAS: &str = "ESTABLISHED_DELTAS";

/// Counts below zero wrap around.
pub(crate) struct Counters {
    shared: MapHandle<u32, u64>,
    deltas: PerCpuArray<MapData, [CpuDelta; CPU_SLOTS]>,
}

impl Counters {
    pub(super) fn open(ebpf: &Ebpf) -> Result<Self, Error> {
        Ok(Self {
            shared: elements(ebpf, "ESTABLISHED")?,
            deltas: shared(ebpf, DELTAS)?,
        })
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<u32, u64>, Error> {
        self.add_deltas(self.shared.read()?)
    }

    pub(crate) fn get(&self, key: &u32) -> Result<Option<u64>, Error> {
        let shared = self.shared.get(key)?.map(|count| (*key, count));
        Ok(self.add_deltas(shared.into_iter().collect())?.remove(key))
    }

    /// Overwrites counts, and frees the entries that become zero.
    pub(crate) fn set(&self, counts: impl IntoIterator<Item = (u32, u64)>) -> Result<(), Error> {
        let deltas = self.add_deltas(BTreeMap::new())?;
        let write = |(key, count): (u32, u64)| match count.wrapping_sub(deltas.get(&key).copied().unwrap_or(0)) {
            0 => self.shared.remove(&[key]),
            shared => self.shared.put(&[(key, shared)]),
        };
        counts.into_iter().try_for_each(write).map_err(|stopped| stopped.error)
    }

    fn add_deltas(&self, mut counts: BTreeMap<u32, u64>) -> Result<BTreeMap<u32, u64>, Error> {
        let cpus = self.deltas.get(&0, 0).map_err(Error::map("read", DELTAS))?;
        for slot in cpus.iter().flatten().filter(|slot| slot.delta != 0) {
            let count = counts.entry(slot.key).or_default();
            *count = count.wrapping_add_signed(slot.delta.into());
        }
        Ok(counts)
    }
}

/// A counter's value, or 0 if the programs decremented it below zero.
pub(crate) fn counter_value(count: u64) -> u64 {
    if count > i64::MAX.unsigned_abs() { 0 } else { count }
}
