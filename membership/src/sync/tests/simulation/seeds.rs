//! Random simulations, each seed with its own fault profile. `FABRIC_SEED` shifts all seeds;
//! `FABRIC_ONE_SEED` runs only one.

use std::collections::BTreeSet;

use super::*;
use crate::sim::seeds;

pub(super) fn default_profile(seed: u64) -> FaultProfile {
    let nodes = 3 + u8::try_from(seed % 5).unwrap();
    let loss = [0.0, 0.1, 0.3][usize::try_from(seed / 5 % 3).unwrap()];
    FaultProfile {
        nodes,
        duration: Duration::from_secs(20),
        pause_max_ms: 800,
        loss,
        partitions: seed % 2 == 1,
        crashes: seed % 4 >= 2,
        restores: false,
        mostly_up: false,
        skewed_and_slow: seed % 7 == 6,
        severe_faults: false,
        removes: false,
        hasty_clients: false,
        dials: false,
    }
}

/// A profile long enough for tombstones to be collected during the fault phase.
fn long_profile(seed: u64) -> FaultProfile {
    FaultProfile {
        duration: Duration::from_secs(120),
        restores: !seed.is_multiple_of(3),
        crashes: true,
        mostly_up: true,
        ..default_profile(seed)
    }
}

/// Runs `seeds`, and the seeds after them until every enabled fault has occurred.
fn run(seeds: std::ops::Range<u64>, faults: impl Fn(u64) -> FaultProfile) {
    let (mut writes, mut merged) = (0, 0);
    // The kinds of fault that were enabled, and those that occurred.
    let (mut feared, mut happened) = (BTreeSet::new(), BTreeSet::new());
    // Run a single seed for debugging.
    let one = std::env::var("FABRIC_ONE_SEED").ok().and_then(|seed| seed.parse().ok());
    for seed in one.map_or(seeds.start..seeds.end + 100, |seed| seed..seed + 1) {
        let faults = FaultProfile {
            hasty_clients: seed % 13 < 3,
            dials: seed % 7 < 2,
            ..faults(seed)
        };
        let mut world = World::new(seed, faults);
        world.run();
        println!(
            "{:?} acks {} counts {:?} {:?}",
            seed,
            world.acknowledged.len(),
            world.counts,
            world.now
        );
        if !faults.restores {
            assert_eq!(world.alarms, [], "seed {seed}");
        }
        assert_eq!(world.counts.get("own_batches_out_of_order"), None);
        for (fault, is_feared, has_happened) in [
            ("crash", faults.crashes, world.crashes > 0),
            (
                "old disk",
                faults.restores,
                world.nodes.iter().any(|node| node.restored),
            ),
            ("removal", faults.removes, world.removed.is_some()),
        ] {
            feared.extend(is_feared.then_some(fault));
            happened.extend(has_happened.then_some(fault));
        }
        writes += world.acknowledged.len();
        merged += world.counts.get("records_merged").copied().unwrap_or_default();
        let covered = writes > 100 && merged > 500 && happened.is_superset(&feared);
        if one.is_some() || covered && seed + 1 >= seeds.end {
            return;
        }
    }
    panic!("too little coverage: {writes} writes, {merged} merged, faults {happened:?} of {feared:?}");
}

#[test]
fn acknowledged_writes_converge_1() {
    run(seeds(0, 6, 2_000), default_profile);
}

#[test]
fn acknowledged_writes_converge_2() {
    run(seeds(10_000, 6, 2_000), default_profile);
}

#[test]
fn nothing_deleted_reappears_1() {
    run(seeds(20_000, 2, 480), long_profile);
}

#[test]
fn nothing_deleted_reappears_2() {
    run(seeds(30_000, 2, 480), long_profile);
}

/// A short profile with pauses, power failures and mass withdrawals. Every third seed restores disks.
fn severe_profile(seed: u64) -> FaultProfile {
    FaultProfile {
        severe_faults: true,
        removes: seed.is_multiple_of(2),
        restores: seed.is_multiple_of(3),
        crashes: seed % 4 >= 1,
        ..default_profile(seed)
    }
}

#[test]
fn converges_after_pauses_power_failures_and_removals() {
    run(seeds(40_000, 8, 2_400), severe_profile);
}

/// A five-second profile with every kind of fault, at about three times the usual event rate.
fn burst_profile(seed: u64) -> FaultProfile {
    FaultProfile {
        duration: Duration::from_secs(5),
        pause_max_ms: 250,
        severe_faults: (seed / 2).is_multiple_of(3),
        restores: (seed / 5).is_multiple_of(3),
        removes: (seed / 3).is_multiple_of(2),
        crashes: seed % 4 >= 1,
        ..default_profile(seed)
    }
}

#[test]
fn converges_after_short_fault_burst_1() {
    run(seeds(50_000, 15, 20_000), burst_profile);
}

#[test]
fn converges_after_short_fault_burst_2() {
    run(seeds(100_000, 15, 20_000), burst_profile);
}

#[test]
fn converges_after_short_fault_burst_3() {
    run(seeds(150_000, 15, 20_000), burst_profile);
}

#[test]
fn converges_after_short_fault_burst_4() {
    run(seeds(200_000, 15, 20_000), burst_profile);
}

/// Regression seeds:
///
/// * 20050, 20069: two nodes collect a tombstone while the others wait for a restored node, which has to confirm a
///   writer with an unresolved conflict.
/// * 100155: a disk restore loses both a write and its deletion, so the checker must not expect the write.
/// * 3630624995: a restored node loses a withdrawal that only one peer has.
/// * 3630625424: a restored node resynchronises from a slow peer that has not noticed its own restore.
/// * 4066417105: a restored node has the only copy of a version whose writer lost it in a restore.
/// * 250892182: a restored node writes an object whose tombstone only some nodes have collected.
/// * 4099802351: one peer returns a fact to a restored node, and another has only its withdrawal.
/// * 59777: a restored node first meets a peer that also missed its last facts.
/// * 3008376422: only a removed node has a restored node's write, so the checker must not expect it.
#[test]
fn regression_seeds_pass() {
    for seed in [20_050, 20_069, 3_630_624_995, 3_630_625_424, 4_066_417_105, 250_892_182] {
        World::new(seed, long_profile(seed)).run();
    }
    let faults = FaultProfile {
        dials: true,
        ..long_profile(4_099_802_351)
    };
    World::new(4_099_802_351, faults).run();
    let faults = FaultProfile {
        severe_faults: true,
        ..burst_profile(100_155)
    };
    World::new(100_155, faults).run();
    for seed in [59_777, 3_008_376_422] {
        World::new(seed, burst_profile(seed)).run();
    }
}
