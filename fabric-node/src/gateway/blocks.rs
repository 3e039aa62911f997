//! How many port blocks an endpoint should have.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use overlay::view::edge::PortBlock;

/// An endpoint's need for ports of one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand<'a> {
    /// Ports have not been scarce for a while, and these are in use.
    Idle(&'a BTreeSet<SocketAddr>),
    Steady,
    Scarce,
    Exhausted,
}

/// Adjusts the blocks of one family and returns how many to add. A block retires for a whole idle period before it is removed, so
/// that no connection takes one of its ports unnoticed.
pub(super) fn resize(blocks: &mut Vec<PortBlock>, demand: Demand<'_>, most: usize) -> usize {
    let usable = blocks.iter().filter(|it| !it.retiring).count();
    let wanted = match demand {
        Demand::Idle(used) => {
            blocks.retain(|it| !it.retiring || used.range(it.ports()).next().is_some());
            usable.min(blocks.first().map_or(0, |it| (4 * used.len()).div_ceil(it.size.into())))
        }
        Demand::Steady => usable,
        Demand::Scarce => 2 * usable,
        Demand::Exhausted => 16 * usable,
    };
    let wanted = wanted.clamp(1, most);
    blocks
        .iter_mut()
        .enumerate()
        .for_each(|(position, it)| it.retiring = position >= wanted);
    wanted.saturating_sub(blocks.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks(count: u16) -> Vec<PortBlock> {
        (0..count)
            .map(|n| PortBlock {
                address: [203, 0, 113, 10].into(),
                first: 1024 + 128 * n,
                size: 128,
                retiring: false,
            })
            .collect()
    }

    #[test]
    fn blocks_grow_up_to_the_cap() {
        for (held, demand, added) in [
            (0, Demand::Steady, 1),
            (2, Demand::Steady, 0),
            (2, Demand::Scarce, 2),
            (1, Demand::Exhausted, 15),
            (20, Demand::Exhausted, 12),
        ] {
            assert_eq!(resize(&mut blocks(held), demand, 32), added, "{held} {demand:?}");
        }
    }

    #[test]
    fn spare_blocks_retire_and_go_when_they_are_empty() {
        let (mut held, used) = (blocks(3), ["203.0.113.10:1407".parse().unwrap()].into());
        let mut step = |demand| {
            assert_eq!(resize(&mut held, demand, 32), 0);
            Vec::from_iter(held.iter().map(|it| (it.first, it.retiring)))
        };
        assert_eq!(step(Demand::Idle(&used)), [(1024, false), (1152, true), (1280, true)]);
        assert_eq!(step(Demand::Idle(&used)), [(1024, false), (1280, true)]);
        assert_eq!(step(Demand::Scarce), [(1024, false), (1280, false)]);
    }
}
