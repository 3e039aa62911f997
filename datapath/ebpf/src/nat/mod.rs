//! Gateways, NAT and load balancing.

pub(crate) mod balance;
pub(crate) mod bgp;
pub(crate) mod dnat;
pub(crate) mod entries;
pub(crate) mod floating;
pub(crate) mod host;
pub(crate) mod inbound;
pub(crate) mod mss;
pub(crate) mod on_link;
pub(crate) mod outbound;
pub(crate) mod ports;
pub(crate) mod reuse;
pub(crate) mod search;
pub(crate) mod stale;
pub(crate) mod transit;
