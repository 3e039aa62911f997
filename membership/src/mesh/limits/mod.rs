//! Per-peer limits.

pub(crate) mod connections;
pub(crate) mod gossip_rate;
