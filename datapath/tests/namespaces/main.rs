//! Tests the datapath with real packets in network namespaces: two hosts joined by a veth, and a namespace per
//! workload. Needs root. Without it each test prints SKIPPED, or fails if `CI` or `FABRIC_REQUIRE_PRIVILEGED` is set.

mod bench;
mod calls;
mod device;
mod encryption;
mod flooding;
mod functions;
mod hitless_upgrade;
mod interface;
mod interference;
mod kills;
mod lab;
mod lifecycle;
mod load;
mod map_sizes;
mod migration;
mod namespace;
mod offload_test;
mod probes;
mod punts;
mod qemu;
mod reach;
mod ready;
mod routing;
mod scale;
mod survival;
mod tap;
mod uplinks;
mod verify;
mod wanted;
