//! The `Datapath` type, which ties the other folders together.

pub(crate) mod apply;
pub(crate) mod bgp;
pub(crate) mod datapath;
pub(crate) mod drift;
pub(crate) mod edge;
mod encryption;
mod evpn;
pub(crate) mod functions;
mod ids;
mod links;
pub(crate) mod map_writer;
pub(crate) mod migration;
mod namespaces;
mod observe;
mod ports;
pub mod preflight;
pub(crate) mod purge;
pub(crate) mod reader;
pub(crate) mod refresh;
mod reservations;
mod rule_set;
pub(crate) mod status;
mod tunnels;
mod turns;
mod update;
pub(crate) mod upgrade;
mod zones;
