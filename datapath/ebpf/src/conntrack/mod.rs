//! Connection tracking, policy, the flow cache and their quotas.

pub(crate) mod connection;
pub(crate) mod counter;
pub(crate) mod events;
pub(crate) mod expectation;
pub(crate) mod flow;
pub(crate) mod fragment;
pub(crate) mod history;
pub(crate) mod limit;
pub(crate) mod policy;
pub(crate) mod quota;
mod rules;
#[expect(clippy::unnecessary_cast, reason = "the file predates the check")]
pub(crate) mod seal;
pub(crate) mod tracking;
