//! Test support.

pub(crate) mod fixture;
