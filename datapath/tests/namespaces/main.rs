//! Tests the datapath with real packets in network namespaces: two hosts joined by a veth, and a namespace per
//! workload. Needs root.

#[path = "../rig/mod.rs"]
#[expect(dead_code, reason = "each suite uses a part of it")]
mod rig;

mod bench;
mod calls;
mod device;
mod dns_answers;
mod encryption;
mod flooding;
mod functions;
mod hitless_upgrade;
mod interface;
mod interference;
mod kills;
mod lab;
mod lifecycle;
mod map_sizes;
mod migration;
mod offload_test;
mod probes;
mod punts;
mod qemu;
mod reach;
mod ready;
mod routing;
mod scale;
mod tap;
mod turns;
mod uplinks;
mod verify;
mod wanted;
