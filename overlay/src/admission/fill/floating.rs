//! Chooses the addresses of floating IPs whose manifests have none.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use membership::id::Label;

use crate::admission::state::contents::Contents;
use crate::object::{FloatingIPSpec, GatewaySpec, Object, Spec};
use crate::types::hash::Hash;

/// Gives each such floating IP its stored address, or else a free one. If there is none, the address stays unset.
pub(super) fn fill(before: &Contents, part: &[(usize, &Object)], contested: &BTreeSet<IpAddr>, after: &mut Contents) {
    let mut wanting = Vec::new();
    for (_, object) in part {
        let Spec::FloatingIP(given) = &object.spec else {
            continue;
        };
        if given.address.is_unspecified() {
            match before
                .floating_ips
                .get(&object.name)
                .filter(|it| it.gateway == given.gateway)
            {
                Some(stored) => set_address(after, &object.name, stored.address),
                None => wanting.push((&object.name, given)),
            }
        }
    }
    if wanting.is_empty() {
        return;
    }
    let mut taken = taken_addresses(after);
    let addressed = after.floating_ips.values().filter(|it| !it.address.is_unspecified());
    let mut served = BTreeSet::from_iter(addressed.filter_map(|it| Some((it.endpoint.clone()?, it.address.is_ipv4()))));
    for (name, given) in wanting {
        let Some(gateway) = after.gateways.get(&given.gateway) else {
            continue;
        };
        let v4 = family(after, &served, gateway, given);
        let free = gateway
            .pool()
            .filter(|it| Some(it.addr().is_ipv4()) == v4)
            .flat_map(|prefix| addresses(prefix, name))
            .filter(|it| !taken.contains(it));
        let candidates = free.take(contested.len() + 1);
        if let Some(address) = candidates.min_by_key(|it| contested.contains(it)) {
            taken.insert(address);
            served.extend(given.endpoint.clone().map(|it| (it, address.is_ipv4())));
            set_address(after, name, address);
        }
    }
}

fn set_address(contents: &mut Contents, name: &Label, address: IpAddr) {
    if let Some(spec) = contents.floating_ips.get_mut(name) {
        spec.address = address;
    }
}

fn taken_addresses(contents: &Contents) -> BTreeSet<IpAddr> {
    let gateways = contents.gateways.values();
    let own = gateways.flat_map(|it| it.snat_addresses.iter().chain(&*it.virtual_addresses));
    let balancers = contents.balancers.values().flat_map(|it| it.addresses.iter());
    let floating = contents.floating_ips.values().map(|it| &it.address);
    own.chain(balancers).chain(floating).copied().collect()
}

/// The family to allocate from, as true for IPv4: that of the inner address, or else the first that the pool has and
/// the endpoint can still use. An exhausted IPv4 pool therefore does not yield an IPv6 address. `served` has the
/// endpoints that have a floating IP, with its family.
fn family(
    contents: &Contents,
    served: &BTreeSet<(Label, bool)>,
    gateway: &GatewaySpec,
    given: &FloatingIPSpec,
) -> Option<bool> {
    let endpoint = given.endpoint.as_ref();
    let network = endpoint.and_then(|name| contents.networks.get(&contents.endpoints.get(name)?.network));
    let is_in_pool = |v4: &bool| gateway.pool().any(|it| it.addr().is_ipv4() == *v4);
    let suits = |v4: &bool| {
        given.inner_address.is_none_or(|it| it.is_ipv4() == *v4)
            && network.is_none_or(|(it, _)| it.subnets.iter().any(|subnet| subnet.ipv4().is_some() == *v4))
            && endpoint.is_none_or(|it| !served.contains(&(it.clone(), *v4)))
    };
    let mut pooled = [true, false].into_iter().filter(is_in_pool);
    // If none suits, the checks explain why.
    pooled.clone().find(suits).or_else(|| pooled.next())
}

/// All addresses of a prefix. They start at a hash of the name, so that concurrent writes on two nodes rarely choose
/// the same one.
fn addresses(prefix: IpNet, name: &Label) -> impl Iterator<Item = IpAddr> + use<> {
    let mask = u128::MAX
        .checked_shr(128 - u32::from(prefix.max_prefix_len() - prefix.prefix_len()))
        .unwrap_or(0);
    let start = Hash::of("floating", &[name.as_str()]).to_u128();
    (0..=mask).map(move |step| {
        let host = start.wrapping_add(step) & mask;
        match prefix.network() {
            IpAddr::V4(network) => Ipv4Addr::from_bits(network.to_bits() | host as u32).into(),
            IpAddr::V6(network) => Ipv6Addr::from_bits(network.to_bits() | host).into(),
        }
    })
}
