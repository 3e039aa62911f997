//! Checks the given objects against the state that the apply would produce. An existing conflict between two stored
//! objects blocks neither other changes nor reapplying those objects unchanged.

mod address_sets;
mod addressing;
mod affected;
mod balancer_fields;
pub(super) mod chains;
pub(super) mod edge;
pub(super) mod edge_fault;
mod evpn;
mod gateway_fields;
pub mod privilege;
pub mod quota;
pub mod refusal;
mod routing;
mod vlan;
mod workloads;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use membership::id::Label;

use self::refusal::{Refusal, Rule};
use crate::admission::BODY_MAX;
use crate::admission::state::catalogue::{Catalogue, Contents};
use crate::admission::state::holders::AssignedAddress;
use crate::admission::state::lookup::Lookup;
use crate::object::domain::Encapsulation;
use crate::object::kinds::endpoint::Addresses;
use crate::object::{EndpointSpec, Kind, NetworkSpec, Object, Spec};
use crate::types::address::router_mac;
use crate::types::name::{DomainName, EndpointName, NetworkName, RouterName, Vni};
use crate::view::vni::Owners;

/// Checking stops after this many refusals.
const REFUSALS_MAX: usize = 100;

/// The inputs and collected refusals of one domain's check.
struct Check<'a> {
    domain: &'a DomainName,
    before: &'a Contents,
    after: &'a Contents,
    /// Indexes of `after`.
    lookup: Rc<Lookup<'a>>,
    /// The first given network with each explicit VNI, and its index.
    given_vnis: BTreeMap<Vni, (usize, &'a NetworkName)>,
    /// The faults that changes of networks cause in each stored router.
    router_faults: BTreeMap<&'a RouterName, Vec<String>>,
    vnis: &'a Owners,
    catalogue: &'a Catalogue,
    /// The index of each given object.
    positions: BTreeMap<(Kind, &'a Label), usize>,
    refusals: Vec<Refusal>,
}

pub(super) fn check(
    domain: &DomainName,
    before: &Contents,
    after: &Contents,
    part: &[(usize, &Object)],
    vnis: &Owners,
    catalogue: &Catalogue,
) -> Vec<Refusal> {
    let given_vnis = part.iter().rev().filter_map(|(index, it)| match &it.spec {
        Spec::Network(spec) => Some((spec.vni?, (*index, &it.name))),
        _ => None,
    });
    let mut check = Check {
        domain,
        before,
        after,
        lookup: Rc::new(Lookup::new(after)),
        given_vnis: given_vnis.collect(),
        router_faults: BTreeMap::new(),
        vnis,
        catalogue,
        refusals: Vec::new(),
        positions: part.iter().map(|(index, it)| ((it.kind(), &it.name), *index)).collect(),
    };
    for &(index, object) in part {
        if check.refusals.len() >= REFUSALS_MAX {
            break;
        }
        if after.spec.is_none() {
            check.refuse(index, "domain", Rule::NoDomain(domain.clone()));
        }
        let after = check.after.get(object.kind(), &object.name);
        if after == check.before.get(object.kind(), &object.name) {
            continue;
        }
        let size = after.map_or(0, |spec| spec.encode().bytes.len());
        if size > BODY_MAX {
            match &object.spec {
                // A full one fits a large record.
                Spec::AddressSet(_) => {}
                Spec::Endpoint(spec) if spec.metadata.as_ref().is_some_and(|it| !it.user_data.is_empty()) => {
                    check.refuse(index, "spec.metadata.userData", Rule::UserDataTooLarge(size));
                }
                _ => check.refuse(index, "spec", Rule::TooLarge(size)),
            }
        }
        match &object.spec {
            Spec::Domain(_) if object.name != *domain => {
                check.refuse(index, "domain", Rule::DomainOfDomain(object.name.clone()));
            }
            Spec::Domain(given) if given.encapsulation == Encapsulation::Geneve && !given.encryption.is_none() => {
                check.refuse(index, "spec.encryption", Rule::EncryptedGeneve);
            }
            Spec::Domain(given) => {
                check.stretched_domain(index, given);
                check.unencrypted_providers(index, given);
            }
            Spec::Network(given) => check.network(index, &object.name, given),
            Spec::Endpoint(given) => check.endpoint(index, &object.name, given),
            Spec::Router(given) => {
                check.router(index, &object.name, given);
                check.routed_providers(index, given);
            }
            Spec::AddressSet(given) => check.address_set(index, &object.name, given),
            Spec::SecurityPolicy(given) => check.address_set_references(index, given),
            Spec::Gateway(_) | Spec::FloatingIP(_) | Spec::LoadBalancer(_) | Spec::Function(_) | Spec::Chain(_) => {}
        }
    }
    check.refusals
}

impl Check<'_> {
    fn refuse(&mut self, index: usize, path: impl Into<String>, rule: Rule) {
        self.refusals.push(Refusal::new(index, path, rule));
    }

    /// Whether the object at `index` is blamed for a conflict with `other`. Within one apply, the later object is.
    fn is_blamed(&self, index: usize, other: (Kind, &Label)) -> bool {
        self.positions.get(&other).is_none_or(|other| *other < index)
    }

    fn network(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        if self.catalogue.disjoint_subnets {
            self.overlaps(index, name, given);
        }
        self.subnet_lists(index, given);
        self.dhcp_routes(index, given);
        self.metadata_address(index, given);
        self.vni(index, name, given);
        self.evpn(index, given);
        self.provider(index, name, given);
        self.router_addresses(index, name, given);
        self.allocation_ranges(index, given);
        self.check_removed_subnets(index, name, given);
        self.check_affected_routers(index, name);
        self.dns(index, given);
    }

    fn overlaps(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        for (position, &mine) in given.subnets.iter().enumerate() {
            let others = self.lookup.subnets(mine.net());
            let blamed = others.filter(|(other, _)| *other != name && self.is_blamed(index, (Kind::Network, other)));
            let mut found = Vec::from_iter(blamed.take(REFUSALS_MAX));
            found.sort_by_key(|(other, _)| *other);
            found.dedup_by_key(|(other, _)| *other);
            for (other, theirs) in found {
                let rule = Rule::SubnetOverlap {
                    mine,
                    theirs,
                    network: other.clone(),
                };
                self.refuse(index, format!("spec.subnets[{position}]"), rule);
            }
        }
    }

    fn vni(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        let Some(vni) = given.vni else {
            if self
                .after
                .networks
                .get(name)
                .is_some_and(|(spec, _)| spec.vni.is_none())
            {
                self.refuse(index, "spec.vni", Rule::NoVniLeft);
            }
            return;
        };
        if self
            .before
            .networks
            .get(name)
            .is_some_and(|(stored, _)| stored.vni == Some(vni))
        {
            return;
        }
        let elsewhere = self.vnis.other_owner(vni, self.domain, name);
        let stored = elsewhere
            .filter(|owner| !self.releases_vni(owner, vni))
            .map(|o| (o.domain.clone(), o.network.clone()));
        let earlier = self.given_vnis.get(&vni).filter(|(other, _)| *other < index);
        let beside = earlier.map(|(_, other)| (self.domain.clone(), (*other).clone()));
        if let Some((domain, network)) = stored.or(beside) {
            self.refuse(index, "spec.vni", Rule::VniTaken { vni, domain, network });
        }
    }

    /// Whether this apply moves the VNI's current owner to another VNI.
    fn releases_vni(&self, owner: &crate::view::vni::Owner, vni: Vni) -> bool {
        let network = self.after.networks.get(&owner.network);
        owner.domain == *self.domain && network.is_some_and(|(spec, _)| spec.vni != Some(vni))
    }

    /// Refuses to remove a subnet whose addresses are in use. Endpoints in the same apply are checked separately.
    fn check_removed_subnets(&mut self, index: usize, name: &NetworkName, given: &NetworkSpec) {
        let Some((old, _)) = self
            .before
            .networks
            .get(name)
            .filter(|(old, _)| old.subnets != given.subnets)
        else {
            return;
        };
        let mut used = self.addresses_in_use(name);
        used.retain(|(_, address)| old.subnet_of(*address).is_some() && given.subnet_of(*address).is_none());
        if !used.is_empty() {
            self.refuse(index, "spec.subnets", Rule::AddressesInUse(used));
        }
    }

    /// The claimed addresses in a network, and the static ones of the endpoints that are not in this apply.
    fn addresses_in_use(&self, name: &NetworkName) -> Vec<(EndpointName, IpAddr)> {
        let is_given = |endpoint: &EndpointName| self.positions.contains_key(&(Kind::Endpoint, endpoint));
        let fixed = self.lookup.endpoints_of(name).iter().copied();
        let fixed = fixed.filter(|(endpoint, _)| !is_given(endpoint));
        let fixed = fixed.flat_map(|(endpoint, spec)| spec.addresses.iter().map(move |a| (endpoint.clone(), *a)));
        let claimed = self.after.claimed.range((name.clone(), IpAddr::from([0; 4]))..);
        let claimed = claimed
            .take_while(|((network, _), _)| network == name)
            .filter(|(_, holder)| self.after.endpoints.get(*holder).is_some_and(|it| it.network == *name));
        let claimed = claimed.map(|((_, address), holder)| (holder.clone(), *address));
        fixed.chain(claimed).collect()
    }

    fn endpoint(&mut self, index: usize, name: &EndpointName, given: &EndpointSpec) {
        let after = self.after;
        if let Some(stored) = self
            .before
            .endpoints
            .get(name)
            .filter(|stored| stored.network != given.network)
        {
            let rule = Rule::NetworkFixed(stored.network.clone());
            return self.refuse(index, "spec.network", rule);
        }
        let Some((network, _)) = after.networks.get(&given.network) else {
            return self.refuse(index, "spec.network", Rule::NoNetwork(given.network.clone()));
        };
        self.mac(index, name, given);
        self.allowed_macs(index, name, given);
        self.binding(index, given);
        self.trunk(index, name, given);
        for &address in given.addresses.iter() {
            if let Some(rule) = self.address(index, name, &given.network, network, address) {
                self.refuse(index, "spec.addresses", rule);
            }
        }
        self.check_ipv6_addresses(index, name, given, network);
        self.allowed_addresses(index, name, given, network);
    }

    fn mac(&mut self, index: usize, name: &EndpointName, given: &EndpointSpec) {
        let after = self.after;
        let Some(mac) = after.endpoints.get(name).and_then(|spec| spec.mac) else {
            return self.refuse(index, "spec.mac", Rule::NoMacLeft);
        };
        let mut routers = self.lookup.routers_of(&given.network).iter().map(|(router, _)| *router);
        if let Some(router) = routers.find(|router| router_mac(self.domain, router) == mac) {
            let router = router.clone();
            self.refuse(index, "spec.mac", Rule::MacOfRouter { mac, router });
        }
        let mut others = after.other_holders(name, &given.network, AssignedAddress::Mac(mac));
        if let Some(other) = others.find(|other| self.is_blamed(index, (Kind::Endpoint, other))) {
            self.refuse(
                index,
                "spec.mac",
                Rule::MacTaken {
                    mac,
                    endpoint: other.clone(),
                },
            );
        }
    }

    fn address(
        &self,
        index: usize,
        name: &EndpointName,
        network: &NetworkName,
        spec: &NetworkSpec,
        address: IpAddr,
    ) -> Option<Rule> {
        let Some(subnet) = spec.subnet_of(address) else {
            return Some(Rule::AddressOutside {
                address,
                network: network.clone(),
                subnets: spec.subnets.to_vec(),
            });
        };
        if let Err(why) = spec.check_assignable(subnet, address) {
            return Some(Rule::AddressUnusable { address, subnet, why });
        }
        let endpoint = self.holder(index, name, network, address)?;
        Some(Rule::AddressTaken { address, endpoint })
    }

    /// Another endpoint in the network that has the address, statically or by claim.
    fn holder(
        &self,
        index: usize,
        name: &EndpointName,
        network: &NetworkName,
        address: IpAddr,
    ) -> Option<EndpointName> {
        let mut others = self
            .after
            .other_holders(name, network, AssignedAddress::Address(address));
        let fixed = others.find(|other| self.is_blamed(index, (Kind::Endpoint, other)));
        let claimed = self
            .after
            .claimed
            .get(&(network.clone(), address))
            .filter(|holder| *holder != name);
        let claimed = claimed.filter(|holder| self.after.endpoints.contains_key(*holder));
        Some(fixed.or(claimed)?.clone())
    }

    /// Checks that the endpoint got an address in every IPv6 subnet.
    fn check_ipv6_addresses(&mut self, index: usize, name: &EndpointName, given: &EndpointSpec, network: &NetworkSpec) {
        let Some(filled) = self.after.endpoints.get(name) else {
            return;
        };
        let bare = |addresses: &Addresses| {
            let ipv6 = network.automatic_subnets().filter(|subnet| subnet.ipv6().is_some());
            ipv6.filter(|subnet| !addresses.iter().any(|a| subnet.contains(*a)))
                .collect::<Vec<_>>()
        };
        let (missing, wanted) = (bare(&filled.addresses), bare(&given.addresses));
        if !missing.is_empty() && given.addresses.len() + wanted.len() > Addresses::MAX {
            self.refuse(index, "spec.addresses", Rule::TooManyAddresses(Addresses::MAX));
        } else if let Some(subnet) = missing.first() {
            self.refuse(index, "spec.addresses", Rule::NoAddressLeft(*subnet));
        }
    }
}
