//! The checks and forwarding decisions that pipeline programs call.

pub(crate) mod answer;
pub(crate) mod group;
pub(crate) mod host_port;
pub(crate) mod martian;
pub(crate) mod origin;
pub(crate) mod provider;
pub(crate) mod related;
pub(crate) mod route;
pub(crate) mod sanity;
pub(crate) mod server;
pub(crate) mod switch;
