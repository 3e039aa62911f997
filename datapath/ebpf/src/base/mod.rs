//! Packet access, maps and the per-CPU packet context.

pub(crate) mod address;
pub(crate) mod audit;
pub(crate) mod entry;
pub(crate) mod fields;
pub(crate) mod headers;
pub(crate) mod leg;
pub(crate) mod maps;
pub(crate) mod nat;
pub(crate) mod owner;
pub(crate) mod packet;
pub(crate) mod tail_call;
pub(crate) mod verdict;
pub(crate) mod walk;
pub(crate) mod words;
