//! Validates address claims.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use membership::claim::Claim;
use membership::hlc::Stamp;
use membership::id::{NodeId, Scope};
use membership::record::{Fact, Key};

use super::View;
use super::fact::{AddressClaim, Content, FactKind};
use crate::object::Kind;
use crate::types::address::claim_key;
use crate::types::name::{DomainName, EndpointName, NetworkName};

/// A verified address claim: the claiming host and the endpoint.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VerifiedClaim {
    stamp: Stamp,
    origin: NodeId,
    pub(crate) endpoint: EndpointName,
    /// The version of the latest anchor list that validates the claim.
    anchor_list: u64,
}

/// Returns the winning valid claim for each address of a domain. The later anchor list wins, then the newer claim: an
/// absent host cannot withdraw a claim that another has taken over.
///
/// `may_have` tells whether an endpoint can have an address in a network. Claims that fail it are ignored, so they
/// cannot displace the real holder.
pub(crate) fn winning_claims(
    domain: &DomainName,
    facts: &[&Fact],
    may_have: &dyn Fn(&EndpointName, &NetworkName) -> bool,
    verify: &dyn Fn(&Claim) -> Option<u64>,
) -> BTreeMap<(NetworkName, IpAddr), VerifiedClaim> {
    let mut held: BTreeMap<(NetworkName, IpAddr), VerifiedClaim> = BTreeMap::new();
    for (place, claim) in facts.iter().filter_map(|fact| read(domain, fact, may_have, verify)) {
        let best = held.entry(place).or_insert_with(|| claim.clone());
        if (claim.anchor_list, &claim) > (best.anchor_list, &*best) {
            *best = claim;
        }
    }
    held
}

fn read(
    domain: &DomainName,
    fact: &Fact,
    may_have: &dyn Fn(&EndpointName, &NetworkName) -> bool,
    verify: &dyn Fn(&Claim) -> Option<u64>,
) -> Option<((NetworkName, IpAddr), VerifiedClaim)> {
    if !FactKind::AddressClaim.matches(&fact.key) {
        return None;
    }
    let address_claim = AddressClaim::decode(fact.body.as_ref()?).ok()?;
    let network: NetworkName = address_claim.network.parse().ok()?;
    let endpoint: EndpointName = address_claim.endpoint.parse().ok()?;
    let claim = &address_claim.claim;
    let consistent = fact.key == address_claim.key()
        && claim.holder == fact.origin
        && claim.scope == Scope::Domain(domain.clone())
        && *claim.key == *claim_key(&network, address_claim.address);
    if !consistent || !may_have(&endpoint, &network) {
        return None;
    }
    let held = VerifiedClaim {
        stamp: fact.stamp,
        origin: fact.origin,
        endpoint,
        anchor_list: verify(claim)?,
    };
    Some(((network, address_claim.address), held))
}

/// Whether an endpoint is in this network. An endpoint that cannot be decoded may be in any.
pub(crate) fn is_in_network(view: &View, endpoint: &EndpointName, network: &NetworkName) -> bool {
    let seen = view.endpoints.get(endpoint);
    let is_unreadable = || view.unreadable.contains_key(&(Kind::Endpoint, endpoint.to_string()));
    seen.map_or_else(is_unreadable, |seen| seen.spec.network == *network)
}

/// Gives each endpoint at most one claimed address per subnet without a static one. Claims by the endpoint's current
/// host come first, then older claims. Claims for any endpoint's static address are ignored: configuration overrides
/// allocation.
pub(crate) fn assign(view: &mut View, held: BTreeMap<(NetworkName, IpAddr), VerifiedClaim>) {
    let fixed = static_addresses(view);
    let mut claims: Vec<((NetworkName, IpAddr), VerifiedClaim)> =
        held.into_iter().filter(|(at, _)| !fixed.contains(at)).collect();
    claims.sort_by(|(a_place, a), (b_place, b)| (a, a_place).cmp(&(b, b_place)));
    for same_host in [true, false] {
        for ((network, address), claim) in &claims {
            let Some(endpoint) = view.endpoints.get_mut(&claim.endpoint) else {
                continue;
            };
            let attached_host = endpoint.attachment.as_ref().map(|(node, _)| *node);
            if (attached_host == Some(claim.origin)) != same_host || endpoint.spec.network != *network {
                continue;
            }
            let seen = view.networks.get(network).filter(|it| it.spec.is_assignable(*address));
            let Some(subnet) = seen.and_then(|it| it.spec.subnet_of(*address)) else {
                continue;
            };
            if !endpoint.addresses().any(|other| subnet.contains(other)) {
                endpoint.claimed.push(*address);
            }
        }
    }
    for endpoint in view.endpoints.values_mut() {
        endpoint.claimed.sort_unstable();
    }
}

/// The endpoint named in an address claim, without verifying the claim.
pub(crate) fn claimant(fact: &Fact) -> Option<EndpointName> {
    if !FactKind::AddressClaim.matches(&fact.key) {
        return None;
    }
    let claim = AddressClaim::decode(fact.body.as_ref()?).ok()?;
    claim.endpoint.parse().ok()
}

/// The network and address that the key of an address claim names.
pub(crate) fn claimed_address(key: &Key) -> Option<(NetworkName, IpAddr)> {
    let (network, address) = key
        .name
        .split_once('/')
        .filter(|_| FactKind::AddressClaim.matches(key))?;
    Some((network.parse().ok()?, address.parse().ok()?))
}

fn static_addresses(view: &View) -> BTreeSet<(NetworkName, IpAddr)> {
    let endpoints = view.endpoints.values().map(|seen| &seen.spec);
    endpoints
        .flat_map(|spec| spec.addresses.iter().map(|address| (spec.network.clone(), *address)))
        .collect()
}

#[cfg(test)]
mod tests {
    use membership::record::{Digest, Dot, Intent, VersionVector};

    use super::*;
    use crate::manifest;
    use crate::view::cluster::Cluster;

    fn red() -> Scope {
        Scope::Domain("red".parse().unwrap())
    }

    fn host(number: u8) -> NodeId {
        NodeId::of_key(&[number; 32])
    }

    fn stamp(millis: u64) -> Stamp {
        Stamp { millis, logical: 0 }
    }

    fn object(text: &str) -> Intent {
        let object = manifest::parse("test", text).unwrap().remove(0).object;
        Intent {
            scope: red(),
            key: object.spec.kind().key(&object.name),
            dot: Dot {
                writer: host(9),
                counter: 1,
            },
            context: VersionVector::default(),
            stamp: stamp(1),
            author: "alice".into(),
            body: Some(object.spec.encode()),
        }
    }

    fn claim(origin: u8, endpoint: &str, millis: u64) -> Fact {
        let address = "10.0.0.7".parse().unwrap();
        let address_claim = AddressClaim {
            network: "lan".to_owned(),
            endpoint: endpoint.to_owned(),
            address,
            claim: Claim {
                scope: red(),
                key: claim_key(&"lan".parse().unwrap(), address).into(),
                holder: host(origin),
                witnesses: Vec::new(),
            },
        };
        Fact {
            origin: host(origin),
            scope: red(),
            epoch: 1,
            seq: 1,
            previous: Digest::default(),
            key: address_claim.key(),
            stamp: stamp(millis),
            body: Some(address_claim.encode().unwrap()),
        }
    }

    #[test]
    fn stale_claim_does_not_displace_a_valid_one() {
        let mut objects = vec![
            object("{kind: Domain, name: red, spec: {}}"),
            object("{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}"),
            object("{kind: Network, domain: red, name: other, spec: {subnets: [10.0.1.0/24], vni: 8}}"),
            object("{kind: Endpoint, domain: red, name: web, spec: {network: lan}}"),
        ];
        let facts = [claim(1, "former", 5), claim(2, "web", 8)];
        let of_web = |objects: &[Intent]| {
            let (domain, cluster) = ("red".parse().unwrap(), Cluster::default());
            let view = View::of(&domain, objects, &facts, &cluster, &|_| Some(1)).unwrap();
            view.endpoints[&"web".parse::<EndpointName>().unwrap()].claimed.len()
        };
        assert_eq!(of_web(&objects), 1, "the former holder is deleted");
        objects.push(object(
            "{kind: Endpoint, domain: red, name: former, spec: {network: other}}",
        ));
        assert_eq!(of_web(&objects), 1, "the former holder is on another network");
        objects.pop();
        objects.push(object(
            "{kind: Endpoint, domain: red, name: former, spec: {network: lan}}",
        ));
        assert_eq!(
            of_web(&objects),
            1,
            "the former holder is recreated, but its claim is older"
        );
    }

    /// A node that was once the only anchor can still sign claims under that old anchor list, with any timestamp.
    #[test]
    fn claim_signed_by_the_later_anchor_list_wins() {
        let objects = [
            object("{kind: Domain, name: red, spec: {}}"),
            object("{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}"),
            object("{kind: Endpoint, domain: red, name: web, spec: {network: lan}}"),
            object("{kind: Endpoint, domain: red, name: thief, spec: {network: lan}}"),
        ];
        let facts = [claim(1, "thief", 5), claim(2, "web", 8)];
        let (domain, cluster) = ("red".parse().unwrap(), Cluster::default());
        let has = |name: &str, list_of_thief: u64| {
            let verify = |claim: &Claim| Some(if claim.holder == host(1) { list_of_thief } else { 7 });
            let view = View::of(&domain, &objects, &facts, &cluster, &verify).unwrap();
            !view.endpoints[&name.parse::<EndpointName>().unwrap()]
                .claimed
                .is_empty()
        };
        assert!(has("web", 1) && !has("thief", 1));
        assert!(has("thief", 8) && !has("web", 8), "the older claim has the later list");
    }
}
