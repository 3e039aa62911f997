//! Attaching endpoints to this host, and their addresses.

pub(crate) mod address_recovery;
pub(crate) mod address_release;
pub(crate) mod attach;
pub(crate) mod binding;
pub(crate) mod local;
pub(crate) mod moves;
pub(crate) mod tunnel_claims;
