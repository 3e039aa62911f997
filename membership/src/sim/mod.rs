//! Test support.

pub(crate) mod crash_disk;
pub(crate) mod fixture;

/// The seeds of one test, starting at `first`: `default` of them, or `long` with `FABRIC_LONG`.
pub(crate) fn seeds(first: u64, default: u64, long: u64) -> std::ops::Range<u64> {
    let first = first + std::env::var("FABRIC_SEED").map_or(0, |seed| seed.parse::<u64>().unwrap());
    first..first + std::env::var_os("FABRIC_LONG").map_or(default, |_| long)
}
