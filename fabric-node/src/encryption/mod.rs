//! Encryption between hosts: this host's keys, and what the API reports. `reconcile::encryption` applies them.

pub(crate) mod key_file;
pub(crate) mod report;
pub(crate) mod warning;
