//! Cluster administration.

pub(crate) mod anchors;
pub(crate) mod ca;
pub(crate) mod recovery;
pub(crate) mod restamp;
pub(crate) mod upgrade;
pub(crate) mod users;
