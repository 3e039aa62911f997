//! Decisions that need a quorum of anchors.

pub mod claim;
pub mod decree;
