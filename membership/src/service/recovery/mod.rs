//! Recovery from a lost quorum, and from a damaged store. `ALGORITHM.md` explains why each is safe.

pub(crate) mod catch_up;
pub(crate) mod damaged_store;
pub(crate) mod quorum;
pub(crate) mod split;
pub(crate) mod superseded;
