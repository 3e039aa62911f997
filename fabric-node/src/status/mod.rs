//! The status report and its alarms.

pub(crate) mod encryption;
pub(crate) mod fleet;
pub(crate) mod neighbours;
pub(crate) mod path_ranking;
pub(crate) mod quarantined;
pub(crate) mod report;
pub(crate) mod sources;
pub(crate) mod unknown;
