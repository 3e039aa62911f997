//! Formats API responses for the terminal.

pub(crate) mod changes;
pub(crate) mod expiry;
pub(crate) mod export;
pub(crate) mod fleet;
pub(crate) mod observe;
pub(crate) mod quarantine;
pub(crate) mod show;
pub(crate) mod specs;
pub(crate) mod tables;
pub(crate) mod traffic;
