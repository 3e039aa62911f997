//! Allocates the slots of the `CHAIN` map. Each chain owns a fixed-size range of slots, which it fills from the start.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::{CHAIN_LENGTH, CHAIN_SLOTS, Domain, Function};

use super::{FunctionHook, encoded_chain, hook_of};

/// A range of slots: its first slot and the number in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Chain {
    first: u32,
    count: u32,
}

impl Chain {
    /// The empty chain.
    pub(super) const NONE: Self = Self { first: 0, count: 0 };

    pub(super) fn first(self) -> u32 {
        self.first
    }

    pub(super) fn count(self) -> u32 {
        self.count
    }

    pub(super) fn is_empty(self) -> bool {
        self.count == 0
    }

    pub(super) fn is_full(self) -> bool {
        self.count >= CHAIN_LENGTH
    }

    /// The same range with `count` slots in use.
    pub(super) fn with_count(self, count: u32) -> Self {
        Self { count, ..self }
    }

    pub(super) fn slots(self) -> impl Iterator<Item = u32> {
        self.first..self.first + self.count
    }

    /// The encoding used in the domain's map entry.
    fn encode(self) -> u32 {
        match self.count {
            0 => 0,
            count => self.first << 8 | count,
        }
    }
}

/// All chains of this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Chains(BTreeMap<(u32, FunctionHook), Chain>);

impl Chains {
    /// Rebuilds the chains from the entries of `FUNCTIONS`, and also returns the slots that belong to no chain.
    ///
    /// A crash while a chain is being moved leaves two copies, and the one that the domain's entry references wins. If
    /// that entry is in another build's tables, the copy with more loaded programs wins, because a partial copy is
    /// never the active one.
    pub(super) fn recover(
        entries: &BTreeMap<u32, Function>,
        domains: &BTreeMap<u32, Domain>,
        is_filled: impl Fn(u32) -> bool,
    ) -> (Self, Vec<u32>) {
        let mut chains = Self::default();
        for run in (0..CHAIN_SLOTS).step_by(CHAIN_LENGTH as usize) {
            let Some(function) = entries.get(&run) else { continue };
            let (domain, hook) = (function.domain, hook_of(function));
            let active = domains.get(&domain).map(|domain| encoded_chain(domain, hook));
            let known = (run..run + CHAIN_LENGTH).take_while(|slot| entries.contains_key(slot));
            let count = |slots: usize| u32::try_from(slots).unwrap_or(0);
            let chain = match active {
                Some(word) if word >> 8 == run => (word & 0xff).min(count(known.count())),
                Some(_) => 0,
                None => count(known.take_while(|slot| is_filled(*slot)).count()),
            };
            if chain > chains.get(domain, hook).count {
                chains.set(
                    domain,
                    hook,
                    Chain {
                        first: run,
                        count: chain,
                    },
                );
            }
        }
        let kept: BTreeSet<u32> = chains.0.values().flat_map(|chain| chain.slots()).collect();
        let stale = entries.keys().copied().filter(|slot| !kept.contains(slot)).collect();
        (chains, stale)
    }

    pub(super) fn get(&self, domain: u32, hook: FunctionHook) -> Chain {
        self.0.get(&(domain, hook)).copied().unwrap_or(Chain::NONE)
    }

    pub(super) fn set(&mut self, domain: u32, hook: FunctionHook, chain: Chain) {
        if chain.is_empty() {
            self.0.remove(&(domain, hook));
        } else {
            self.0.insert((domain, hook), chain);
        }
    }

    /// The slot of the function at `position` in a chain.
    pub(super) fn slot(&self, domain: u32, hook: FunctionHook, position: u32) -> u32 {
        self.get(domain, hook).first + position
    }

    /// Every slot in use with its position.
    pub(super) fn slots(&self) -> impl Iterator<Item = (u32, u32)> + '_ {
        self.0.values().flat_map(|chain| chain.slots().zip(0..))
    }

    /// Finds an unused range. Per-packet chains get the lowest slots, which the datapath calls directly, and per-flow
    /// chains get the highest.
    pub(super) fn free(&self, hook: FunctionHook) -> Option<Chain> {
        let used: BTreeSet<u32> = self.0.values().map(|chain| chain.first).collect();
        let mut free = (0..CHAIN_SLOTS)
            .step_by(CHAIN_LENGTH as usize)
            .filter(|run| !used.contains(run));
        let first = match hook {
            FunctionHook::Packet => free.next(),
            FunctionHook::Flow => free.next_back(),
        };
        first.map(|first| Chain { first, count: 0 })
    }

    /// The local IDs of the domains that have functions. These IDs must not be reused.
    pub(crate) fn domains(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.keys().map(|(domain, _)| *domain)
    }

    /// Returns the domain's map entry with its chain fields set.
    pub(super) fn with_chains(&self, number: u32, domain: Domain) -> Domain {
        Domain {
            chain_flow: self.get(number, FunctionHook::Flow).encode(),
            chain_packet: self.get(number, FunctionHook::Packet).encode(),
            ..domain
        }
    }
}

#[cfg(test)]
mod tests {
    use datapath_common::FUNCTION_PACKET;

    use super::*;

    fn function(domain: u32, flags: u32) -> Function {
        Function {
            domain,
            flags,
            failures: 0,
            digest: [0; 16],
            name: [0; 64],
        }
    }

    fn domain(chain_flow: u32, chain_packet: u32) -> Domain {
        Domain {
            flags: 0,
            slot: 0,
            egress: 0,
            egress_rules: 0,
            ingress: 0,
            ingress_rules: 0,
            connections: 0,
            chain_flow,
            chain_packet,
        }
    }

    #[test]
    fn chains_are_recovered_from_the_maps() {
        let entries = [0, 1, 8, 16, 17, 18].map(|slot| {
            (
                slot,
                function(1 + slot / 16, if slot == 8 { FUNCTION_PACKET } else { 0 }),
            )
        });
        let (chains, stale) = Chains::recover(&entries.into(), &[(1, domain(2, 8 << 8 | 1))].into(), |_| true);
        assert_eq!(stale, Vec::<u32>::new());
        assert_eq!(chains.get(1, FunctionHook::Flow), Chain { first: 0, count: 2 });
        assert_eq!(chains.get(1, FunctionHook::Packet), Chain { first: 8, count: 1 });
        assert_eq!(chains.get(2, FunctionHook::Flow), Chain { first: 16, count: 3 });
        assert_eq!(chains.with_chains(1, domain(0, 0)), domain(2, 8 << 8 | 1));
        assert_eq!(chains.free(FunctionHook::Packet), Some(Chain { first: 24, count: 0 }));
        let last = CHAIN_SLOTS - CHAIN_LENGTH;
        assert_eq!(chains.free(FunctionHook::Flow), Some(Chain { first: last, count: 0 }));
        assert_eq!(chains.domains().collect::<BTreeSet<_>>(), [1, 2].into());
    }

    #[test]
    fn half_written_function_slots_are_cleared() {
        // Domain 1's chain is active in slots 0 and 1, and was being copied to slot 8. Domain 2 has two leftovers: slot
        // 17, whose range lacks its first slot (16), and slot 24, which was never activated.
        let entries = [0, 1, 8, 17, 24].map(|slot| (slot, function(if slot < 16 { 1 } else { 2 }, 0)));
        let (chains, stale) = Chains::recover(&entries.into(), &[(1, domain(2, 0)), (2, domain(0, 0))].into(), |_| {
            true
        });
        assert_eq!(stale, [8, 17, 24]);
        assert_eq!(chains.get(1, FunctionHook::Flow), Chain { first: 0, count: 2 });
        assert_eq!(chains.get(2, FunctionHook::Flow), Chain::NONE);
        // The last function was written to its slot, but the domain's entry was not updated.
        let entries = [0, 1].map(|slot| (slot, function(1, 0)));
        let (chains, stale) = Chains::recover(&entries.into(), &[(1, domain(1, 0))].into(), |_| true);
        assert_eq!((chains.get(1, FunctionHook::Flow).count, stale), (1, vec![1]));
    }

    #[test]
    fn complete_copy_of_a_chain_is_recovered_during_an_upgrade() {
        let entries = |slots: &[u32]| slots.iter().map(|slot| (*slot, function(1, 0))).collect();
        // The daemon crashed while copying the chain at slot 8 to slot 0, or while clearing the old copy at slot 0.
        // Clearing removes the programs first.
        for (slots, empty, expected) in [
            (&[0, 8, 9, 10][..], &[][..], Chain { first: 8, count: 3 }),
            (&[0, 1, 2, 8, 9, 10], &[2], Chain { first: 8, count: 3 }),
            (&[0, 1, 2, 8, 9], &[0, 1, 2], Chain { first: 8, count: 2 }),
            (&[8, 9, 16], &[], Chain { first: 8, count: 2 }),
        ] {
            let (chains, stale) = Chains::recover(&entries(slots), &BTreeMap::new(), |slot| !empty.contains(&slot));
            assert_eq!(
                chains.get(1, FunctionHook::Flow),
                expected,
                "{slots:?} without {empty:?}"
            );
            assert_eq!(stale.len() + expected.count as usize, slots.len());
        }
    }

    #[test]
    fn every_slot_range_can_be_allocated() {
        let mut chains = Chains::default();
        for number in 0..CHAIN_SLOTS / CHAIN_LENGTH {
            let hook = [FunctionHook::Flow, FunctionHook::Packet][number as usize % 2];
            let free = chains.free(hook).expect("a free run");
            chains.set(number, hook, free.with_count(1));
        }
        assert_eq!(chains.free(FunctionHook::Flow), None);
        assert_eq!(chains.free(FunctionHook::Packet), None);
    }
}
