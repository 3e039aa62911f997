//! How many port blocks an endpoint should have.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use overlay::view::edge::PortBlock;

/// An endpoint with fewer ports than this gets more blocks as soon as ports are scarce, so that it does not reuse them
/// too soon. Above this number, it gets more only when no port is free.
const COMFORTABLE: usize = 4096;

/// An endpoint's need for ports of one address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand<'a> {
    /// Ports have not been scarce for a while.
    Idle {
        used: &'a BTreeSet<SocketAddr>,
        /// The peak number of ports in use during the idle period.
        peak: usize,
    },
    Steady,
    Scarce,
    /// No port is free. Holds the number of packets that are waiting for one.
    Exhausted(usize),
}

/// Adjusts the blocks of one address family and returns how many to add. A surplus block is first marked `retiring`,
/// which closes it to new connections. It is removed after a further idle period if it is unused, so that a connection
/// opened just before the marking is not missed.
pub(super) fn resize(blocks: &mut Vec<PortBlock>, demand: Demand<'_>, size: usize, most: usize) -> usize {
    let usable = usable(blocks);
    let wanted = match demand {
        Demand::Idle { used, peak } => {
            blocks.retain(|it| !it.retiring || used.range(it.ports()).next().is_some());
            usable.min((4 * peak).div_ceil(size))
        }
        Demand::Steady => usable,
        Demand::Scarce => (2 * usable).min(COMFORTABLE.div_ceil(size)).max(usable),
        Demand::Exhausted(waiting) => usable + usable.max((4 * waiting).div_ceil(size)),
    };
    let wanted = wanted.clamp(1, most);
    blocks
        .iter_mut()
        .enumerate()
        .for_each(|(position, it)| it.retiring = position >= wanted);
    wanted.saturating_sub(blocks.len())
}

pub(super) fn usable(blocks: &[PortBlock]) -> usize {
    blocks.iter().filter(|it| !it.retiring).count()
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
            (20, Demand::Scarce, 12),
            (40, Demand::Scarce, 0),
            (0, Demand::Exhausted(1), 1),
            (1, Demand::Exhausted(320), 10),
            (40, Demand::Exhausted(1), 24),
        ] {
            assert_eq!(resize(&mut blocks(held), demand, 128, 64), added, "{held} {demand:?}");
        }
    }

    #[test]
    fn surplus_blocks_are_removed_only_when_unused() {
        let (mut held, used) = (blocks(3), ["203.0.113.10:1407".parse().unwrap()].into());
        let mut step = |demand| {
            assert_eq!(resize(&mut held, demand, 128, 64), 0);
            Vec::from_iter(held.iter().map(|it| (it.first, it.retiring)))
        };
        assert_eq!(
            step(Demand::Idle { used: &used, peak: 1 }),
            [(1024, false), (1152, true), (1280, true)]
        );
        assert_eq!(
            step(Demand::Idle { used: &used, peak: 1 }),
            [(1024, false), (1280, true)]
        );
        assert_eq!(step(Demand::Scarce), [(1024, false), (1280, false)]);
    }
}
