//! The stored objects, and indexes of them.

pub mod catalogue;
pub(crate) mod contents;
pub(crate) mod externals;
pub(crate) mod holders;
pub(crate) mod lookup;
