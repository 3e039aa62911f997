//! Packets that a host answers itself.

pub(crate) mod arp;
pub(crate) mod icmp_error;
pub(crate) mod nd;
pub(crate) mod probe;
