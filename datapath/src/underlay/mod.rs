//! Underlay interfaces, next hops and tunnel devices.

pub(crate) mod device;
pub(crate) mod interfaces;
pub(crate) mod nexthop;
pub(crate) mod uplink;
