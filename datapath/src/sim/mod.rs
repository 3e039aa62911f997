//! Test support.

pub(crate) mod privileged;
