//! Queries over `Tables`, and key conversions.
//!
//! `Tables` represents both the installed and the desired state.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::{Address, FloodTarget, Hop, MemberKey, PrefixKey, ROUTE_CONNECTED, Route, RouteKey, mapped};

use super::registry::{Prefix, Tables};

/// The number of bits before the address in a trie key: the VNI or router ID, and the family.
pub(crate) const PREFIX_HEAD: u32 = 64;

impl Tables {
    /// The local IDs of domains and endpoints that entries reference.
    pub(crate) fn local_ids_in_use(&self) -> BTreeSet<u32> {
        let ports = self.ports.values().flat_map(|port| [port.domain, port.endpoint]);
        let segments = self.segments.values().map(|segment| segment.domain);
        ports
            .chain(segments)
            .chain(self.domains.keys().copied())
            .chain(self.externals.values().map(|it| it.domain))
            .chain(self.services.keys().map(|it| it.domain))
            .chain(self.stations.values().map(|station| station.endpoint))
            .collect()
    }

    /// The next hops of a set, in their order.
    pub(crate) fn hops_of(&self, set: u32) -> Vec<Hop> {
        members(&self.hops, set).map(|(_, hop)| *hop).collect()
    }

    /// The targets of a flood list, in their order.
    pub(crate) fn targets_of(&self, set: u32) -> Vec<FloodTarget> {
        members(&self.floods, set).map(|(_, target)| *target).collect()
    }

    /// The routes of a router.
    pub(crate) fn routes_of(&self, router: u32) -> impl Iterator<Item = (&Prefix<RouteKey>, &Route)> {
        let first = |router: u32| Prefix {
            data: RouteKey {
                router: router.to_be_bytes(),
                family: [0; 4],
                address: [0; 16],
            },
            length: 0,
        };
        self.routes
            .range(first(router)..)
            .take_while(move |(key, _)| key.data.router == router.to_be_bytes())
    }

    /// The segments into which a route leads.
    pub(crate) fn leads_to(&self, route: &Route) -> BTreeSet<u32> {
        match route.kind {
            ROUTE_CONNECTED => [route.vni].into(),
            _ => self.hops_of(route.set).iter().map(|hop| hop.vni).collect(),
        }
    }

    /// Whether a set or router has one of these IDs.
    pub(crate) fn has_any_set_id(&self, ids: &[u32]) -> bool {
        let of_segments = self
            .segments
            .values()
            .flat_map(|segment| [segment.router, segment.flood]);
        let of_domains = self.domains.values().flat_map(|domain| [domain.egress, domain.ingress]);
        let listed = LazyCell::new(|| BTreeSet::from_iter(self.rule_sets().chain(of_segments).chain(of_domains)));
        ids.iter().any(|&id| {
            listed.contains(&id)
                || members(&self.hops, id).next().is_some()
                || members(&self.floods, id).next().is_some()
                || self.routes_of(id).next().is_some()
        })
    }

    /// The highest ID of any set or router.
    pub(crate) fn highest_set_id(&self) -> u32 {
        let sets = [
            self.rule_sets().max(),
            self.hops.last_key_value().map(|(k, _)| k.set),
            self.floods.last_key_value().map(|(k, _)| k.set),
        ];
        let routes = self
            .routes
            .last_key_value()
            .map(|(key, _)| u32::from_be_bytes(key.data.router));
        let domains = self.domains.values().flat_map(|domain| [domain.egress, domain.ingress]);
        let segments = self
            .segments
            .values()
            .flat_map(|segment| [segment.router, segment.flood]);
        let stored = sets.into_iter().flatten().chain(routes);
        stored.chain(domains).chain(segments).max().unwrap_or_default()
    }
}

/// The VNI of a prefix key.
pub(crate) fn vni_of(prefix: &Prefix<PrefixKey>) -> u32 {
    u32::from_be_bytes(prefix.data.vni)
}

/// The lower bound of a segment's prefix keys, for range queries.
pub(crate) fn first_prefix(vni: u32) -> Prefix<PrefixKey> {
    Prefix {
        data: PrefixKey {
            vni: vni.to_be_bytes(),
            family: [0; 4],
            address: [0; 16],
        },
        length: 0,
    }
}

/// The members of a set, in their order.
pub(crate) fn members<V>(sets: &BTreeMap<MemberKey, V>, set: u32) -> impl Iterator<Item = (&MemberKey, &V)> {
    sets.range(MemberKey { set, index: 0 }..=MemberKey { set, index: u32::MAX })
}

/// The distinct values of the first field of a map's keys, found without visiting every key.
pub(crate) fn distinct_first_fields<K: Ord, V>(
    map: &BTreeMap<K, V>,
    first: impl Fn(&K) -> u32,
    lowest: impl Fn(u32) -> K,
) -> impl Iterator<Item = u32> {
    let mut from = Some(0);
    std::iter::from_fn(move || {
        let (key, _) = map.range(lowest(from?)..).next()?;
        let found = first(key);
        from = found.checked_add(1);
        Some(found)
    })
}

/// The family field of a trie key: 4 or 6.
pub(crate) fn family(ip: IpAddr) -> [u8; 4] {
    let family: u32 = if ip.is_ipv4() { 4 } else { 6 };
    family.to_be_bytes()
}

/// Converts an IP prefix length to the prefix length of a trie key.
pub(crate) fn trie_length(ip: IpAddr, length: u8) -> u32 {
    let mapping = if ip.is_ipv4() { 96 } else { 0 };
    PREFIX_HEAD + mapping + u32::from(length)
}

/// Converts an address to the maps' format, in which IPv4 addresses are IPv4-mapped.
pub(crate) fn address(ip: IpAddr) -> Address {
    match ip {
        IpAddr::V4(v4) => mapped(v4.octets()),
        IpAddr::V6(v6) => v6.octets(),
    }
}

/// Converts an address from the maps' format.
pub(crate) fn ip(address: Address) -> IpAddr {
    IpAddr::from(address).to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_conversion_round_trips() {
        for text in ["192.0.2.1", "2001:db8::1", "::1"] {
            let given: IpAddr = text.parse().expect("an address");
            assert_eq!(ip(address(given)), given);
        }
    }
}
