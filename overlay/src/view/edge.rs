//! A domain's edge as read from the replica: gateways, floating IPs and load balancers, and the hosts' facts about
//! them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;

use ipnet::IpNet;
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::record::{Fact, Intent, Key};
use serde::{Deserialize, Serialize};

use super::fact::{Content, FactError, FactKind};
pub use crate::compat::view_edge::*;
use crate::object::age::acquired_at;
use crate::object::{FloatingIPSpec, GatewaySpec, Kind, LoadBalancerSpec, Spec};
use crate::types::hash::Hash;
use crate::types::name::{DomainName, EndpointName};
use crate::types::prefix_index::PrefixIndex;

/// The first cluster version with these kinds and facts.
pub const SINCE: u16 = 5;
const FIRST_PORT: u16 = 1024;

/// A domain's gateways, floating IPs and load balancers, each oldest first, and its SNAT port blocks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EdgeView {
    pub gateways: BTreeMap<(Stamp, Label), GatewayView>,
    pub floating_ips: BTreeMap<(Stamp, Label), FloatingIPSpec>,
    pub balancers: BTreeMap<(Stamp, Label), Arc<LoadBalancerSpec>>,
    /// Each endpoint's latest port blocks, with their timestamp and publishing host. After a migration, the old host's
    /// list applies until the new host has copied it.
    pub blocks: BTreeMap<EndpointName, ((Stamp, NodeId), PortBlocks)>,
    /// Tunnel and advertised addresses of all nodes.
    pub node_addresses: Arc<BTreeSet<IpAddr>>,
}

/// A Gateway with its nodes resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayView {
    pub spec: GatewaySpec,
    /// The IDs of its nodes; `None` for one that is no member or has no tunnel address.
    pub nodes: Vec<Option<NodeId>>,
    /// An older gateway's prefix that overlaps one of its own.
    pub conflict: Option<ExternalOwner>,
}

/// An external prefix with its domain and gateway.
pub type ExternalOwner = (IpNet, DomainName, Label);

/// A host's fact: the SNAT ports of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PortBlocks(pub Vec<PortBlock>);

/// Consecutive ports of an SNAT address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortBlock {
    pub address: IpAddr,
    /// The first port.
    pub first: u16,
    /// The number of ports.
    pub size: u16,
    /// The block takes no new connections, and is released when its last one ends.
    pub retiring: bool,
}

/// A host's fact: whether a load balancer's local backends pass their health checks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Checks(pub BTreeMap<IpAddr, bool>);

/// A node's fact in the system scope: whether it is drained, so that other gateway nodes take precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drained(pub bool);

impl EdgeView {
    /// Reads a fact if it lists port blocks.
    pub fn read_fact(&mut self, fact: &Fact) -> Option<()> {
        let blocks =
            PortBlocks::decode(fact.body.as_ref().filter(|_| FactKind::PortBlocks.matches(&fact.key))?).ok()?;
        let (endpoint, rank) = (fact.key.name.parse().ok()?, (fact.stamp, fact.origin));
        if self.blocks.get(&endpoint).is_none_or(|(other, _)| *other < rank) {
            self.blocks.insert(endpoint, (rank, blocks));
        }
        Some(())
    }

    /// Leaves each block only in the newest list that has it. An absent host cannot withdraw its list, even if the
    /// blocks have been taken over.
    pub fn drop_superseded_blocks(&mut self) {
        let (mut newest_first, mut taken) = (Vec::from_iter(self.blocks.values_mut()), BTreeSet::new());
        newest_first.sort_by_key(|(rank, _)| Reverse(*rank));
        for (_, blocks) in newest_first {
            blocks.0.retain(|it| taken.insert((it.address, it.first, it.size)));
        }
    }

    /// The blocks of all endpoints.
    pub fn all_blocks(&self) -> impl Iterator<Item = &PortBlock> {
        self.blocks.values().flat_map(|(_, blocks)| &blocks.0)
    }

    /// Selects the unused port block claims that a host may keep in reserve: at most its share of each address's free
    /// blocks, so that other hosts can still allocate.
    #[must_use]
    pub fn spare_claims<'a>(&self, unused: &[&'a str], hosts: usize) -> Vec<&'a str> {
        let mut spare = Vec::new();
        for GatewayView { spec, .. } in self.gateways.values() {
            for address in spec.snat_addresses.iter() {
                let listed = self.all_blocks().filter(|it| it.address == *address).count();
                let free = usize::from(blocks_per_address(spec)).saturating_sub(listed);
                let prefix = format!("ports:{address}:");
                let own = unused.iter().filter(|key| key.starts_with(&prefix));
                spare.extend(own.take(free / hosts.max(1)));
            }
        }
        spare
    }
}

impl PortBlock {
    /// All blocks of a family in the order in which an endpoint tries them: address by address, each from a hashed
    /// position.
    pub fn candidates(gateway: &GatewaySpec, endpoint: &EndpointName, v4: bool) -> impl Iterator<Item = Self> + use<> {
        let hash = Hash::of("ports", &[endpoint.as_str()]).to_u64() as usize;
        let mut addresses: Vec<_> = gateway
            .snat_addresses
            .iter()
            .copied()
            .filter(|it| it.is_ipv4() == v4)
            .collect();
        let (size, start) = (gateway.block_size(), (hash >> 16) % addresses.len().max(1));
        addresses.rotate_left(start);
        let count = usize::from(blocks_per_address(gateway));
        addresses.into_iter().flat_map(move |address| {
            (0..count).map(move |step| Self {
                address,
                first: FIRST_PORT + ((hash % count + step) % count) as u16 * size,
                size,
                retiring: false,
            })
        })
    }

    /// The block as a range of socket addresses.
    #[must_use]
    pub fn ports(&self) -> RangeInclusive<SocketAddr> {
        (self.address, self.first).into()
            ..=(self.address, self.first.saturating_add(self.size.saturating_sub(1))).into()
    }

    /// Whether the block matches the gateway's SNAT addresses and block size.
    #[must_use]
    pub fn belongs_to(&self, gateway: &GatewaySpec) -> bool {
        self.size == gateway.block_size() && gateway.snat_addresses.contains(&self.address)
    }

    /// The key under which the block is claimed from the anchors.
    #[must_use]
    pub fn claim_key(&self) -> String {
        format!("ports:{}:{}+{}", self.address, self.first, self.size)
    }
}

impl PortBlocks {
    /// The key of the fact.
    #[must_use]
    pub fn key(endpoint: &EndpointName) -> Key {
        FactKind::PortBlocks.key(endpoint.as_str())
    }
}

impl Content for PortBlocks {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

impl Checks {
    /// The key of the fact.
    #[must_use]
    pub fn key(balancer: &Label) -> Key {
        FactKind::HealthChecks.key(balancer.as_str())
    }
}

impl Content for Checks {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

impl Drained {
    /// The key of the fact.
    #[must_use]
    pub fn key() -> Key {
        FactKind::Drained.key("drained")
    }
}

impl Content for Drained {
    fn check(&self) -> Result<(), FactError> {
        Ok(())
    }
}

fn blocks_per_address(gateway: &GatewaySpec) -> u16 {
    (u16::MAX - FIRST_PORT + 1) / gateway.block_size()
}

/// A gateway's age, domain and name, and its external prefixes.
pub(super) type GatewayPrefixes = ((Stamp, DomainName, Label), Vec<IpNet>);

pub(super) fn gateway(intent: &Intent) -> Option<GatewayPrefixes> {
    let (Scope::Domain(domain), (Kind::Gateway, name)) = (&intent.scope, Kind::of_key(&intent.key)?) else {
        return None;
    };
    let Ok(Spec::Gateway(spec)) = Spec::decode(Kind::Gateway, intent.body.as_ref()?) else {
        return None;
    };
    let prefixes = spec.external_prefixes().map(|(_, prefix)| prefix).collect();
    Some(((acquired_at(intent), domain.clone(), name), prefixes))
}

/// The gateways that lose an external address to an older one.
pub(super) fn conflicts(
    gateways: impl Iterator<Item = GatewayPrefixes>,
) -> BTreeMap<(DomainName, Label), ExternalOwner> {
    let (mut owners, mut conflicts) = (PrefixIndex::<(Stamp, DomainName, Label)>::default(), BTreeMap::new());
    for (gateway, prefixes) in BTreeMap::from_iter(gateways) {
        let overlaps = prefixes.iter().flat_map(|it| owners.overlapping(*it));
        let oldest = overlaps.min_by_key(|(_, owner)| *owner);
        match oldest.map(|(prefix, (_, domain, name))| (prefix, domain.clone(), name.clone())) {
            Some(owner) => drop(conflicts.insert((gateway.1, gateway.2), owner)),
            None => prefixes.iter().for_each(|it| owners.set(*it, gateway.clone(), true)),
        }
    }
    conflicts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_keeps_at_most_its_share_of_the_free_blocks() {
        let text = "{kind: Gateway, domain: red, name: out, spec: {router: core, mode: nat, nodes: [a], interface: ext0, \
                    nextHops: [203.0.113.1], snatAddresses: [203.0.113.10], portBlockSize: 8064}}";
        let object = crate::manifest::parse("test", text).unwrap().remove(0).object;
        let Spec::Gateway(spec) = object.spec else { panic!() };
        let blocks = Vec::from_iter(PortBlock::candidates(&spec, &object.name, true));
        let (mut edge, rank) = (EdgeView::default(), (Stamp::default(), NodeId::of_key(&[1; 32])));
        let gateway = GatewayView {
            spec,
            nodes: Vec::new(),
            conflict: None,
        };
        edge.gateways.insert((rank.0, object.name.clone()), gateway);
        edge.blocks
            .insert(object.name, (rank, PortBlocks(blocks[..2].to_vec())));
        let keys = Vec::from_iter(blocks[2..6].iter().map(PortBlock::claim_key));
        let unused = Vec::from_iter(keys.iter().map(String::as_str).chain(["lan/10.0.0.7"]));
        for (hosts, kept) in [(1, 4), (2, 3), (6, 1), (7, 0)] {
            assert_eq!(edge.spare_claims(&unused, hosts), unused[..kept], "{hosts} hosts");
        }
    }
}
