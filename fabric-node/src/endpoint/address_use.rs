//! Determines which of the IP addresses that this host has claimed from the anchors are still in use.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use membership::id::{NodeId, Scope};
use membership::record::{Fact, Key};
use overlay::fact::{AddressClaim, Content as _, FactKind};
use overlay::name::{DomainName, EndpointName};
use overlay::object::Kind;
use overlay::view::View;

use super::address_transfer::claimant;
use super::local::LocalEndpoints;

/// The address claims that this host publishes in a domain, indexed by the key that names the address.
#[derive(Debug, Default)]
pub(super) struct PublishedClaims {
    pub(super) claims: BTreeMap<String, AddressClaim>,
    /// Whether this software version cannot decode one of the claims. That claim could be for any address.
    is_partly_unreadable: bool,
}

impl PublishedClaims {
    pub(super) fn read(local: &LocalEndpoints, domain: &DomainName) -> Self {
        let (here, scope) = (local.membership.id(), Scope::Domain(domain.clone()));
        local
            .membership
            .read(|replica| Self::from_facts(replica.facts_from(&scope, here)))
    }

    fn from_facts<'a>(facts: impl Iterator<Item = &'a Fact>) -> Self {
        let mut all = Self::default();
        for fact in facts.filter(|fact| FactKind::AddressClaim.matches(&fact.key)) {
            match fact.body.as_ref().map(AddressClaim::decode) {
                Some(Ok(claim)) => drop(all.claims.insert(claim.claim.key.to_string(), claim)),
                Some(Err(_)) => all.is_partly_unreadable = true,
                None => {}
            }
        }
        all
    }

    /// Whether the claims include one on the address that `key` names. Also true if any claim cannot be decoded.
    pub(super) fn may_contain(&self, key: &str) -> bool {
        self.is_partly_unreadable || self.claims.contains_key(key)
    }
}

/// The records that decide which of this host's claimed addresses in a domain are in use. If a record cannot be
/// decoded, the addresses that depend on it count as in use.
#[derive(Debug)]
pub(super) struct AddressUse {
    published: PublishedClaims,
    pub(super) view: Option<View>,
    /// Whether the Domain object exists, even if it cannot be decoded.
    domain_exists: bool,
    /// The keys of the published claims that a later host of their endpoint has taken over.
    transferred: BTreeSet<String>,
    /// The members that cannot withdraw the port blocks of their deleted endpoints.
    absent: BTreeSet<NodeId>,
}

impl AddressUse {
    /// Reads what is needed to decide about the claims with these keys.
    pub(super) fn read(local: &LocalEndpoints, domain: &DomainName, keys: &[String]) -> Self {
        let (published, scope) = (PublishedClaims::read(local, domain), Scope::Domain(domain.clone()));
        // Any endpoint may have a port block that this host has claimed.
        let view = if keys.iter().any(|key| key.starts_with("ports:")) {
            local.views.read_endpoints(domain)
        } else {
            let endpoints = Vec::from_iter(
                published
                    .claims
                    .values()
                    .filter_map(|claim| claim.endpoint.parse().ok()),
            );
            local.views.endpoints(domain, &endpoints)
        };
        let key = Kind::Domain.key(domain);
        let is_there = local.membership.read(|replica| {
            let object = replica.intent(&Scope::Domain(domain.clone()), &key);
            object.is_some_and(|versions| versions.visible().body.is_some())
        });
        let is_transferred = |claim: &AddressClaim| {
            let key = claim.key();
            local.membership.read(|replica| {
                let newest = replica.facts_with_key(&scope, &key).max_by_key(|it| it.stamp);
                let other = newest.filter(|it| it.origin != local.membership.id());
                other.and_then(claimant).is_some_and(|it| it == claim.endpoint)
            })
        };
        let transferred = published.claims.iter().filter(|(_, claim)| is_transferred(claim));
        Self {
            transferred: transferred.map(|(key, _)| key.clone()).collect(),
            absent: local.membership.absent_members(),
            published,
            view,
            domain_exists: is_there,
        }
    }

    /// Returns those of the claims in `keys` whose address or SNAT port block nothing uses. Each comes with the key of
    /// the fact to withdraw, if this host publishes the claim.
    pub(super) fn unused(&self, keys: Vec<String>) -> Vec<(String, Option<Key>)> {
        let lists = self.view.iter().flat_map(|view| {
            let lists = view.edge.blocks.iter();
            lists.filter(|(name, ((_, host), _))| view.endpoints.contains_key(*name) || !self.absent.contains(host))
        });
        let blocks = BTreeSet::from_iter(lists.flat_map(|(_, (_, it))| &it.0).map(|it| it.claim_key()));
        let unused = keys
            .into_iter()
            .filter(|key| self.transferred.contains(key) || !self.uses(key) && !blocks.contains(key));
        unused
            .map(|key| {
                let fact_key = self.published.claims.get(&key).map(AddressClaim::key);
                (key, fact_key)
            })
            .collect()
    }

    /// The published claims whose address is in use, and for which `lacks` reports too few anchor signatures.
    pub(super) fn weak_claims(&self, lacks: impl Fn(&AddressClaim) -> bool) -> Vec<AddressClaim> {
        let published = self.published.claims.iter();
        let weak =
            published.filter(|(key, published)| lacks(published) && self.uses(key) && !self.transferred.contains(*key));
        weak.map(|(_, published)| published.clone()).collect()
    }

    /// Whether the claimed address that `key` names must be kept. That is so in three cases:
    ///
    /// * The endpoint that it was claimed for has the address.
    /// * That endpoint has lost its address, as when an anchor that signed the claim is removed. It may get this one
    ///   back.
    /// * The claim, or its Domain, Network or Endpoint, cannot be decoded.
    fn uses(&self, key: &str) -> bool {
        let Some(claim) = self.published.claims.get(key) else {
            return self.published.is_partly_unreadable;
        };
        let Some(view) = &self.view else {
            return self.domain_exists;
        };
        let is_unreadable = |kind, name: &str| view.unreadable.contains_key(&(kind, name.to_owned()));
        if is_unreadable(Kind::Endpoint, &claim.endpoint) || is_unreadable(Kind::Network, &claim.network) {
            return true;
        }
        let Ok(endpoint) = claim.endpoint.parse::<EndpointName>() else {
            return false;
        };
        let lacks = || {
            let subnets = view.subnets_without_address(&endpoint);
            subnets
                .into_iter()
                .any(|subnet| IpNet::V4(subnet).contains(&claim.address))
        };
        view.endpoints.get(&endpoint).is_some_and(|seen| {
            seen.spec.network.as_str() == &*claim.network && (seen.claimed.contains(&claim.address) || lacks())
        })
    }
}

#[cfg(test)]
mod tests {
    use membership::claim::Claim;
    use membership::hlc::Stamp;
    use membership::record::{Body, Digest, Dot, Intent, VersionVector};
    use overlay::address::claim_key;
    use overlay::cluster::Cluster;
    use overlay::manifest;

    use super::*;
    use crate::sim::fixture::red;

    /// The key under which `address` is claimed in the test network `lan`.
    fn key(address: &str) -> String {
        claim_key(&"lan".parse().expect("a name"), address.parse().expect("an address"))
    }

    fn fact(key: &Key, body: Option<Body>) -> Fact {
        Fact {
            origin: NodeId::of_key(&[1; 32]),
            scope: red(),
            epoch: 1,
            seq: 1,
            previous: Digest::default(),
            key: key.clone(),
            stamp: Stamp::default(),
            body,
        }
    }

    fn claim() -> Fact {
        let claim = Claim {
            scope: red(),
            key: key("10.0.0.7").into(),
            holder: NodeId::of_key(&[1; 32]),
            witnesses: Vec::new(),
        };
        let address_claim = AddressClaim {
            network: "lan".to_owned(),
            endpoint: "web".to_owned(),
            address: "10.0.0.7".parse().expect("an address"),
            claim,
        };
        fact(
            &address_claim.key(),
            Some(address_claim.encode().expect("within the size limit")),
        )
    }

    /// Builds a test domain in which the endpoint `web` has claimed 10.0.0.7. `objects` lists the kinds of objects that
    /// exist, and `unreadable` those that cannot be decoded.
    fn inputs(objects: &[&str], unreadable: &[&str]) -> AddressUse {
        inputs_with_validity(objects, unreadable, true)
    }

    /// Builds a test domain with one address claim, whose signatures are valid only if `counts` is true.
    fn inputs_with_validity(objects: &[&str], unreadable: &[&str], counts: bool) -> AddressUse {
        let object = |kind: &&str| {
            let text = match *kind {
                "Domain" => "{kind: Domain, name: red, spec: {}}",
                "Network" => "{kind: Network, domain: red, name: lan, spec: {subnets: [10.0.0.0/24], vni: 7}}",
                _ => "{kind: Endpoint, domain: red, name: web, spec: {network: lan}}",
            };
            let object = manifest::parse("test", text)
                .expect("a valid manifest")
                .remove(0)
                .object;
            let mut body = object.spec.encode();
            if unreadable.contains(kind) {
                body.version = u16::MAX;
            }
            let (key, dot) = (
                object.spec.kind().key(&object.name),
                Dot {
                    writer: NodeId::of_key(&[1; 32]),
                    counter: 1,
                },
            );
            let (context, stamp, author) = (VersionVector::default(), Stamp::default(), "alice".into());
            Intent {
                scope: red(),
                key,
                dot,
                context,
                stamp,
                author,
                body: Some(body),
            }
        };
        let (intents, fact): (Vec<_>, _) = (objects.iter().map(object).collect(), claim());
        let domain = "red".parse().expect("a name");
        let cluster = Cluster::default();
        AddressUse {
            view: View::of(&domain, &intents, [&fact], &cluster, &|_| counts.then_some(1)),
            published: PublishedClaims::from_facts([&fact].into_iter()),
            domain_exists: objects.contains(&"Domain"),
            transferred: BTreeSet::new(),
            absent: BTreeSet::new(),
        }
    }

    #[test]
    fn address_counts_as_in_use_if_its_records_cannot_be_decoded() {
        let all = ["Domain", "Network", "Endpoint"];
        assert!(inputs(&all, &[]).uses(&key("10.0.0.7")));
        assert!(!inputs(&all, &[]).uses(&key("10.0.0.8")), "this address is not claimed");
        for kind in all {
            assert!(inputs(&all, &[kind]).uses(&key("10.0.0.7")), "{kind}");
            let others: Vec<_> = all.into_iter().filter(|other| *other != kind).collect();
            assert!(!inputs(&others, &[]).uses(&key("10.0.0.7")), "{kind} is deleted");
        }
        let mut later = claim();
        later.body.as_mut().expect("the fact has a body").version = u16::MAX;
        let unreadable = AddressUse {
            published: PublishedClaims::from_facts([&later].into_iter()),
            ..inputs(&all, &[])
        };
        assert!(unreadable.uses(&key("10.0.0.7")), "a newer version wrote the claim");
        assert!(unreadable.published.may_contain(&key("10.0.0.7")));
    }

    #[test]
    fn address_with_invalid_claim_is_kept_while_its_endpoint_has_no_other() {
        let all = ["Domain", "Network", "Endpoint"];
        for counts in [true, false] {
            let address_use = inputs_with_validity(&all, &[], counts);
            assert!(address_use.uses(&key("10.0.0.7")), "{counts}");
            assert_eq!(address_use.weak_claims(|_| false), []);
            let weak = address_use.weak_claims(|_| true);
            assert_eq!(
                weak.iter().map(|said| said.address.to_string()).collect::<Vec<_>>(),
                ["10.0.0.7"]
            );
        }
        assert_eq!(
            inputs_with_validity(&["Domain", "Network"], &[], false).weak_claims(|_| true),
            []
        );
    }

    #[test]
    fn allocation_tries_the_endpoints_previous_address_first() {
        let view = inputs(&["Domain", "Network", "Endpoint"], &[]).view.expect("a domain");
        let (web, subnet) = ("web".parse().expect("a name"), "10.0.0.0/24".parse().expect("a subnet"));
        // An address in another subnet, the router address, and a usable address.
        let had = ["10.9.0.9", "10.0.0.1", "10.0.0.200"].map(|address| address.parse().expect("an address"));
        let first = view.candidates(&web, subnet, &had).next();
        assert_eq!(first, Some("10.0.0.200".parse().expect("an address")));
        assert_ne!(view.candidates(&web, subnet, &[]).next(), first);
    }

    #[test]
    fn address_counts_as_claimed_until_its_claim_is_withdrawn() {
        let (there, mut withdrawn) = (claim(), claim());
        withdrawn.body = None;
        assert!(PublishedClaims::from_facts([&there].into_iter()).may_contain(&key("10.0.0.7")));
        assert!(!PublishedClaims::from_facts([&there].into_iter()).may_contain(&key("10.0.0.8")));
        assert!(!PublishedClaims::from_facts([&withdrawn].into_iter()).may_contain(&key("10.0.0.7")));
    }
}
