//! The settings of a datapath.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use membership::id::NodeId;

/// Where the datapath lives.
#[derive(Debug, Clone)]
pub struct Config {
    /// A mounted bpf file system, or where to mount one; pins go under `fabric/<node id>/` in it.
    pub bpffs: PathBuf,
    /// Whose datapath it is.
    pub node: NodeId,
    /// Our tunnel addresses; the interfaces that carry them are the underlay interfaces.
    pub ipv4: Option<Ipv4Addr>,
    /// See `ipv4`.
    pub ipv6: Option<Ipv6Addr>,
    /// UDP port of VXLAN, the same on all hosts: there is no tunnel to a host with another one.
    pub port: u16,
    /// UDP port of Geneve, the same on all hosts (IANA: 6081).
    pub geneve_port: u16,
    /// VXLAN packets with reserved bits set are dropped, not only counted (RFC 7348 section 5 has them ignored).
    pub strict_vxlan: bool,
    /// The number of established connections that conntrack holds.
    pub connections: u32,
}
