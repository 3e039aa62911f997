//! The status of gateways and load balancers.

use overlay::forwarding::backends::BackendState;
use overlay::forwarding::edge::NodeState;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A node of a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GatewayNode {
    /// Its name.
    pub name: String,
    /// `ready`, `drained`, `stopped` (its daemon is down), `down` or `unreachable`.
    pub state: String,
}

impl GatewayNode {
    /// `None` for a state that a later release has added.
    pub fn state(&self) -> Option<NodeState> {
        NodeState::from_name(&self.state)
    }
}

/// An endpoint's SNAT ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndpointPorts {
    /// Its name.
    pub endpoint: String,
    /// Ports of open connections.
    pub used: usize,
    /// Ports in its blocks; 0 in mode `host`.
    pub allocated: usize,
    /// It ran out of ports within the last minute.
    pub exhausted: bool,
}

/// A backend of a load balancer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackendStatus {
    /// Its endpoint's name.
    pub endpoint: String,
    /// Its address.
    pub address: String,
    /// Its state.
    pub state: BackendState,
}
