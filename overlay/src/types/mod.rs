//! Validated names, numbers and addresses.

pub mod address;
pub(crate) mod dns_name;
pub(crate) mod hash;
pub mod name;
pub mod prefix;
pub(crate) mod prefix_index;
pub mod quantity;
pub(crate) mod range;
pub mod subnet;
pub(crate) mod suggest;
pub mod text;
