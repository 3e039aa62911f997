//! Header parsers of the reference model.

pub(crate) mod checksum;
pub(crate) mod geneve;
pub(crate) mod ip;
pub mod outer;
pub(crate) mod transport;
pub(crate) mod vxlan;
