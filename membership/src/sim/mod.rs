//! Test support.

pub(crate) mod crash_disk;
pub(crate) mod fixture;
