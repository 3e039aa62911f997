//! The commands of `fabricctl`.

pub(crate) mod anchor;
pub(crate) mod backup;
pub(crate) mod ca;
pub(crate) mod cluster;
mod console;
mod download;
mod encryption;
mod explain;
pub(crate) mod files;
pub(crate) mod health;
pub(crate) mod package;
pub(crate) mod pages;
mod pem_file;
mod report;
pub(crate) mod run;
pub(crate) mod user;
pub(crate) mod watch;
