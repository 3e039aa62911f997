//! Decisions that need a quorum of anchors.

pub mod claim;
pub mod config_change;
