//! The daemon `fabric-node` and the programs that are installed with it. This crate wires the others together and is the
//! only one that depends on all of them.
//!
//! Start at [`api`], then [`daemon`]. `deploy/guide/architecture.md` has the folder map.

pub mod api;
mod blocking;
mod changes;
mod cluster;
pub mod cni;
mod compat;
pub mod config;
mod context;
pub mod ctl;
pub mod daemon;
mod discovery;
mod display;
mod encryption;
mod endpoint;
mod etcd;
mod etcd_store;
mod function;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gateway;
mod locks;
mod metrics;
mod objects;
mod observe;
mod packages;
mod private_file;
mod reconcile;
mod retained;
mod rpc;
mod services;
mod shares;
#[cfg(test)]
mod sim;
mod status;
mod tasks;
mod wallclock;
mod write_lock;

// Kept for compatibility with earlier releases.
pub use fabric_client::{backup, exit};

pub use self::blocking::runtime;
pub use self::config::args as node_args;
