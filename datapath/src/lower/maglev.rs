//! Maglev tables (Eisenbud et al., NSDI 2016). They depend only on the backends' addresses and weights, so all hosts
//! compute the same ones.

use std::collections::BTreeMap;

use datapath_common::Address;
use datapath_common::nat::{CHUNK, Chunk, MAGLEV_CHUNKS, MAGLEV_SLOTS, PoolKey};
use sha2::{Digest as _, Sha256};

/// More backends would get too few slots each for equal shares.
const MEMBERS_MAX: usize = 1024;
/// Rounding adds at most one backend for each of the 256 weights.
const SHARD_SIZE: usize = MEMBERS_MAX - 256;

/// A backend in a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) address: Address,
    pub(crate) weight: u16,
}

/// Divides sorted backends into pools of about equal weight. Each pool gets consecutive ones, so that a change moves few.
pub(crate) fn split(backends: Vec<Member>) -> Vec<Vec<Member>> {
    if backends.len() <= MEMBERS_MAX {
        return vec![backends];
    }
    let mut by_weight = BTreeMap::<u16, Vec<Member>>::new();
    for backend in &backends {
        by_weight.entry(backend.weight).or_default().push(*backend);
    }
    let count = backends.len().div_ceil(SHARD_SIZE);
    let mut pools = vec![Vec::new(); count];
    for alike in by_weight.values() {
        for (position, backend) in alike.iter().enumerate() {
            pools[position * count / alike.len()].push(*backend);
        }
    }
    pools
        .iter_mut()
        .for_each(|pool| pool.sort_by_key(|backend| backend.address));
    pools
}

/// The ID of a sorted list of backends; 0 if it is empty.
pub(crate) fn id(backends: &[Member]) -> u64 {
    let mut bytes = Vec::from_iter(backends.iter().flat_map(|backend| backend.address));
    if backends.iter().any(|backend| backend.weight != 1) {
        // The odd length tells it from any list without weights.
        bytes.extend(
            backends
                .iter()
                .flat_map(|backend| backend.weight.to_be_bytes())
                .chain([0]),
        );
    }
    if backends.is_empty() { 0 } else { hash(&bytes) }
}

/// All keys that a pool can have.
pub(crate) fn keys(pool: u64) -> impl Iterator<Item = PoolKey> {
    (0..MAGLEV_CHUNKS + (MEMBERS_MAX * size_of::<Address>()).div_ceil(CHUNK)).map(move |chunk| PoolKey {
        pool,
        chunk: chunk as u64,
    })
}

/// A pool's entries in `POOLS`.
pub(crate) fn entries(backends: &[Member]) -> Vec<(PoolKey, Chunk)> {
    let addresses = Vec::from_iter(backends.iter().map(|backend| backend.address));
    let slots: Vec<_> = table(backends).into_iter().map(u16::to_ne_bytes).collect();
    let chunks = slots
        .as_flattened()
        .chunks(CHUNK)
        .chain(addresses.as_flattened().chunks(CHUNK))
        .map(|bytes| {
            let mut chunk = [0; CHUNK];
            chunk[..bytes.len()].copy_from_slice(bytes);
            chunk
        });
    keys(id(backends)).zip(chunks).collect()
}

/// The backends take turns; each takes the next free slot of its own permutation.
/// After the first round, lighter backends skip turns.
fn table(backends: &[Member]) -> Vec<u16> {
    const FREE: u16 = u16::MAX;
    let hashes = backends.iter().map(|backend| hash(&backend.address) as usize);
    let mut cursors: Vec<_> = hashes
        .map(|hash| (hash % MAGLEV_SLOTS, (hash >> 32) % (MAGLEV_SLOTS - 1) + 1))
        .collect();
    let mut slots = vec![FREE; MAGLEV_SLOTS];
    let weight = |backend: usize| usize::from(backends[backend].weight);
    let Some(heaviest) = (0..backends.len()).map(weight).max() else {
        return slots;
    };
    let turns = (0..).flat_map(|round| {
        (0..backends.len()).filter(move |backend| {
            weight(*backend) == heaviest || round * weight(*backend) % heaviest < weight(*backend)
        })
    });
    for backend in turns.take(MAGLEV_SLOTS) {
        let (slot, skip) = &mut cursors[backend];
        while slots[*slot] != FREE {
            *slot += *skip;
            *slot = (*slot).min(slot.wrapping_sub(MAGLEV_SLOTS));
        }
        slots[*slot] = backend as u16;
    }
    slots
}

fn hash(bytes: &[u8]) -> u64 {
    Sha256::digest(bytes)[..8]
        .iter()
        .fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backends(count: u16) -> Vec<Member> {
        (0..count)
            .map(|number| Member {
                address: datapath_common::mapped([10, 0, (number >> 8) as u8, number as u8]),
                weight: 1,
            })
            .collect()
    }

    #[test]
    fn backends_get_equal_shares() {
        for count in [1, 2, 7, 100] {
            let slots = table(&backends(count));
            for backend in 0..count {
                let share = slots.iter().filter(|slot| **slot == backend).count();
                assert!(
                    share.abs_diff(MAGLEV_SLOTS / usize::from(count)) <= 1,
                    "{share} of {count}"
                );
            }
        }
    }

    #[test]
    fn shares_follow_the_weights() {
        let mut members = backends(3);
        (members[1].weight, members[2].weight) = (43, 256);
        assert_ne!(id(&members), id(&backends(3)));
        let slots = table(&members);
        for (backend, member) in (0..).zip(members) {
            let share = slots.iter().filter(|slot| **slot == backend).count();
            assert!(
                share.abs_diff(MAGLEV_SLOTS * usize::from(member.weight) / 300) <= 2,
                "{share}"
            );
        }
    }

    #[test]
    fn all_of_5000_backends_get_a_fair_share() {
        use datapath_common::nat::{maglev_slot, shard};

        let pools = split(backends(5000));
        let tables = Vec::from_iter(pools.iter().map(|pool| table(pool)));
        let mut counts = BTreeMap::<Address, u32>::new();
        for connection in 0..1_000_000 {
            let (client, port) = ([0, 0, 0, connection / 25_000], 32_768 + connection % 25_000);
            let pool = shard(client, port, pools.len() as u32) as usize;
            let backend = pools[pool][usize::from(tables[pool][maglev_slot(client, port)])];
            *counts.entry(backend.address).or_default() += 1;
        }
        assert_eq!(counts.len(), 5000);
        assert!(counts.values().all(|count| (120..280).contains(count)));
    }

    #[test]
    fn a_new_backend_moves_few_slots_between_the_others() {
        for count in [2, 10, 100] {
            let pairs = table(&backends(count)).into_iter().zip(table(&backends(count + 1)));
            let moved = pairs
                .filter(|(before, after)| before != after && *after != count)
                .count();
            assert!(moved < MAGLEV_SLOTS * 3 / 100, "{moved} with {count}");
        }
    }
}
