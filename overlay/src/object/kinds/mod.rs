//! One module per kind, and the field types that they share.

pub mod address_set;
pub(crate) mod allowed_addresses;
pub mod chain;
pub mod dhcp_options;
pub mod domain;
pub mod dscp;
pub mod endpoint;
pub mod evpn;
pub(crate) mod floating_ip;
pub(crate) mod function;
pub mod gateway;
pub(crate) mod labels;
pub mod load_balancer;
pub mod metadata;
pub mod network;
pub mod policy;
mod quota;
mod retention;
pub mod router;
pub mod services;
pub mod vlan;
