//! Cluster membership, failure detection, replication and consensus.
//!
//! Start at [`record`], then [`replica`], then [`sync`]; `ALGORITHM.md` explains why replicas converge. Then read
//! [`service`], the running peer, and its transport, `mesh`.
//!
//! `deploy/guide/architecture.md` has the folder map.

mod compat;
mod consensus;
mod counter;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod id;
mod join;
mod liveness;
mod mesh;
pub mod pki;
pub mod record;
pub mod replica;
pub mod service;
#[cfg(test)]
mod sim;
pub mod store;
pub mod sync;
mod task;
pub mod timer;
mod wallclock;
pub mod wire;

// Re-exports that keep the module paths of earlier releases.
pub use self::compat::root::*;
pub use self::consensus::claim;
pub use self::consensus::config_change;
pub use self::join::renewal_schedule as renewal;
pub use self::join::token;
pub use self::pki::identity;
pub use self::record::batch;
pub use self::record::hlc;
pub use self::record::keyring;
pub use self::record::node;
pub use self::record::signed;
pub use self::replica::gc as collect;
pub use self::replica::history;
pub use self::replica::writer as author;
