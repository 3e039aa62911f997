//! Tests the reference model against the decision tables in its module docs. Labels such as `P9` name their rows.
//!
//! | module | covers |
//! |---|---|
//! | `port`, `neighbours` | frames from workloads |
//! | `underlay`, `geneve` | packets from the underlay |
//! | `routing` | the router |
//! | `connections`, `fragments`, `errors` | connection tracking, fragments and ICMP errors |
//! | `policy` | rule evaluation |
//! | `floods` | BUM frames |
//! | `identity` | group matching and destination address checks |

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod campus;
mod connections;
mod errors;
mod fabric;
mod floods;
mod fragments;
mod frames;
mod geneve;
mod identity;
#[path = "../lab/mod.rs"]
mod lab;
mod neighbours;
mod packets;
mod policy;
mod port;
mod routing;
mod underlay;
