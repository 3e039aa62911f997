//! Plans a valid change: what else it deletes, the order of its writes, and its warnings.

pub mod delete;
pub mod dns_names;
pub mod hazards;
pub mod order;
pub mod selectors;
