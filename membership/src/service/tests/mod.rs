//! Tests of a running node.

pub(crate) mod hostile;
