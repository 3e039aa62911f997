//! Decides which endpoints are applied, and with which addresses.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use ipnet::IpNet;
use membership::id::NodeId;

use super::segments::Segments;
use super::sharing::{self, Held};
use super::sources;
use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::{Group, Place, Port, PortOptions, Sharing, Station};
use crate::object::NetworkSpec;
use crate::object::kinds::endpoint::Labels;
use crate::types::address;
use crate::types::name::{EndpointName, Mac, NetworkName, Vni};
use crate::types::subnet::Subnet;
use crate::view::fact::Attachment;
use crate::view::{SeenEndpoint, View};

/// An endpoint that passed the conflict checks, and can forward once it is attached.
#[derive(Debug)]
pub(super) struct Admitted<'a> {
    pub(super) network: &'a NetworkName,
    pub(super) vni: Vni,
    pub(super) mac: Mac,
    pub(super) attachment: Option<(NodeId, &'a Attachment)>,
    pub(super) labels: &'a Labels,
    addresses: BTreeMap<IpAddr, u8>,
    pub(super) prefixes: BTreeSet<IpNet>,
    pub(super) held: Held,
    pub(super) seen: &'a SeenEndpoint,
}

impl Admitted<'_> {
    /// The endpoint's own addresses, except the link-local one.
    pub(super) fn own(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.keys().copied()
    }

    /// The allowed and learned host addresses that the endpoint holds.
    pub(super) fn single_prefixes(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let single = self
            .prefixes
            .iter()
            .filter(|net| net.prefix_len() == net.max_prefix_len());
        single.map(IpNet::addr).chain(self.held.learned.keys().copied())
    }

    /// An address that resolves to the same MAC address as `other`, in the same family if possible.
    pub(super) fn answering(&self, other: IpAddr) -> IpAddr {
        if self.held.learned.contains_key(&other) {
            return other;
        }
        let same = self.own().find(|own| own.is_ipv4() == other.is_ipv4());
        same.unwrap_or(IpAddr::V6(self.mac.link_local()))
    }

    /// The endpoint's port, if it is attached or on standby at `here`. Router addresses and routes are left empty.
    pub(super) fn port(&self, here: NodeId) -> Option<Port> {
        let attachment = self.attachment.filter(|(host, _)| *host == here).map(|(_, it)| it);
        let binding = attachment
            .map(|it| &it.binding)
            .or_else(|| self.seen.standby.get(&here))?;
        Some(Port {
            network: self.network.clone(),
            vni: self.vni,
            mac: self.mac,
            addresses: self.addresses.clone(),
            gateways: BTreeSet::new(),
            binding: binding.clone(),
            options: PortOptions {
                standby: attachment.is_none(),
                moved: attachment.is_some_and(|it| !it.moves.is_empty()),
                allowed_macs: self.seen.spec.allowed_macs.to_vec(),
                any_mac: !self.seen.spec.port_security,
                ..PortOptions::default()
            },
        })
    }

    /// The FDB entry for the endpoint's own MAC address, or for an additional one that it holds.
    pub(super) fn station(&self, name: &EndpointName, mac: Mac, place: Place, groups: BTreeSet<Group>) -> Station {
        let learned = self.held.learned.iter().filter(|(_, (holder, _))| *holder == mac);
        let mut sharing = Sharing {
            secondary: mac != self.mac,
            unrestricted: !self.seen.spec.port_security,
            sources: self.held.sources.clone(),
            learned: learned.map(|(address, (_, bits))| (*address, *bits)).collect(),
        };
        let mut prefixes: BTreeSet<IpNet> = sharing.learned.keys().copied().map(IpNet::from).collect();
        let mut addresses: BTreeSet<IpAddr> = self.own().chain([self.mac.link_local().into()]).collect();
        if sharing.secondary {
            // VRRP sends from the virtual MAC with the interface's own IP address.
            sharing
                .sources
                .extend(std::mem::take(&mut addresses).into_iter().map(IpNet::from));
        } else {
            prefixes.extend(&self.prefixes);
        }
        Station {
            endpoint: name.clone(),
            place,
            addresses,
            prefixes,
            groups,
            sharing: (sharing != Sharing::default()).then(|| Box::new(sharing)),
        }
    }
}

/// The endpoint that owns each MAC and IP address, by network.
#[derive(Default)]
pub(super) struct Taken<'a> {
    macs: HashMap<(&'a NetworkName, Mac), &'a EndpointName>,
    pub(super) addresses: HashMap<(&'a NetworkName, IpAddr), &'a EndpointName>,
}

pub(super) fn in_force<'a>(
    view: &'a View,
    segments: &Segments,
    report: &mut Report,
) -> BTreeMap<EndpointName, Admitted<'a>> {
    let mut by_age: Vec<(&EndpointName, &SeenEndpoint)> = view.endpoints.iter().collect();
    // The sort is stable, so names break ties.
    by_age.sort_by_key(|(_, endpoint)| endpoint.stamp);
    let mut taken = Taken::default();
    let mut admitted = Vec::with_capacity(by_age.len());
    for (name, seen) in &by_age {
        match admit(view, segments, name, seen, &mut taken, report) {
            Ok(endpoint) => admitted.push((*name, endpoint)),
            Err(cause) => report.endpoint(name, &cause),
        }
        placement(view, name, seen, report);
    }
    for (name, endpoint) in &mut admitted {
        claimed(view, name, endpoint.seen, endpoint, &mut taken, report);
        complete(view, name, endpoint, report);
    }
    admitted.sort_by_cached_key(|(name, _)| *name);
    let mut admitted = admitted.into_iter().map(|(name, it)| (name.clone(), it)).collect();
    sources::allow(view, &by_age, &taken, &mut admitted, report);
    sharing::resolve(|network, mac| taken.macs.contains_key(&(network, mac)), &mut admitted);
    admitted
}

/// Checks an endpoint against all older ones. If its MAC address or a static address is taken, the whole endpoint is
/// rejected.
fn admit<'a>(
    view: &'a View,
    segments: &Segments,
    name: &'a EndpointName,
    seen: &'a SeenEndpoint,
    taken: &mut Taken<'a>,
    report: &mut Report,
) -> Result<Admitted<'a>, Cause> {
    let network = &seen.spec.network;
    let object = view
        .networks
        .get(network)
        .ok_or_else(|| Cause::NoNetwork(network.clone()))?;
    let segment = segments
        .in_force
        .get(network)
        .ok_or_else(|| Cause::NetworkDenied(network.clone()))?;
    let mac = seen.spec.mac.ok_or(Cause::NoMac)?;
    let router = segment.router.clone();
    if let Some(router) = router.filter(|router| address::router_mac(&view.domain, router) == mac) {
        return Err(Cause::MacOfRouter { mac, router });
    }
    if let Some(other) = taken.macs.get(&(network, mac)) {
        return Err(Cause::DuplicateMac {
            mac,
            other: (*other).clone(),
        });
    }
    let addresses = usable(network, &object.spec, name, seen, report);
    for &address in addresses.keys() {
        if let Some(other) = taken.addresses.get(&(network, address)) {
            return Err(Cause::DuplicateAddress {
                address,
                other: (*other).clone(),
            });
        }
    }
    taken.macs.insert((network, mac), name);
    taken
        .addresses
        .extend(addresses.keys().map(|address| ((network, *address), name)));
    let attachment = seen.attachment.as_ref().map(|(host, attachment)| (*host, attachment));
    Ok(Admitted {
        network,
        vni: segment.vni,
        mac,
        attachment,
        labels: &seen.spec.labels,
        addresses,
        prefixes: BTreeSet::new(),
        held: Held::default(),
        seen,
    })
}

/// The static addresses that are assignable in a subnet of the network, with that subnet's prefix length.
fn usable(
    name: &NetworkName,
    network: &NetworkSpec,
    endpoint: &EndpointName,
    seen: &SeenEndpoint,
    report: &mut Report,
) -> BTreeMap<IpAddr, u8> {
    let mut addresses = BTreeMap::new();
    for &address in seen.spec.addresses.iter() {
        match network
            .subnet_of(address)
            .map(|subnet| (subnet, subnet.admits(address)))
        {
            None => report.endpoint(
                endpoint,
                &Cause::AddressOutside {
                    address,
                    network: name.clone(),
                },
            ),
            Some((subnet, Err(why))) => report.endpoint(endpoint, &Cause::AddressUnusable { address, subnet, why }),
            Some((subnet, Ok(()))) => {
                addresses.insert(address, subnet.net().prefix_len());
            }
        }
    }
    addresses
}

/// Adds the claimed addresses. All static addresses must be assigned first, because they take precedence.
fn claimed<'a>(
    view: &'a View,
    name: &'a EndpointName,
    seen: &SeenEndpoint,
    endpoint: &mut Admitted<'a>,
    taken: &mut Taken<'a>,
    report: &mut Report,
) {
    for &address in &seen.claimed {
        let subnet = view
            .networks
            .get(endpoint.network)
            .and_then(|network| network.spec.subnet_of(address));
        let Some(subnet) = subnet.filter(|subnet| subnet.admits(address).is_ok()) else {
            continue;
        };
        let holder = *taken.addresses.entry((endpoint.network, address)).or_insert(name);
        if holder == name {
            endpoint.addresses.insert(address, subnet.net().prefix_len());
        } else {
            report.endpoint(
                name,
                &Cause::AddressLost {
                    address,
                    other: holder.clone(),
                },
            );
        }
    }
}

/// Reports the subnets in which an endpoint has no address.
fn complete(view: &View, name: &EndpointName, endpoint: &Admitted<'_>, report: &mut Report) {
    let Some(network) = view.networks.get(endpoint.network) else {
        return;
    };
    let bare = |subnet: &&Subnet| !endpoint.addresses.keys().any(|address| subnet.contains(*address));
    for &subnet in network.spec.subnets.iter().filter(bare) {
        match (subnet.ipv4(), endpoint.attachment) {
            (Some(_), Some(_)) => report.endpoint(name, &Cause::AddressPending(subnet)),
            (Some(_), None) => {}
            (None, _) => report.endpoint(name, &Cause::AddressMissing(subnet)),
        }
    }
}

/// Reports a missing attachment, a disallowed host, or a host without a tunnel endpoint.
fn placement(view: &View, name: &EndpointName, seen: &SeenEndpoint, report: &mut Report) {
    let refused: &BTreeSet<NodeId> = &seen.refused;
    for host in refused {
        report.endpoint(name, &Cause::HostNotAllowed(*host));
    }
    match &seen.attachment {
        None => report.endpoint(name, &Cause::NotAttached),
        Some((host, _)) if !view.hosts.contains_key(host) => report.endpoint(name, &Cause::NoTunnel(*host)),
        Some(_) => {}
    }
}
