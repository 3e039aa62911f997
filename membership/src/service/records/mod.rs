//! Writing records, and claiming exclusive keys.

pub(crate) mod claiming;
pub(crate) mod clocks;
pub(crate) mod history;
pub(crate) mod releasing;
pub(crate) mod replicas;
pub(crate) mod writing;
