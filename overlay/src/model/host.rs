//! A modelled host: its tunnel endpoint, forwarding state and peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use membership::id::NodeId;

use crate::forwarding::Forwarding;
use crate::types::name::{DomainName, Vni};
use crate::view::fact::Vtep;

/// A host's configuration.
#[derive(Debug, Clone, Default)]
pub struct Host {
    pub vtep: Option<Vtep>,
    /// The forwarding state of each domain.
    pub domains: BTreeMap<DomainName, Forwarding>,
    /// The hosts to which there is currently no underlay route.
    pub unrouted: BTreeSet<NodeId>,
    /// Whether VXLAN headers with reserved bits set are dropped (T4).
    pub strict: bool,
}

impl Host {
    /// The local and remote address of the tunnel to another host, preferring IPv4. Both hosts must use the same UDP
    /// port.
    pub(super) fn tunnel_to(&self, theirs: &Vtep) -> Option<(IpAddr, IpAddr)> {
        let ours = self.vtep.as_ref().filter(|ours| ours.port == theirs.port)?;
        ours.path_to(theirs)
            .filter(|(source, destination)| source != destination)
    }

    /// The domain that has this VNI.
    pub(super) fn domain_of_vni(&self, vni: Vni) -> Option<&Forwarding> {
        let mut domains = self.domains.values();
        domains.find(|domain| domain.networks.values().any(|segment| segment.vni == vni))
    }

    /// The known hosts with this tunnel address. There is more than one only if their addresses conflict.
    pub(super) fn hosts_at(&self, source: IpAddr) -> impl Iterator<Item = NodeId> {
        let known = self.domains.values().flat_map(|domain| &domain.hosts);
        known
            .filter(move |(_, vtep)| self.tunnel_to(vtep).is_some_and(|(_, far)| far == source))
            .map(|(node, _)| *node)
    }
}
