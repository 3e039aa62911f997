//! Attaches endpoints to this host, and claims and releases their IP addresses.

mod address_claim;
pub(crate) mod address_inheritance;
pub(crate) mod address_recovery;
pub(crate) mod address_release;
pub(crate) mod address_transfer;
mod address_use;
pub(crate) mod attach;
pub(crate) mod binding;
pub(crate) mod bound;
mod conntrack;
pub(crate) mod detach;
pub(crate) mod local;
pub(crate) mod moves;
pub(crate) mod placement;
pub(crate) mod precopy;
pub(crate) mod reinstate;
pub(crate) mod standby;
pub(crate) mod tunnel_claims;
