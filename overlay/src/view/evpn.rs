//! What a host has learned by EVPN. It is local to that host, and never replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::types::name::Mac;

/// The routes of one VNI.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EvpnRoutes {
    /// From MAC/IP routes (type 2).
    pub machines: BTreeMap<Mac, Machine>,
    /// The VTEPs that want BUM frames (type 3).
    pub flood: BTreeSet<Ipv4Addr>,
}

/// A machine behind an external VTEP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub vtep: Ipv4Addr,
    /// It is empty if the switch announces only MAC addresses.
    pub addresses: BTreeSet<IpAddr>,
}
