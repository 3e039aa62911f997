//! What a host serves for the load balancers that have `nodes`.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;

use super::NodePort;

/// Where the host accepts connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listener {
    /// `None` for all of its own addresses.
    pub address: Option<IpAddr>,
    pub port: NodePort,
}

/// Where it forwards them. A backend is repeated by its weight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostService {
    /// The clients that may connect; `None` for all.
    pub source_ranges: Option<Vec<IpNet>>,
    /// For clients from outside, if those reach only this host's backends.
    pub local: Option<Vec<SocketAddr>>,
    /// For all other clients: an address of the load balancer, or else its backends.
    pub targets: Vec<SocketAddr>,
    /// How long a client keeps its backend; 0 if only its address decides.
    pub affinity_seconds: Option<u32>,
}
