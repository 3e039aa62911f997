//! Packet access, maps and the per-CPU packet context.

pub(crate) mod address;
pub(crate) mod audit;
pub(crate) mod barrier;
#[expect(clippy::manual_is_multiple_of, reason = "the file predates the check")]
pub(crate) mod entry;
pub(crate) mod fields;
pub(crate) mod headers;
pub(crate) mod leg;
pub(crate) mod maps;
pub(crate) mod nat;
pub(crate) mod owner;
pub(crate) mod packet;
pub(crate) mod resizable;
pub(crate) mod sizing;
pub(crate) mod tail_call;
pub(crate) mod verdict;
pub(crate) mod walk;
#[expect(clippy::manual_is_multiple_of, reason = "the file predates the check")]
pub(crate) mod words;
