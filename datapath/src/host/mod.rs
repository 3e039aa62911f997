//! The `Datapath` type, which ties the other folders together.

pub(crate) mod apply;
pub(crate) mod bgp;
pub(crate) mod datapath;
pub(crate) mod drift;
pub(crate) mod edge;
mod encryption;
mod evpn;
pub(crate) mod functions;
pub(crate) mod incremental;
pub(crate) mod map_writer;
mod migration;
mod namespaces;
mod observe;
pub mod preflight;
pub(crate) mod purge;
pub(crate) mod refresh;
mod rule_set;
pub(crate) mod status;
pub(crate) mod upgrade;
mod zones;
