//! The [`types`] of Fabric's REST API, and a [`Client`] for it. `examples/watch.rs` shows its use.

mod address;
pub mod backup;
mod client;
mod compat;
mod error;
pub mod exit;
mod identity;
mod nodes;
mod requests;
mod stream;
#[cfg(test)]
mod tests;
pub mod types;
mod wallclock;
mod watch;

pub use hyper::Method;
pub use overlay::object::Kind;

pub use self::address::{API_PORT, Api, DEFAULT_SOCKET};
pub use self::client::{Chunks, Client, REQUEST_TIMEOUT};
pub use self::error::Error;
pub use self::requests::path_segment;
pub use self::watch::Watch;
