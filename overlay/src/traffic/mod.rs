//! A domain's traffic history, and what follows from it: [`propose`] writes the policies that allow it, and [`Replay`]
//! evaluates any policies against it.

mod history;
mod network_policies;
mod policy;
mod propose;
mod replay;
mod security_policies;
mod summary;
mod yaml;

pub use self::history::{Builder, Connection, End, Evidence, History, Id, Record, Workload};
pub use self::propose::{Format, Proposal, ProposeError, propose};
pub use self::replay::{Replay, RuleId};
