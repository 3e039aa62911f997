//! Header parsers.

pub(crate) mod icmp;
pub(crate) mod ip;
pub(crate) mod outer;
pub(crate) mod quick;
pub(crate) mod transport;
pub(crate) mod tunnel;
