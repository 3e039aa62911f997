//! The content of the maps as plain values.

pub(crate) mod ids;
pub(crate) mod registry;
pub(crate) mod rule_sets;
pub(crate) mod set_ids;
pub(crate) mod tables;
