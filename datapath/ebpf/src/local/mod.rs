//! Packets that this host answers itself or punts to user space.

pub(crate) mod arp;
pub(crate) mod nd;
pub(crate) mod probe;
pub(crate) mod punt;
pub mod service;
pub(crate) mod stream;
