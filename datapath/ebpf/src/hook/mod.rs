//! The programs attached to interfaces, and the fast path.

pub(crate) mod from_device;
pub(crate) mod from_endpoint;
pub(crate) mod from_outside;
pub(crate) mod from_punt;
pub(crate) mod from_underlay;
pub(crate) mod stub;
pub(crate) mod to_device;
pub(crate) mod to_endpoint;
pub(crate) mod to_outside;
pub(crate) mod vlan;
