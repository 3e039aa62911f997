//! Maglev tables (Eisenbud et al., NSDI 2016). They depend only on the backends' addresses, so all hosts compute the
//! same ones.

use datapath_common::Address;
use datapath_common::nat::{CHUNK, Chunk, MAGLEV_CHUNKS, MAGLEV_SLOTS, PoolKey};
use overlay::forwarding::backends::BACKENDS_MAX;
use sha2::{Digest as _, Sha256};

/// The ID of a sorted list of backends; 0 if it is empty.
pub(crate) fn id(backends: &[Address]) -> u64 {
    if backends.is_empty() {
        0
    } else {
        hash(backends.as_flattened())
    }
}

/// All keys that a pool can have.
pub(crate) fn keys(pool: u64) -> impl Iterator<Item = PoolKey> {
    (0..MAGLEV_CHUNKS + (BACKENDS_MAX * size_of::<Address>()).div_ceil(CHUNK)).map(move |chunk| PoolKey {
        pool,
        chunk: chunk as u64,
    })
}

/// A pool's entries in `POOLS`.
pub(crate) fn entries(backends: &[Address]) -> Vec<(PoolKey, Chunk)> {
    let slots: Vec<_> = table(backends).into_iter().map(u16::to_ne_bytes).collect();
    let chunks = slots
        .as_flattened()
        .chunks(CHUNK)
        .chain(backends.as_flattened().chunks(CHUNK))
        .map(|bytes| {
            let mut chunk = [0; CHUNK];
            chunk[..bytes.len()].copy_from_slice(bytes);
            chunk
        });
    keys(id(backends)).zip(chunks).collect()
}

/// The backends take turns; each takes the next free slot of its own permutation.
fn table(backends: &[Address]) -> Vec<u16> {
    const FREE: u16 = u16::MAX;
    let hashes = backends.iter().map(|backend| hash(backend) as usize);
    let mut cursors: Vec<_> = hashes
        .map(|hash| (hash % MAGLEV_SLOTS, (hash >> 32) % (MAGLEV_SLOTS - 1) + 1))
        .collect();
    let mut slots = vec![FREE; MAGLEV_SLOTS];
    for backend in (0..backends.len()).cycle().take(MAGLEV_SLOTS) {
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

    fn backends(count: u8) -> Vec<Address> {
        (0..count)
            .map(|last| datapath_common::mapped([10, 0, 0, last]))
            .collect()
    }

    #[test]
    fn backends_get_equal_shares() {
        for count in [1, 2, 7, 100] {
            let slots = table(&backends(count));
            for backend in 0..count.into() {
                let share = slots.iter().filter(|slot| **slot == backend).count();
                assert!(
                    share.abs_diff(MAGLEV_SLOTS / usize::from(count)) <= 1,
                    "{share} of {count}"
                );
            }
        }
    }

    #[test]
    fn a_new_backend_moves_few_slots_between_the_others() {
        for count in [2, 10, 100] {
            let pairs = table(&backends(count)).into_iter().zip(table(&backends(count + 1)));
            let moved = pairs
                .filter(|(before, after)| before != after && *after != u16::from(count))
                .count();
            assert!(moved < MAGLEV_SLOTS * 3 / 100, "{moved} with {count}");
        }
    }
}
