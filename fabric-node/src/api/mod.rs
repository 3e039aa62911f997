//! The REST API: its values ([`types`], [`changes`], [`version`], [`moment`], [`error`]), what it asks of the daemon ([`backend`]), its routes and how they
//! are served ([`serve`] on the unix socket, [`https`] to other hosts). Refuses to know how anything is done.
//!
//! Start with [`types`]: these shapes are the contract with scripts.

pub mod backend;
pub mod routes;
pub(crate) mod server;
pub mod types;

// Released paths.
pub use self::routes::openapi;
pub use self::server::https;
pub use self::server::refusals;
pub use self::server::unix as serve;
pub use self::types::anchors;
pub use self::types::ca;
pub use self::types::changes;
pub use self::types::error;
pub use self::types::kinds;
pub use self::types::moment;
pub use self::types::nodes;
pub use self::types::quarantine;
pub use self::types::upgrade;
pub use self::types::version;

/// Largest body of a request or of an answer that the other side accepts, in bytes.
pub const BODY_MAX: usize = 64 * 1024 * 1024;
