//! Distributes function packages, and reports on chains.

pub(crate) mod fetch;
pub(crate) mod push;
pub(crate) mod status;
