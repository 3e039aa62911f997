//! The parts of chains: legs, flow state, calling functions, their requests, and appliances.

pub(crate) mod appliance;
pub(crate) mod budget;
pub(crate) mod call;
pub(crate) mod context;
pub(crate) mod edit;
pub(crate) mod legs;
pub(crate) mod reply;
pub(crate) mod state;
pub(crate) mod transit;
