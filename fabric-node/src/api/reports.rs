//! What hosts report to each other for the status of gateways.

use std::collections::BTreeMap;

use ipnet::IpNet;
use membership::id::Label;
use serde::{Deserialize, Serialize};

use super::types::edge::{EndpointPorts, GatewayNode};

/// A gateway as one host sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) domain: Label,
    pub(crate) gateway: Label,
    /// This host answers for the external addresses.
    pub(crate) announces: bool,
    /// The node that this host sends through, if that works.
    pub(crate) active: Option<String>,
    pub(crate) nodes: Vec<GatewayNode>,
    pub(crate) problem: Option<String>,
    pub(crate) ports: Vec<EndpointPorts>,
}

/// A node's routes for all its gateways.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BgpReport {
    /// Each prefix with whether the node is ready for it.
    pub(crate) announced: BTreeMap<IpNet, bool>,
    pub(crate) table: u32,
    /// For IPv6 and IPv4.
    pub(crate) has_router: [bool; 2],
    pub(crate) has_default: [bool; 2],
    /// Some of the learned routes.
    pub(crate) learned: Vec<(IpNet, Vec<String>)>,
    pub(crate) learned_count: usize,
}
