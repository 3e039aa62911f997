//! Path probes, self-tests, counters and conntrack garbage collection.

pub(crate) mod audits;
pub(crate) mod conntrack_gc;
pub(crate) mod dns;
pub(crate) mod drops;
pub(crate) mod gateway;
pub(crate) mod history;
pub(crate) mod link_drops;
pub(crate) mod nat_gc;
pub(crate) mod observe;
pub(crate) mod offload_test;
pub(crate) mod poll;
pub(crate) mod probe;
pub(crate) mod quotas;
pub(crate) mod selftest;
