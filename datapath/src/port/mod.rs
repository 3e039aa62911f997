//! Workload interfaces.

pub(crate) mod binding;
pub(crate) mod carrier;
mod firewall;
pub(crate) mod guest;
pub(crate) mod host;
mod host_services;
mod iptables;
pub(crate) mod process;
pub(crate) mod provider;
pub(crate) mod setup;
pub(crate) mod veth;
pub(crate) mod watch;
