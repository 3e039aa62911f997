//! Encryption between hosts: this host's keys, which `reconcile::encryption` applies, and the warnings of `apply`.

pub(crate) mod key_file;
pub(crate) mod rotation;
pub(crate) mod warning;
