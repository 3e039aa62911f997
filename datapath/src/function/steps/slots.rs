//! Allocates the entries of `STEPS` and `STEP_LISTS`.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::step::STEP_SLOTS;

/// Number of GC rounds for which an unused entry is kept, for packets that are still in an appliance.
const GRACE: u8 = 2;

/// The allocated entries, each with the number of GC rounds that have found it unused.
#[derive(Debug)]
pub(super) struct Slots<T>(BTreeMap<u32, (T, u8)>);

impl<T> Slots<T> {
    pub(super) fn new(used: impl IntoIterator<Item = (u32, T)>) -> Self {
        Self(used.into_iter().map(|(slot, value)| (slot, (value, 0))).collect())
    }

    /// The lowest free slot, because the datapath calls low slots directly.
    pub(super) fn free(&self) -> Option<u32> {
        (1..STEP_SLOTS).find(|slot| !self.0.contains_key(slot))
    }

    pub(super) fn insert(&mut self, slot: u32, value: T) {
        self.0.insert(slot, (value, 0));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.0.iter().map(|(slot, (value, _))| (*slot, value))
    }

    /// Frees and returns the slots that have been unused for long enough.
    pub(super) fn collect(&mut self, used: &BTreeSet<u32>) -> Vec<u32> {
        let expired = self.0.extract_if(.., |slot, (_, idle)| {
            *idle = if used.contains(slot) { 0 } else { *idle + 1 };
            *idle > GRACE
        });
        expired.map(|(slot, _)| slot).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_reused_only_after_its_grace_period() {
        let mut slots = Slots::new([(1, ()), (2, ())]);
        let rounds = [(); 3].map(|()| (slots.collect(&[2].into()), slots.free()));
        assert_eq!(rounds, [(vec![], Some(3)), (vec![], Some(3)), (vec![1], Some(1))]);
    }
}
