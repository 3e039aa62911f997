//! Computes a domain's objects after an apply. The given objects replace the stored ones. An omitted VNI, MAC address or
//! owner keeps its stored value. If there is none and allocation fails, [`crate::admission::rules`] reports the unset field.

mod floating;

use std::collections::BTreeSet;
use std::net::IpAddr;

use membership::hlc::Stamp;
use membership::id::Label;

use crate::admission::reserve_vni;
use crate::admission::state::catalogue::Contents;
use crate::admission::state::holders::AssignedAddress;
use crate::object::kinds::endpoint::Addresses;
use crate::object::{EndpointSpec, NetworkSpec, Object, Spec};
use crate::types::address;
use crate::types::name::{DomainName, EndpointName, Mac};
use crate::types::subnet::Subnet;
use crate::view::vni::Owners;

pub(super) fn fill(
    domain: &DomainName,
    before: &Contents,
    part: &[(usize, &Object)],
    vnis: &Owners,
    contested: &BTreeSet<IpAddr>,
) -> Contents {
    let mut after = before.clone();
    // Only networks keep a stamp.
    let stamp = |name: &Label| before.networks.get(name).map_or(Stamp::default(), |(_, stamp)| *stamp);
    for (_, object) in part {
        after.insert(object.name.clone(), object.spec.clone(), stamp(&object.name));
    }
    fill_vnis(domain, before, part, vnis, &mut after);
    floating::fill(before, part, contested, &mut after);
    for (_, object) in part {
        if let Spec::Endpoint(given) = &object.spec {
            let mac = given.mac.or_else(|| mac(domain, &object.name, given, before, &after));
            let addresses = addresses(domain, &object.name, given, before, &after);
            let filled = EndpointSpec {
                mac,
                addresses,
                ..given.clone()
            };
            after.insert(object.name.clone(), Spec::Endpoint(filled), Stamp::default());
        } else if let Spec::Chain(given) = &object.spec {
            let mut chain = given.clone();
            chain.normalize(&after.functions);
            after.insert(object.name.clone(), Spec::Chain(chain), Stamp::default());
        }
    }
    for (_, object) in part.iter().filter(|(_, it)| it.spec.owner().is_none()) {
        if let Some(owner) = before.owner(object.kind(), &object.name)
            && let Some(mut spec) = after.get(object.kind(), &object.name)
        {
            spec.set_owner(Some(owner.clone()));
            after.insert(object.name.clone(), spec, stamp(&object.name));
        }
    }
    after
}

/// Allocates the omitted VNIs, after reserving all explicit ones.
fn fill_vnis(domain: &DomainName, before: &Contents, part: &[(usize, &Object)], vnis: &Owners, after: &mut Contents) {
    let mut used = vnis.clone();
    part.iter().for_each(|(_, object)| reserve_vni(&mut used, object));
    for (_, object) in part {
        let Spec::Network(NetworkSpec { vni: None, .. }) = &object.spec else {
            continue;
        };
        let Some((spec, _)) = after.networks.get_mut(&object.name) else {
            continue;
        };
        let kept = before.networks.get(&object.name).and_then(|(stored, _)| stored.vni);
        let kept = kept.filter(|vni| used.other_owner(*vni, domain, &object.name).is_none());
        spec.vni = kept.or_else(|| used.choose(domain, &object.name));
        reserve_vni(
            &mut used,
            &Object {
                spec: Spec::Network(spec.clone()),
                ..(*object).clone()
            },
        );
    }
}

fn mac(
    domain: &DomainName,
    name: &EndpointName,
    given: &EndpointSpec,
    before: &Contents,
    after: &Contents,
) -> Option<Mac> {
    if let Some(kept) = before.endpoints.get(name).and_then(|stored| stored.mac) {
        return Some(kept);
    }
    address::macs(domain, name).find(|mac| {
        after
            .other_holders(name, &given.network, AssignedAddress::Mac(*mac))
            .next()
            .is_none()
    })
}

/// The static addresses, plus a derived one in each IPv6 subnet that has none. A stored derived address is kept, so
/// that it is stable when other endpoints come and go.
fn addresses(
    domain: &DomainName,
    name: &EndpointName,
    given: &EndpointSpec,
    before: &Contents,
    after: &Contents,
) -> Addresses {
    let Some((network, _)) = after.networks.get(&given.network) else {
        return given.addresses.clone();
    };
    let is_taken = |address: &IpAddr| {
        after
            .claimed
            .get(&(given.network.clone(), *address))
            .is_some_and(|holder| holder != name)
            || after
                .other_holders(name, &given.network, AssignedAddress::Address(*address))
                .next()
                .is_some()
    };
    let stored: Vec<IpAddr> = before
        .endpoints
        .get(name)
        .map(|stored| stored.addresses.clone().into())
        .unwrap_or_default();
    let mut all: Vec<IpAddr> = given.addresses.iter().copied().collect();
    let lacks_address =
        |subnet: &Subnet| subnet.ipv6().is_some() && !given.addresses.iter().any(|a| subnet.contains(*a));
    for subnet in network.automatic_subnets().filter(lacks_address) {
        let free = || network.candidates(domain, name, subnet).filter(|a| !is_taken(a));
        // The ranges may have changed since the address was derived. That must not renumber the endpoint.
        let has_ranges = network.ranges_in(subnet).next().is_some();
        let is_kept = |address: &IpAddr| match has_ranges {
            true => network.check_assignable(subnet, *address).is_ok() && !is_taken(address),
            false => subnet.contains(*address) && free().any(|it| it == *address),
        };
        all.extend(stored.iter().copied().find(is_kept).or_else(|| free().next()));
    }
    // On too many or duplicate addresses, omit the derived ones. The rules then report the missing address.
    Addresses::try_from(all).unwrap_or_else(|_| given.addresses.clone())
}
