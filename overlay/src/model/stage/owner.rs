//! Address ownership, and source and destination anti-spoofing (checks S and D).
//!
//! The destination check considers only exact addresses, because workloads legitimately receive packets for addresses
//! that they do not own. Examples are routers with or without allowed prefixes, container hosts, appliances that are
//! next hops, unknown link-local addresses, broadcast and multicast.
//!
//! The receiving host repeats the check. Otherwise a malicious sending host could use one workload's connection to
//! deliver packets to another.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::forwarding::{FdbEntry, Forwarding, Group, Router, host_bits};
use crate::types::name::{Mac, Vni};

/// The empty set of policy groups, as for the destination of a flooded frame.
pub(crate) static NO_GROUPS: BTreeSet<Group> = BTreeSet::new();

/// The FDB entry or router that owns an IP address.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Owner<'a> {
    Station(Mac, &'a FdbEntry),
    Router(Mac),
}

impl<'a> Owner<'a> {
    /// The router or FDB entry that has this address among its own, not counting prefixes.
    pub(crate) fn exact(domain: &'a Forwarding, vni: Vni, address: IpAddr) -> Option<Self> {
        let router = router(domain, vni).filter(|_| router_addresses(domain, vni).any(|gateway| gateway == address));
        if let Some(router) = router {
            return Some(Self::Router(router.mac));
        }
        fdb_entries(domain, vni)
            .find(|(_, station)| station.addresses.contains(&address))
            .map(|(mac, station)| Self::Station(mac, station))
    }

    /// The FDB entry with the longest allowed prefix that contains the address.
    pub(crate) fn by_prefix(domain: &'a Forwarding, vni: Vni, address: IpAddr) -> Option<Self> {
        let prefixes = fdb_entries(domain, vni)
            .flat_map(|(mac, station)| station.prefixes.iter().map(move |prefix| (prefix, (mac, station))));
        longest_match(prefixes, address).map(|(mac, station)| Self::Station(mac, station))
    }

    /// The exact owner, or else the owner by prefix.
    pub(crate) fn of(domain: &'a Forwarding, vni: Vni, address: IpAddr) -> Option<Self> {
        Self::exact(domain, vni, address).or_else(|| Self::by_prefix(domain, vni, address))
    }

    pub(crate) fn mac(self) -> Mac {
        match self {
            Self::Station(mac, _) | Self::Router(mac) => mac,
        }
    }

    pub(crate) fn station(self) -> Option<(Mac, &'a FdbEntry)> {
        match self {
            Self::Station(mac, station) => Some((mac, station)),
            Self::Router(_) => None,
        }
    }
}

/// The FDB key of a packet's sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SenderKey {
    pub(crate) vni: Vni,
    pub(crate) mac: Mac,
}

impl SenderKey {
    /// Whether the sender is exempt from the rogue DHCP and RA check (P10, T11).
    pub(crate) fn may_serve_dhcp(self, domain: &Forwarding) -> bool {
        fdb_lookup(domain, self.vni, self.mac.octets()).is_some_and(|(_, it)| domain.may_serve_dhcp(self.vni, it))
    }

    /// Whether the sender may use this source address.
    pub(crate) fn may_use(self, domain: &Forwarding, address: IpAddr) -> bool {
        may_use(domain, self.vni, self.mac, address)
    }

    /// The sender's policy groups.
    pub(crate) fn groups(self, domain: &Forwarding) -> &BTreeSet<Group> {
        domain
            .stations
            .get(&(self.vni, self.mac))
            .map_or(&NO_GROUPS, |station| &station.groups)
    }
}

/// Destination anti-spoofing: whether the address has an exact owner other than `station`. With `None`, any exact owner
/// counts.
pub(crate) fn has_other_owner(domain: &Forwarding, vni: Vni, station: Option<Mac>, address: IpAddr) -> bool {
    Owner::exact(domain, vni, address).is_some_and(|owner| Some(owner.mac()) != station)
}

/// Source anti-spoofing: whether the FDB entry with this MAC address may send from the address.
pub(crate) fn may_use(domain: &Forwarding, vni: Vni, mac: Mac, address: IpAddr) -> bool {
    if is_mapped(address) {
        return false;
    }
    let owned = Owner::of(domain, vni, address).is_some_and(|owner| owner.mac() == mac);
    let shared = || sharer(domain, vni, address, |other, _| other == mac).is_some();
    owned || shared() || (is_link_local64(address) && Owner::exact(domain, vni, address).is_none())
}

/// The first FDB entry that passes `select` and shares the address with its owner (S2a).
pub(crate) fn sharer(
    domain: &Forwarding,
    vni: Vni,
    address: IpAddr,
    select: impl Fn(Mac, &FdbEntry) -> bool,
) -> Option<Mac> {
    let scope = if Owner::exact(domain, vni, address).is_some() {
        0
    } else {
        let (_, owner) = Owner::by_prefix(domain, vni, address)?.station()?;
        let prefix = longest_match(owner.prefixes.iter().map(|prefix| (prefix, *prefix)), address)?;
        owner
            .sharing
            .as_ref()
            .and_then(|sharing| sharing.scope(prefix))
            .unwrap_or(0)
    };
    fdb_entries(domain, vni)
        .filter(|(mac, station)| select(*mac, station))
        .find_map(|(mac, station)| {
            let mut sources = station.sharing.as_ref()?.sources.iter();
            sources
                .any(|source| source.contains(&address) && host_bits(*source) <= scope)
                .then_some(mac)
        })
}

/// A segment's router.
pub(crate) fn router(domain: &Forwarding, vni: Vni) -> Option<&Router> {
    let segment = domain.networks.values().find(|segment| segment.vni == vni)?;
    domain.routers.get(segment.router.as_ref()?)
}

/// The router's addresses in a segment.
pub(crate) fn router_addresses(domain: &Forwarding, vni: Vni) -> impl Iterator<Item = IpAddr> {
    let segments = domain.networks.iter().filter(move |(_, segment)| segment.vni == vni);
    let addresses = segments.filter_map(|(name, segment)| {
        let router = domain.routers.get(segment.router.as_ref()?)?;
        router.addresses.get(name)
    });
    addresses.flat_map(|addresses| addresses.keys().copied())
}

/// Looks up a MAC address in a segment's FDB.
pub(crate) fn fdb_lookup(domain: &Forwarding, vni: Vni, mac: [u8; 6]) -> Option<(Mac, &FdbEntry)> {
    let mac = Mac::try_from(mac).ok()?;
    domain.stations.get(&(vni, mac)).map(|station| (mac, station))
}

fn fdb_entries(domain: &Forwarding, vni: Vni) -> impl Iterator<Item = (Mac, &FdbEntry)> {
    domain
        .stations
        .iter()
        .filter(move |((of, _), _)| *of == vni)
        .map(|((_, mac), station)| (*mac, station))
}

/// Whether the address is IPv4-mapped IPv6 (RFC 4942 section 2.2).
pub(crate) fn is_mapped(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some())
}

/// Whether the address is in fe80::/64.
pub(crate) fn is_link_local64(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.segments()[..4] == [0xfe80, 0, 0, 0])
}

/// Whether the address is in 169.254/16 or fe80::/10.
pub(crate) fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

/// Whether the addresses are invalid in a workload's packet (M1). `is_bum` is true for a broadcast or multicast
/// frame.
pub(crate) fn is_martian(source: IpAddr, destination: IpAddr, is_bum: bool) -> bool {
    let group = match destination {
        IpAddr::V4(v4) => v4.is_multicast() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_multicast(),
    };
    let wrong_destination = is_invalid_unicast(destination) && !(is_bum && group);
    let wrong_source = is_invalid_unicast(source) && !(is_bum && source.is_unspecified());
    wrong_destination || wrong_source || source == destination
}

/// Whether the address is not a valid unicast address.
fn is_invalid_unicast(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => matches!(v4.octets()[0], 0 | 127 | 224..),
        IpAddr::V6(v6) => v6.is_multicast() || v6.is_unspecified() || v6.is_loopback() || is_mapped(address),
    }
}

/// The entry of the longest prefix that contains an address.
pub(crate) fn longest_match<'a, T>(entries: impl IntoIterator<Item = (&'a IpNet, T)>, address: IpAddr) -> Option<T> {
    entries
        .into_iter()
        .filter(|(prefix, _)| prefix.contains(&address))
        .max_by_key(|(prefix, _)| prefix.prefix_len())
        .map(|(_, entry)| entry)
}
