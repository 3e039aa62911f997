//! The objects that describe virtual networks, and their compilation into each host's forwarding state. The crate has
//! no I/O, clock, randomness or `unsafe`, and builds on any operating system.
//!
//! A manifest is parsed into objects, which [`admission`] validates. Their replicated records form a [`view`], which
//! [`compile()`] turns into a [`forwarding::Forwarding`]. [`model`] specifies the datapath.
//! `deploy/guide/architecture.md` has the folder map.

pub mod admission;
mod compat;
pub mod compile;
pub mod forwarding;
pub mod function;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod manifest;
pub mod model;
pub mod object;
pub mod traffic;
mod types;
pub mod view;

// Re-exports that keep the module paths of earlier releases valid.
pub use self::admission::catalogue;
pub use self::compile::incremental as follow;
pub use self::forwarding::condition;
pub use self::types::address;
pub use self::types::name;
pub use self::types::prefix;
pub use self::types::subnet;
pub use self::view::cluster;
pub use self::view::fact;
pub use self::view::vni;

pub use compile::compile;
pub use types::{quantity, text};
