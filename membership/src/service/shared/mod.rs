//! State shared by the tasks of a node.

pub(crate) mod disk;
pub(crate) mod roster;
pub(crate) mod state;
pub(crate) mod trust;
