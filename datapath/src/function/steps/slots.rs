//! Allocates the entries of `STEPS` and `STEP_LISTS`.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::step::{STEP_SLOTS, STEPS_MAX};

use crate::diff::shares::share;

/// Number of GC rounds for which an unused entry is kept, for packets that are still in an appliance.
const GRACE: u8 = 2;

#[derive(Debug)]
pub(super) struct Slots<T>(BTreeMap<u32, Slot<T>>);

#[derive(Debug)]
struct Slot<T> {
    value: T,
    /// The local ID of the domain that allocated it, or 0 if an earlier daemon did.
    domain: u32,
    /// The number of GC rounds that have found it unused.
    idle: u8,
}

impl<T> Slots<T> {
    pub(super) fn new(used: impl IntoIterator<Item = (u32, T)>) -> Self {
        let mut slots = Self(BTreeMap::new());
        used.into_iter().for_each(|(slot, value)| slots.insert(slot, 0, value));
        slots
    }

    /// The lowest free slot that suits, because the datapath calls low slots directly. `None` if the domain has its share.
    pub(super) fn free(&self, domain: u32, suits: impl Fn(u32) -> bool) -> Option<u32> {
        let held = self.0.values().filter(|it| it.domain == domain).count();
        let others = self.0.values().filter(|it| ![0, domain].contains(&it.domain)).count();
        let is_within_share = held < share(STEP_SLOTS as usize, others).max(2 * STEPS_MAX);
        (1..STEP_SLOTS)
            .find(|slot| !self.0.contains_key(slot) && suits(*slot))
            .filter(|_| is_within_share)
    }

    pub(super) fn insert(&mut self, slot: u32, domain: u32, value: T) {
        self.0.insert(slot, Slot { value, domain, idle: 0 });
    }

    /// Replaces the value of an allocated slot.
    pub(super) fn set(&mut self, slot: u32, value: T) {
        self.0.entry(slot).and_modify(|it| it.value = value);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.0.iter().map(|(slot, it)| (*slot, &it.value))
    }

    /// Frees and returns the slots that have been unused for long enough.
    pub(super) fn collect(&mut self, used: &BTreeSet<u32>) -> Vec<u32> {
        let expired = self.0.extract_if(.., |slot, Slot { idle, .. }| {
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
        let rounds = [(); 3].map(|()| (slots.collect(&[2].into()), slots.free(1, |_| true)));
        assert_eq!(rounds, [(vec![], Some(3)), (vec![], Some(3)), (vec![1], Some(1))]);
    }

    #[test]
    fn one_domain_cannot_take_all_slots() {
        let mut slots = Slots::new([]);
        for domain in 1..=32 {
            assert!(slots.free(domain, |_| true).is_some(), "{domain}");
            while let Some(slot) = slots.free(domain, |_| true) {
                slots.insert(slot, domain, ());
            }
        }
    }
}
