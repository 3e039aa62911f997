//! The VLAN settings of Networks and Endpoints.

use std::fmt;
use std::net::IpAddr;

use membership::id::Label;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::endpoint::Labels;
use crate::object::bounded::{Bounded, Ranged};

/// An IEEE 802.1Q VLAN ID.
pub type VlanId = Ranged<1, 4094>;

/// Puts a network's endpoints directly on one of the site's VLANs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Provider {
    /// The physical network, which each host maps to an interface under `[providers]`.
    #[schema(value_type = String)]
    pub name: Label,
    /// The VLAN ID; untagged if unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u16>)]
    pub vlan: Option<VlanId>,
    /// The site's routers, at most one per subnet.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub gateways: Bounded<IpAddr, 8>,
    /// The labels of the VLAN's other machines, and of all behind its routers, which selectors match.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    #[schema(value_type = std::collections::BTreeMap<String, String>)]
    pub labels: Labels,
}

/// A VLAN of a physical network. Only one Network may have it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProviderVlan {
    pub name: Label,
    /// 0 if untagged.
    pub tag: u16,
}

/// Makes an endpoint a subport: the workload of another endpoint reaches it with tagged frames.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Trunk {
    /// The endpoint whose interface carries the frames.
    #[schema(value_type = String)]
    pub parent: Label,
    /// The tag on that interface.
    #[schema(value_type = u16)]
    pub vlan: VlanId,
}

impl Provider {
    #[must_use]
    pub fn key(&self) -> ProviderVlan {
        ProviderVlan {
            name: self.name.clone(),
            tag: self.vlan.map_or(0, VlanId::get),
        }
    }
}

impl fmt::Display for ProviderVlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tag {
            0 => write!(f, "the untagged VLAN of {}", self.name),
            tag => write!(f, "VLAN {tag} of {}", self.name),
        }
    }
}
