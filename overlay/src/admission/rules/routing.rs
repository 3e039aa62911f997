//! Admission rules for routers and allowed addresses.

use super::Check;
use super::refusal::Rule;
use crate::admission::state::catalogue::Contents;
use crate::object::kinds::endpoint::Source;
use crate::object::kinds::router::Target;
use crate::object::{EndpointSpec, Kind, NetworkSpec, RouterSpec};
use crate::types::address::router_mac;
use crate::types::name::{EndpointName, NetworkName, RouterName};
use crate::types::subnet::Subnet;

impl Check<'_> {
    pub(super) fn router(&mut self, index: usize, name: &RouterName, given: &RouterSpec) {
        let after = self.after;
        for network in given.networks.iter() {
            if !after.networks.contains_key(network) {
                self.refuse(index, "spec.networks", Rule::NoNetwork(network.clone()));
            }
            let mut others = self
                .lookup
                .routers_of(network)
                .iter()
                .copied()
                .filter(|(other, _)| *other != name);
            if let Some((router, _)) = others.find(|(other, _)| self.is_blamed(index, (Kind::Router, other))) {
                let (network, router) = (network.clone(), router.clone());
                self.refuse(index, "spec.networks", Rule::NetworkJoined { network, router });
            }
        }
        let mac = router_mac(self.domain, name);
        let mut endpoints = given.networks.iter().flat_map(|it| self.lookup.endpoints_of(it));
        if let Some(&(endpoint, _)) = endpoints.find(|(_, spec)| spec.mac == Some(mac)) {
            let endpoint = endpoint.clone();
            self.refuse(index, "name", Rule::RouterMacTaken { mac, endpoint });
        }
        for rule in faults(given, after) {
            let is_overlap = matches!(rule, Rule::JoinsOverlap(..));
            self.refuse(index, if is_overlap { "spec.networks" } else { "spec.routes" }, rule);
        }
    }

    /// Refuses a network change that would invalidate its router. Routers in the same apply are checked separately.
    pub(super) fn check_affected_routers(&mut self, index: usize, network: &NetworkName) {
        let (before, after) = (self.before, self.after);
        let lookup = self.lookup.clone();
        for &(router, spec) in lookup.routers_of(network) {
            let given = self.positions.contains_key(&(Kind::Router, router));
            let new_faults = || match given || !faults(spec, before).is_empty() {
                true => Vec::new(),
                false => faults(spec, after).iter().map(Rule::to_string).collect(),
            };
            for why in self.router_faults.entry(router).or_insert_with(new_faults).clone() {
                let router = router.clone();
                self.refuse(index, "spec.subnets", Rule::BreaksRouter { router, why });
            }
        }
    }

    /// Checks an endpoint's `allowedAddresses`.
    pub(super) fn allowed_addresses(
        &mut self,
        index: usize,
        name: &EndpointName,
        given: &EndpointSpec,
        network: &NetworkSpec,
    ) {
        for &prefix in given.allowed_addresses.iter() {
            let source = Source(prefix);
            // The router keeps its address within a wider prefix, but earlier releases ignore such a prefix.
            let is_exclusive = prefix.host_address().is_some() || self.catalogue.disjoint_subnets;
            if let Some((gateway, subnet)) = network.router_address_in(prefix).filter(|_| is_exclusive) {
                let rule = Rule::SourceOfGateway {
                    prefix: source,
                    gateway,
                    subnet,
                };
                self.refuse(index, "spec.allowedAddresses", rule);
                continue;
            }
            let others = self
                .catalogue
                .exclusive_sources
                .then(|| self.lookup.endpoints_of(&given.network));
            let others = others.into_iter().flatten().copied();
            let mut same = others.filter(|(other, spec)| *other != name && spec.allowed_addresses.contains(&prefix));
            let same = same.find(|(other, _)| self.is_blamed(index, (Kind::Endpoint, other)));
            let allowed = same.map(|(endpoint, _)| Rule::SourceTaken {
                prefix: source,
                endpoint: endpoint.clone(),
            });
            let own = || {
                let address = prefix.host_address()?;
                let endpoint = self.holder(index, name, &given.network, address)?;
                Some(Rule::AddressTaken { address, endpoint })
            };
            if let Some(rule) = allowed.or_else(own) {
                self.refuse(index, "spec.allowedAddresses", rule);
            }
        }
    }
}

/// Checks the subnets of a router's networks against each other and against its static routes.
fn faults(router: &RouterSpec, contents: &Contents) -> Vec<Rule> {
    let networks = router.networks.iter();
    let mut subnets: Vec<(&NetworkName, Subnet)> = networks
        .filter_map(|name| Some((name, contents.networks.get(name)?)))
        .flat_map(|(name, (spec, _))| spec.subnets.iter().map(move |subnet| (name, *subnet)))
        .collect();
    // A subnet sorts directly before those that it contains.
    subnets.sort_by_key(|(_, subnet)| (subnet.net().network(), subnet.net().prefix_len()));
    let owned = |(network, subnet): (&NetworkName, Subnet)| (network.clone(), subnet);
    let overlaps = subnets.windows(2).filter(|pair| pair[0].1.overlaps(pair[1].1));
    let mut faults = Vec::from_iter(overlaps.map(|pair| Rule::JoinsOverlap(owned(pair[0]), owned(pair[1]))));
    subnets.retain(|(network, subnet)| !contents.networks[*network].0.unrouted_subnets.contains(subnet));
    for (&prefix, target) in router.routes.iter() {
        if let Some((network, _)) = subnets.iter().find(|(_, subnet)| subnet.net() == prefix.net()) {
            let network = (*network).clone();
            faults.push(Rule::RouteConnected { prefix, network });
        }
        let Target::Via(hops) = target else { continue };
        for &address in hops.iter() {
            match subnets.iter().find(|(_, subnet)| subnet.contains(address)) {
                None => faults.push(Rule::HopOutside { hop: address, prefix }),
                Some(&(network, subnet)) => {
                    let unusable = contents.networks[network].0.check_assignable(subnet, address).err();
                    faults.extend(unusable.map(|why| Rule::AddressUnusable { address, subnet, why }));
                }
            }
        }
    }
    faults
}
