//! The listeners of the API.

pub(crate) mod connections;
pub(crate) mod handshakes;
pub mod https;
pub mod refusals;
pub mod unix;
