//! The settings of a datapath.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use membership::id::{Label, NodeId};

/// The configuration of a host's datapath.
#[derive(Debug, Clone)]
pub struct Config {
    /// The bpffs mount point, which is mounted if needed. Pins go under `fabric/<node id>/` in it.
    pub bpffs: PathBuf,
    /// The ID of this node.
    pub node: NodeId,
    /// The local IPv4 tunnel address. The interfaces that have a tunnel address are the underlay interfaces.
    pub ipv4: Option<Ipv4Addr>,
    /// The local IPv6 tunnel address.
    pub ipv6: Option<Ipv6Addr>,
    /// UDP port of VXLAN. It must be the same on all hosts: no tunnel is set up to a host that uses another port.
    pub port: u16,
    /// UDP port of Geneve, the same on all hosts (IANA: 6081).
    pub geneve_port: u16,
    /// Drops VXLAN packets that have reserved bits set, instead of only counting them (RFC 7348 section 5 says to
    /// ignore the bits).
    pub strict_vxlan: bool,
    /// The number of established connections that conntrack holds.
    pub connections: u32,
    /// The interface of each physical network that provider networks may name.
    pub providers: BTreeMap<Label, String>,
}
