//! The result of processing a packet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use membership::id::NodeId;

use super::Reason;
use crate::object::kinds::domain::Encapsulation;
use crate::types::name::{DomainName, EndpointName, Vni};

/// The result of processing a packet. Frames are given as they leave; a sender may pad a short one with zeros.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Not Fabric's traffic: passed unchanged to the next program or the kernel.
    Pass,
    /// Delivered to a workload's port on this host.
    Deliver {
        domain: DomainName,
        endpoint: EndpointName,
        frame: Vec<u8>,
    },
    /// Sent through the tunnel to another host.
    Encapsulate {
        to: NodeId,
        vni: Vni,
        /// The local tunnel address.
        source: IpAddr,
        /// The remote tunnel address.
        destination: IpAddr,
        encapsulation: Encapsulation,
        /// The inner frame.
        frame: Vec<u8>,
    },
    /// Replicated to several receivers in a segment.
    Flood {
        vni: Vni,
        domain: DomainName,
        /// Endpoints of this host that get a copy.
        endpoints: BTreeSet<EndpointName>,
        /// The hosts that get a copy, each with the local and remote tunnel address.
        hosts: BTreeMap<NodeId, (IpAddr, IpAddr)>,
        encapsulation: Encapsulation,
        frame: Vec<u8>,
    },
    /// Sent on a provider network's VLAN.
    Vlan {
        vni: Vni,
        /// Endpoints of this host that get a copy too.
        endpoints: BTreeSet<EndpointName>,
        frame: Vec<u8>,
    },
    /// A reply is sent to the port that the packet came from.
    Reply(Vec<u8>),
    Drop {
        reason: Reason,
        /// The ICMP error for the sender, if any. It quotes the minimum that the specification allows.
        error: Option<Vec<u8>>,
    },
}

impl Verdict {
    /// A drop without an ICMP error.
    #[must_use]
    pub fn dropped(reason: Reason) -> Self {
        Self::Drop { reason, error: None }
    }
}
