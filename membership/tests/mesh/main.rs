//! Integration tests of real peers, and of connections from non-members.
#![expect(clippy::unwrap_used, reason = "test helpers may unwrap")]

mod anchors;
mod certificates;
mod clusters;
mod self_suspicion;
mod tombstones;
mod lab;
mod moving;
mod removal;
mod replicas;
mod restoring;
mod rotation;
mod sharing;
mod admission;
mod throughput;
mod versions;
