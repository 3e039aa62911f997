//! Validated names, numbers and addresses.

pub mod address;
pub(crate) mod hash;
pub mod name;
pub mod prefix;
pub mod subnet;
pub(crate) mod suggest;
pub mod text;
