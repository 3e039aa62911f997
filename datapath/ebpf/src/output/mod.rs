//! Rewriting, encapsulating, delivering and dropping packets.

pub(crate) mod decap;
pub(crate) mod deliver;
pub(crate) mod device;
pub(crate) mod drop;
pub(crate) mod dscp;
pub(crate) mod encap;
pub(crate) mod encryption;
pub(crate) mod kernel;
pub(crate) mod relay;
pub(crate) mod rewrite;
pub(crate) mod sample;
pub(crate) mod send;
pub(crate) mod split;
pub(crate) mod trace;
pub(crate) mod translate;
pub(crate) mod vlan;
