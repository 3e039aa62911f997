//! What nodes announce and have learned by BGP and EVPN.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The routes of a gateway node that uses BGP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BgpNodeStatus {
    /// The node's name.
    pub name: String,
    /// The gateway's prefixes that the node offers to its routing daemon as a ready node.
    pub announced: Vec<String>,
    /// Those that it offers only as a last resort.
    pub standby: Vec<String>,
    /// The 32 shortest of its learned routes. Only admins see them.
    pub learned_routes: Vec<LearnedRoute>,
    /// The number of all its learned routes.
    pub learned_count: usize,
}

/// A route to the outside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LearnedRoute {
    /// The destination.
    pub prefix: String,
    /// Each as `via ADDRESS dev INTERFACE`; none if the destination is unreachable.
    pub next_hops: Vec<String>,
}

/// The routes of a network that uses EVPN.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct EvpnStatus {
    /// The hosts that have a port in the network.
    pub hosts: Vec<EvpnHost>,
    /// The external machines that any of them has learned.
    pub machines: Vec<ExternalMachine>,
}

/// A host as a VTEP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EvpnHost {
    /// Its name.
    pub name: String,
    /// The number of MAC addresses that it offers to its routing daemon.
    pub announced: usize,
    /// The number of external machines that it has learned.
    pub learned: usize,
    /// The external VTEPs to which it sends broadcasts.
    pub vteps: Vec<String>,
}

/// A machine behind an external VTEP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExternalMachine {
    /// Its MAC address.
    pub mac: String,
    /// The address of its VTEP.
    pub vtep: String,
    /// Its IP addresses, if the VTEP announces them.
    pub addresses: Vec<String>,
}
