//! Tests the attached eBPF programs with traffic from the kernel's network stacks: two hosts in network namespaces on
//! one link, with workloads behind them. This covers what `BPF_PROG_TEST_RUN` cannot: actual redirects, GSO packets,
//! non-linear frames, and frames that it rejects. It also runs on the old kernels of `tests/kernels`.
//!
//! Needs root and iproute2.

#![expect(clippy::print_stdout, reason = "a test says what it does")]

#[path = "../rig/mod.rs"]
#[expect(dead_code, reason = "each suite uses a part of it")]
mod rig;

mod counter;
mod device;
mod host;
mod identity;
mod linux_vtep;
mod nested;
mod open_vswitch;
mod programs;
mod relay;
mod tables;
mod topology;
mod traffic;
mod tshark;
mod underlay;
mod workload;

mod bad_wire;
mod carriers;
mod container_router;
mod dissection;
mod forwarding;
mod gso;
mod interoperation;
mod multicast;
mod neighbours_on_hooks;
mod odd_frames;
mod other_kernels;
mod routed;
mod scale;
mod sizes;
