//! The REST API: its JSON types ([`types`]), its interface to the daemon ([`backend`]), its routes, and its listeners
//! ([`serve`] on the unix socket, [`https`] for other hosts). The operations are implemented elsewhere.
//!
//! Start with [`types`], which scripts depend on.

pub mod backend;
pub(crate) mod disconnect;
pub(crate) mod reports;
pub mod routes;
pub(crate) mod server;

pub use fabric_client::types;

// Kept for compatibility with earlier releases.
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

/// Maximum size of a request or response body, in bytes.
pub const BODY_MAX: usize = 64 * 1024 * 1024;
