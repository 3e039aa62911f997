//! Netlink, namespaces and system calls.

pub(crate) mod allocator;
pub(crate) mod bpf_syscall;
pub(crate) mod capture;
pub(crate) mod devices;
mod dump;
pub(crate) mod events;
pub(crate) mod fdb;
pub(crate) mod file;
pub(crate) mod foreign_sockets;
pub(crate) mod grace;
pub(crate) mod host_routes;
pub(crate) mod link_counters;
pub(crate) mod links;
pub(crate) mod map_handle;
pub(crate) mod netlink;
pub(crate) mod netns;
pub(crate) mod nexthops;
pub(crate) mod nftables;
pub(crate) mod offload;
pub(crate) mod packet_socket;
pub(crate) mod qdisc;
pub(crate) mod raw_map;
pub(crate) mod routes;
pub(crate) mod routing_policy;
pub(crate) mod socket_filter;
pub(crate) mod tunnel;
pub(crate) mod vlan_veth;
