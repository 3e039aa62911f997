//! The limits that an admin sets for a domain.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Limits on what a domain may use. Each is unlimited if unset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct Quota {
    /// Networks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<u32>,
    /// Endpoints, including those of containers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoints: Option<u32>,
    /// The ingress and egress rules of all unprotected policies, as written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<u32>,
    /// The ports of all load balancers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load_balancer_ports: Option<u32>,
    /// Floating IPs.
    #[serde(rename = "floatingIPs", skip_serializing_if = "Option::is_none")]
    pub floating_ips: Option<u32>,
    /// Established connections on each host. New connections above it are dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
}

impl Quota {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
