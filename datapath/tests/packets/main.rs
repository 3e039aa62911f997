//! Packet tests: run the eBPF programs with `BPF_PROG_TEST_RUN` on frames built by etherparse. Most tests are tables of
//! description, frame and expected outcome. The verdict, output frame, mark and all drop counters are checked after
//! every packet.
//!
//! `BPF_PROG_TEST_RUN` hides a redirect's target and supports neither non-linear frames nor real GSO packets. The
//! tables of `from_endpoint`, `from_underlay`, `geneve` and `encapsulation` therefore also run over real interfaces
//! (`devices.rs`), and the wire tests cover the rest.
//!
//! Needs root.

#![expect(clippy::unwrap_used, reason = "a test panics where it fails")]

#[path = "../rig/mod.rs"]
#[expect(dead_code, reason = "each suite uses a part of it")]
mod rig;

mod clock;
mod devices;
mod differential;
mod fate;
mod fixtures;
mod frames;
mod harness;
mod linear;
mod sniffer;
mod state;

mod chain;
mod connections;
mod documents;
mod encapsulation;
mod errors;
mod flood_bounds;
mod floods;
mod flows;
mod from_endpoint;
mod from_underlay;
mod geneve;
mod hooks;
mod hour;
mod megaflows;
mod neighbours;
mod observation;
mod oddities;
mod outer;
mod probes;
mod punts;
mod quotas;
mod recycled;
mod router;
mod routes;
mod rules;
mod senders;
mod share_of_flows;
mod shares;
mod sources;
mod steps;
mod truncation;
mod unknown;
