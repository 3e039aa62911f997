//! MAC and IP address allocation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{Ipv4Net, Ipv6Net};
use membership::id::Label;

use super::hash::Hash;
use super::name::{DomainName, EndpointName, Mac, RouterName};
use super::range::AddressRange;
use super::subnet::Subnet;

/// Maximum number of candidate addresses tried for an endpoint before the subnet counts as full.
pub const PROBES_MAX: usize = 4096;

/// The 128 highest interface ids of an IPv6 subnet are reserved anycast addresses (RFC 2526 section 2).
const RESERVED_ANYCAST: u128 = 128;

/// The claim key of an address: `address/NETWORK/ADDRESS`, exclusive within the domain's scope.
#[must_use]
pub fn claim_key(network: &Label, address: IpAddr) -> String {
    format!("address/{network}/{address}")
}

/// The claim key of a tunnel address: `tunnel/ADDRESS`, exclusive within the system scope.
#[must_use]
pub fn tunnel_claim_key(address: IpAddr) -> String {
    format!("tunnel/{address}")
}

/// Candidate MAC addresses for an endpoint, in order of preference. All are locally administered unicast (IEEE 802c,
/// first octet x2, x6, xa, xe).
pub fn macs<'a>(domain: &'a DomainName, endpoint: &'a EndpointName) -> impl Iterator<Item = Mac> + 'a {
    (0..PROBES_MAX).map(|attempt| {
        let hash = Hash::of("mac", &[domain.as_str(), endpoint.as_str(), &attempt.to_string()]);
        Mac::locally_administered(hash.first_six_bytes())
    })
}

/// The MAC address of a router, the same in all its segments and on every host.
#[must_use]
pub fn router_mac(domain: &DomainName, router: &RouterName) -> Mac {
    Mac::locally_administered(Hash::of("router", &[domain.as_str(), router.as_str()]).first_six_bytes())
}

/// Candidate IPv6 addresses for an endpoint, in order of preference. As in RFC 7217, the interface ID does not reveal
/// the MAC address. It is hashed from the domain and endpoint names, so every node computes the same list.
pub fn ipv6<'a>(
    domain: &'a DomainName,
    endpoint: &'a EndpointName,
    subnet: Ipv6Net,
) -> impl Iterator<Item = Ipv6Addr> + 'a {
    let size = 1u128 << (128 - u32::from(subnet.prefix_len().max(1)));
    let usable = size.saturating_sub(2 + RESERVED_ANYCAST).max(1);
    (0..PROBES_MAX).filter_map(move |attempt| {
        let hash = Hash::of(
            "ipv6",
            &[
                domain.as_str(),
                endpoint.as_str(),
                &subnet.to_string(),
                &attempt.to_string(),
            ],
        );
        let address = Ipv6Addr::from(u128::from(subnet.network()) + 2 + hash.to_u128() % usable);
        is_assignable(IpAddr::V6(address), subnet.into()).then_some(address)
    })
}

/// Candidate IPv4 addresses for an endpoint in claim order, skipping `taken` ones. The start and stride are hashed from
/// the names. Each address is visited at most once, and at most [`PROBES_MAX`] are visited.
pub fn ipv4<'a>(
    domain: &DomainName,
    endpoint: &EndpointName,
    subnet: Ipv4Net,
    taken: impl Fn(Ipv4Addr) -> bool + 'a,
) -> impl Iterator<Item = Ipv4Addr> + 'a {
    let hash = Hash::of("ipv4", &[domain.as_str(), endpoint.as_str(), &subnet.to_string()]).to_u128();
    let size = 1u64 << (32 - u32::from(subnet.prefix_len()));
    // The size is a power of two and the stride is odd, so they are coprime and the sequence covers every address.
    let (start, stride) = (hash as u64 % size, ((hash >> 64) as u64 % size) | 1);
    let probes = PROBES_MAX.min(usize::try_from(size).unwrap_or(PROBES_MAX));
    let base = u64::from(u32::from(subnet.network()));
    (0..probes as u64)
        .filter_map(move |n| u32::try_from(base + (start + n * stride) % size).ok())
        .map(Ipv4Addr::from)
        .filter(move |address| is_assignable(IpAddr::V4(*address), subnet.into()) && !taken(*address))
}

/// The addresses of disjoint ranges within one subnet, in an order that is hashed from the names. Each is visited at
/// most once, and at most [`PROBES_MAX`] are visited.
pub(crate) fn in_ranges(
    domain: &DomainName,
    endpoint: &EndpointName,
    ranges: Vec<AddressRange>,
) -> impl Iterator<Item = IpAddr> + use<> {
    let hash = |purpose| Hash::of(purpose, &[domain.as_str(), endpoint.as_str()]).to_u128();
    let (start, stride) = (hash("range start"), hash("range stride") | 1);
    // An odd stride covers every offset below a power of two. Those beyond the last range are skipped.
    let period = ranges.iter().map(|it| it.size()).sum::<u128>().next_power_of_two();
    let offsets = (0..period).map(move |step| start.wrapping_add(step.wrapping_mul(stride)) % period);
    let address = move |mut offset: u128| {
        for range in &ranges {
            if offset < range.size() {
                return Some(range.nth(offset));
            }
            offset -= range.size();
        }
        None
    };
    offsets.filter_map(address).take(PROBES_MAX)
}

fn is_assignable(address: IpAddr, net: ipnet::IpNet) -> bool {
    Subnet::try_from(net).is_ok_and(|subnet| subnet.check_assignable(address).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn names() -> (Label, Label) {
        ("red".parse().unwrap(), "web-1".parse().unwrap())
    }

    fn all(net: &str, taken: &[&str]) -> Vec<Ipv4Addr> {
        let (domain, endpoint) = names();
        let taken: BTreeSet<Ipv4Addr> = taken.iter().map(|a| a.parse().unwrap()).collect();
        ipv4(&domain, &endpoint, net.parse().unwrap(), |a| taken.contains(&a)).collect()
    }

    #[test]
    fn every_usable_address_is_tried_once() {
        for (net, usable) in [
            ("10.0.0.0/30", 1),
            ("10.0.0.0/29", 5),
            ("10.0.0.0/24", 253),
            ("10.0.0.0/20", 4093),
        ] {
            let order = all(net, &[]);
            let set: BTreeSet<Ipv4Addr> = order.iter().copied().collect();
            assert_eq!((order.len(), set.len()), (usable, usable), "{net}");
            let subnet: Subnet = net.parse().unwrap();
            assert!(
                set.iter().all(|a| subnet.check_assignable(IpAddr::V4(*a)).is_ok()),
                "{net}"
            );
        }
        assert!(all("10.0.0.0/8", &[]).len() <= PROBES_MAX);
        assert!(all("10.0.0.0/8", &[]).len() > PROBES_MAX - 4);
    }

    #[test]
    fn taken_addresses_are_skipped_without_reordering() {
        let order = all("10.0.0.0/24", &[]);
        let without_first = all("10.0.0.0/24", &[&order[0].to_string()]);
        assert_eq!(without_first, order[1..]);
        assert_eq!(all("10.0.0.0/30", &["10.0.0.2"]), Vec::<Ipv4Addr>::new());
    }

    #[test]
    fn endpoints_start_at_different_addresses() {
        let (domain, _) = names();
        let net: Ipv4Net = "10.0.0.0/16".parse().unwrap();
        let firsts: BTreeSet<Ipv4Addr> = (0..50)
            .filter_map(|n| ipv4(&domain, &format!("web-{n}").parse().unwrap(), net, |_| false).next())
            .collect();
        assert!(firsts.len() > 48, "{firsts:?}");
    }

    #[test]
    fn computed_ipv6_addresses_are_usable_and_stable() {
        let (domain, endpoint) = names();
        for net in ["fd00::/64", "fd00::/32", "fd00::/120", "2001:db8:1:2:8000::/65"] {
            let net: Ipv6Net = net.parse().unwrap();
            let subnet = Subnet::try_from(ipnet::IpNet::V6(net)).unwrap();
            let some: Vec<Ipv6Addr> = ipv6(&domain, &endpoint, net).take(20).collect();
            assert_eq!(some, ipv6(&domain, &endpoint, net).take(20).collect::<Vec<_>>());
            assert!(
                some.iter().all(|a| subnet.check_assignable(IpAddr::V6(*a)).is_ok()),
                "{some:?}"
            );
            let highest = u128::from(net.broadcast()) - RESERVED_ANYCAST;
            assert!(some.iter().all(|a| u128::from(*a) <= highest), "{some:?}");
            assert_ne!(some[0], some[1]);
        }
    }

    #[test]
    fn computed_macs_are_local_and_unicast() {
        let (domain, endpoint) = names();
        let some: BTreeSet<Mac> = macs(&domain, &endpoint).take(100).collect();
        assert_eq!(some.len(), 100);
        assert!(some.iter().all(|mac| mac.octets()[0] & 3 == 2));
    }

    #[test]
    fn claim_key_contains_network_and_address() {
        let lan: Label = "lan".parse().unwrap();
        assert_eq!(claim_key(&lan, "10.0.0.7".parse().unwrap()), "address/lan/10.0.0.7");
        assert_eq!(claim_key(&lan, "fd00::7".parse().unwrap()), "address/lan/fd00::7");
    }
}
