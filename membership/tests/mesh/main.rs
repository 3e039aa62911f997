//! Integration tests of real peers, and of connections from non-members.
#![expect(clippy::unwrap_used, reason = "test helpers may unwrap")]

mod admission;
mod anchors;
mod certificates;
mod clusters;
mod lab;
mod moving;
mod removal;
mod replicas;
mod restoring;
mod rotation;
mod self_suspicion;
mod sharing;
mod slow_join;
mod throughput;
mod tombstones;
mod versions;
