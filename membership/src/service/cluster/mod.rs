//! The cluster configuration: anchors, node removal and the cluster version.

pub(crate) mod anchors;
pub(crate) mod capacity;
pub(crate) mod config_store;
pub(crate) mod handover;
pub(crate) mod maintenance;
pub(crate) mod own_record;
mod quorum_guard;
pub(crate) mod reconfigure;
pub(crate) mod removal;
pub(crate) mod upgrade;
