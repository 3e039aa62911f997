//! The daemon `fabric-node` and its command line `fabricctl`: the only crate that knows all others, and nothing but
//! the wiring between them.
//!
//! Start at [`api`], then [`daemon`]. `deploy/guide/architecture.md` has the folder map.

pub mod api;
pub mod backup;
mod cluster;
pub mod cni;
pub mod config;
pub mod ctl;
pub mod daemon;
mod discovery;
mod display;
mod endpoint;
pub mod exit;
mod function;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod gateway;
mod metrics;
mod objects;
mod observe;
mod packages;
mod reconcile;
mod services;
#[cfg(test)]
mod sim;
mod status;
mod wallclock;
mod write_lock;

// Released paths.
pub use self::config::args as node_args;
