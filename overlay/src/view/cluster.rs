//! Cluster-wide state that all views share: tunnel endpoints, node names and VNI owners.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::{Label, NodeId, Scope};
use membership::keyring::node_record;
use membership::record::{Fact, Intent};
use membership::replica::Replica;

use super::edge::{self, ExternalOwner};
use super::fact::{Content, FactKind, TunnelClaim, Vtep};
use super::vlan;
use super::vni::{Owner, Owners};
use crate::object::age::acquired_at;
use crate::object::vlan::ProviderVlan;
use crate::object::{Kind, NetworkSpec, Spec};
use crate::types::address::tunnel_claim_key;
use crate::types::name::Vni;

/// The cluster-wide inputs of a domain's view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cluster {
    /// Each host's tunnel endpoint. No two hosts share an address.
    pub hosts: BTreeMap<NodeId, Vtep>,
    /// Hosts that published another host's tunnel address, with that address and its owner. They are not in `hosts`.
    pub clashes: BTreeMap<NodeId, (IpAddr, NodeId)>,
    pub names: BTreeMap<NodeId, Label>,
    /// The network that owns each VNI. Views need only the VNIs that several networks have.
    pub vnis: Owners,
    /// The owner of each VLAN that several networks have.
    pub vlans: BTreeMap<ProviderVlan, Owner>,
    /// Tunnel and advertised addresses of all nodes.
    pub addresses: Arc<BTreeSet<IpAddr>>,
    /// Gateways, by domain and name, that lose an external address to an older one.
    pub gateway_conflicts: BTreeMap<(Label, Label), ExternalOwner>,
}

impl Cluster {
    /// Reads the facts of the system scope and the shown networks of all domains. The result serves the views of all
    /// domains until a Network, a [`Vtep`], a [`TunnelClaim`] or the membership changes. `verify` checks a claim's
    /// signatures.
    pub fn of<'a>(
        names: BTreeMap<NodeId, Label>,
        system: impl IntoIterator<Item = &'a Fact>,
        intents: impl IntoIterator<Item = &'a Intent>,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Self {
        let (system, intents) = (Vec::from_iter(system), Vec::from_iter(intents));
        let addresses = Arc::new(
            system
                .iter()
                .filter_map(|fact| node_addresses(fact))
                .flatten()
                .collect(),
        );
        let gateway_conflicts = edge::conflicts(intents.iter().filter_map(|it| edge::gateway(it)));
        let (hosts, clashes) = resolve_vteps(system, verify);
        let vlans = vlan::contested(intents.iter().copied().filter_map(vlan::requested));
        let vnis = Owners::of(intents.into_iter().filter_map(owner));
        Self {
            hosts,
            clashes,
            names,
            vnis,
            vlans,
            addresses,
            gateway_conflicts,
        }
    }

    /// Like [`Self::of`], but reads the records from the replica. `names` comes from the membership layer.
    #[must_use]
    pub fn from_replica(
        replica: &Replica,
        names: BTreeMap<NodeId, Label>,
        verify: &dyn Fn(&Claim) -> Option<u64>,
    ) -> Self {
        let scopes: Vec<&Scope> = replica.scopes().collect();
        let shown = scopes
            .iter()
            .flat_map(|scope| replica.intents(scope))
            .map(|(_, siblings)| siblings.visible());
        Self::of(names, replica.facts(&Scope::System), shown, verify)
    }
}

/// Resolves duplicate tunnel addresses, which would let one host impersonate another. A verified claim wins. The
/// earlier timestamp decides only for unclaimed addresses, because each host sets its own clock.
fn resolve_vteps<'a>(
    system: impl IntoIterator<Item = &'a Fact>,
    verify: &dyn Fn(&Claim) -> Option<u64>,
) -> (BTreeMap<NodeId, Vtep>, BTreeMap<NodeId, (IpAddr, NodeId)>) {
    let facts: Vec<&Fact> = system.into_iter().filter(|fact| fact.scope == Scope::System).collect();
    let mut vteps: Vec<(Stamp, NodeId, Vtep)> = facts.iter().filter_map(|fact| vtep(fact)).collect();
    vteps.sort_by_key(|(stamp, node, _)| (*stamp, *node));
    let (mut hosts, mut clashes) = (BTreeMap::new(), BTreeMap::new());
    let mut holders = claim_holders(&facts, &vteps, verify);
    for (_, node, vtep) in vteps {
        let holder = |address: IpAddr| holders.get(&address).copied().filter(|holder| *holder != node);
        let clash = vtep.addresses().find_map(|address| Some((address, holder(address)?)));
        match clash {
            Some(clash) => {
                clashes.insert(node, clash);
            }
            None => {
                holders.extend(vtep.addresses().map(|address| (address, node)));
                hosts.insert(node, vtep);
            }
        }
    }
    (hosts, clashes)
}

/// The holder of each claimed tunnel address. A claim counts only while its host publishes the address, so an abandoned
/// address is free before the anchors release it. If two claims verify, the later anchor list wins, then the older
/// claim, then the lower node ID.
fn claim_holders(
    facts: &[&Fact],
    published: &[(Stamp, NodeId, Vtep)],
    verify: &dyn Fn(&Claim) -> Option<u64>,
) -> BTreeMap<IpAddr, NodeId> {
    let ends = published
        .iter()
        .flat_map(|(_, node, vtep)| vtep.addresses().map(|address| (*node, address)));
    let ends: BTreeSet<(NodeId, IpAddr)> = ends.collect();
    let proven = facts.iter().filter_map(|fact| {
        let published = claim(fact).filter(|published| ends.contains(&(fact.origin, published.address)))?;
        let list = verify(&published.claim)?;
        Some((Reverse(list), fact.stamp, fact.origin, published.address))
    });
    let mut proven: Vec<(Reverse<u64>, Stamp, NodeId, IpAddr)> = proven.collect();
    proven.sort_unstable();
    let mut holders = BTreeMap::new();
    for (_, _, node, address) in proven {
        holders.entry(address).or_insert(node);
    }
    holders
}

/// Decodes a tunnel claim, if it matches the fact's key and origin.
fn claim(fact: &Fact) -> Option<TunnelClaim> {
    if !FactKind::TunnelClaim.matches(&fact.key) {
        return None;
    }
    let tunnel_claim = TunnelClaim::decode(fact.body.as_ref()?).ok()?;
    let claim = &tunnel_claim.claim;
    let consistent = fact.key == tunnel_claim.key()
        && claim.holder == fact.origin
        && claim.scope == Scope::System
        && *claim.key == *tunnel_claim_key(tunnel_claim.address);
    consistent.then_some(tunnel_claim)
}

fn node_addresses(fact: &Fact) -> Option<Vec<IpAddr>> {
    if let Some(node) = node_record(fact) {
        return Some(node.addresses.iter().map(|it| it.ip().to_canonical()).collect());
    }
    Some(vtep(fact)?.2.addresses().collect())
}

fn vtep(fact: &Fact) -> Option<(Stamp, NodeId, Vtep)> {
    if fact.key != Vtep::key() {
        return None;
    }
    Some((fact.stamp, fact.origin, Vtep::decode(fact.body.as_ref()?).ok()?))
}

pub(super) fn owner(intent: &Intent) -> Option<(Vni, Owner)> {
    network(intent).and_then(|(spec, owner)| Some((spec.vni?, owner)))
}

pub(super) fn network(intent: &Intent) -> Option<(NetworkSpec, Owner)> {
    let Scope::Domain(domain) = &intent.scope else {
        return None;
    };
    let (Kind::Network, network) = Kind::of_key(&intent.key)? else {
        return None;
    };
    let Ok(Spec::Network(spec)) = Spec::decode(Kind::Network, intent.body.as_ref()?) else {
        return None;
    };
    Some((
        spec,
        Owner {
            stamp: acquired_at(intent),
            domain: domain.clone(),
            network,
        },
    ))
}

#[cfg(test)]
mod tests {
    use membership::record::{Digest, Key};

    use super::*;

    fn host(number: u8) -> NodeId {
        NodeId::of_key(&[number; 32])
    }

    fn fact(origin: NodeId, millis: u64, key: Key, content: &impl Content) -> Fact {
        Fact {
            origin,
            scope: Scope::System,
            epoch: 1,
            seq: 1,
            previous: Digest::default(),
            key,
            stamp: Stamp { millis, logical: 0 },
            body: Some(content.encode().unwrap()),
        }
    }

    /// A host's VTEP fact.
    fn end(origin: NodeId, millis: u64, address: &str, underlay_mtu: u16) -> Fact {
        let vtep = Vtep {
            ipv4: Some(address.parse().unwrap()),
            ipv6: None,
            port: 4789,
            underlay_mtu,
        };
        fact(origin, millis, Vtep::key(), &vtep)
    }

    /// A tunnel claim fact that `origin` publishes and that names `holder`.
    fn claimed(origin: NodeId, millis: u64, address: &str, holder: NodeId) -> Fact {
        let address = address.parse().unwrap();
        let claim = Claim {
            scope: Scope::System,
            key: tunnel_claim_key(address).into(),
            holder,
            witnesses: Vec::new(),
        };
        let published = TunnelClaim { address, claim };
        fact(origin, millis, published.key(), &published)
    }

    /// Returns the hosts with a usable VTEP, and the conflicts as (loser, owner). Only claims of `proven` hosts verify.
    fn ends(facts: &[Fact], proven: &[NodeId]) -> (Vec<NodeId>, Vec<(NodeId, NodeId)>) {
        let verify = |claim: &Claim| proven.contains(&claim.holder).then_some(1);
        let cluster = Cluster::of(BTreeMap::new(), facts, [], &verify);
        let reversed = Cluster::of(BTreeMap::new(), facts.iter().rev(), [], &verify);
        assert_eq!(cluster, reversed, "the order of facts must not matter");
        let clashes = cluster.clashes.iter().map(|(node, (_, holder))| (*node, *holder));
        (cluster.hosts.keys().copied().collect(), clashes.collect())
    }

    const ADDRESS: &str = "192.0.2.1";

    #[test]
    fn backdated_vtep_cannot_take_a_claimed_address() {
        let (victim, hostile) = (host(1), host(2));
        let mut facts = vec![
            end(victim, 1000, ADDRESS, 1500),
            claimed(victim, 1001, ADDRESS, victim),
            end(hostile, 0, ADDRESS, 1500),
        ];
        assert_eq!(ends(&facts, &[victim]), (vec![victim], vec![(hostile, victim)]));
        // Another host's claim, or an unsigned one, does not help either.
        facts.push(claimed(hostile, 0, ADDRESS, victim));
        assert_eq!(ends(&facts, &[victim]), (vec![victim], vec![(hostile, victim)]));
        facts.pop();
        facts.push(claimed(hostile, 0, ADDRESS, hostile));
        assert_eq!(ends(&facts, &[victim]), (vec![victim], vec![(hostile, victim)]));
    }

    #[test]
    fn republished_vtep_keeps_its_claimed_address() {
        let (right, misconfigured) = (host(1), host(2));
        let again = [
            end(misconfigured, 5, ADDRESS, 1500),
            end(right, 9, ADDRESS, 9000),
            claimed(right, 2, ADDRESS, right),
        ];
        assert_eq!(ends(&again, &[right]), (vec![right], vec![(misconfigured, right)]));
    }

    #[test]
    fn oldest_unclaimed_vtep_wins_and_abandoned_address_is_free() {
        let (first, second) = (host(1), host(2));
        let mut facts = vec![end(second, 5, ADDRESS, 1500), end(first, 2, ADDRESS, 1500)];
        assert_eq!(ends(&facts, &[]), (vec![first], vec![(second, first)]));
        // The first host moves to another address, but has not released its claim yet.
        facts[1] = end(first, 7, "192.0.2.9", 1500);
        facts.push(claimed(first, 3, ADDRESS, first));
        let mut both = vec![first, second];
        both.sort();
        assert_eq!(ends(&facts, &[first]), (both, Vec::new()));
    }
}
