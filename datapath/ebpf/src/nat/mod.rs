//! Gateways, NAT and load balancing.

pub(crate) mod balance;
pub(crate) mod dnat;
pub(crate) mod entries;
pub(crate) mod inbound;
pub(crate) mod outbound;
pub(crate) mod ports;
pub(crate) mod transit;
