//! The commands of `fabricctl`.

pub(crate) mod anchor;
pub(crate) mod backup;
pub(crate) mod ca;
pub(crate) mod cluster;
mod console;
mod encryption;
mod explain;
pub(crate) mod files;
pub(crate) mod health;
mod package;
pub(crate) mod pages;
pub(crate) mod run;
pub(crate) mod user;
pub(crate) mod watch;
