//! Decides which endpoints are applied, and with which addresses.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use ipnet::IpNet;
use membership::id::NodeId;

use super::segments::Segments;
use super::sharing::{self, Held};
use super::sources;
use crate::forwarding::condition::{Cause, Report};
use crate::forwarding::{FdbEntry, Group, Identity, Location, Port, PortOptions, Sharing};
use crate::object::NetworkSpec;
use crate::object::kinds::endpoint::Labels;
use crate::types::address;
use crate::types::name::{EndpointName, Mac, NetworkName, Vni};
use crate::types::subnet::Subnet;
use crate::view::fact::Attachment;
use crate::view::{EndpointView, View};

/// An endpoint that passed the conflict checks, and can forward once it is attached.
#[derive(Debug)]
pub(super) struct CompiledEndpoint<'a> {
    pub(super) network: &'a NetworkName,
    pub(super) vni: Vni,
    pub(super) mac: Mac,
    pub(super) attachment: Option<(NodeId, &'a Attachment)>,
    pub(super) labels: &'a Labels,
    addresses: BTreeMap<IpAddr, u8>,
    pub(super) prefixes: BTreeSet<IpNet>,
    pub(super) held: Held,
    pub(super) endpoint_view: &'a EndpointView,
}

impl CompiledEndpoint<'_> {
    /// The endpoint's own addresses, except the link-local one.
    pub(super) fn own_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.addresses.keys().copied()
    }

    /// The allowed and learned host addresses that the endpoint holds.
    pub(super) fn held_host_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let single = self
            .prefixes
            .iter()
            .filter(|net| net.prefix_len() == net.max_prefix_len());
        single.map(IpNet::addr).chain(self.held.learned.keys().copied())
    }

    /// The MAC address at which the endpoint receives packets for an address.
    pub(super) fn mac_of(&self, address: IpAddr) -> Mac {
        let learned = self.held.learned.get(&address).map(|(mac, _)| mac);
        *learned.or(self.held.moved.get(&address)).unwrap_or(&self.mac)
    }

    /// An address that resolves to the same MAC address as `other`, in the same family if possible.
    pub(super) fn resolvable_address(&self, other: IpAddr) -> IpAddr {
        if self.held.learned.contains_key(&other) {
            return other;
        }
        let same = self.own_addresses().find(|own| own.is_ipv4() == other.is_ipv4());
        same.unwrap_or(IpAddr::V6(self.mac.link_local()))
    }

    /// The endpoint's port, if it is attached or on standby at `here`. Router addresses and routes are left empty.
    pub(super) fn port(&self, here: NodeId) -> Option<Port> {
        let attachment = self.attachment.filter(|(host, _)| *host == here).map(|(_, it)| it);
        let binding = attachment
            .map(|it| &it.binding)
            .or_else(|| self.endpoint_view.standby.get(&here))?;
        // The workload's DHCP client configures a lease.
        let mut addresses = self.addresses.clone();
        addresses.retain(|address, _| Some(*address) != self.endpoint_view.leased);
        Some(Port {
            network: self.network.clone(),
            vni: self.vni,
            mac: self.mac,
            addresses,
            gateways: BTreeSet::new(),
            binding: binding.clone(),
            options: PortOptions {
                standby: attachment.is_none(),
                moved: attachment.is_some_and(|it| !it.moves.is_empty()),
                allowed_macs: self.endpoint_view.spec.allowed_macs.to_vec(),
                any_mac: !self.endpoint_view.spec.port_security,
                leased: self.endpoint_view.leased,
                is_container: self.endpoint_view.spec.container.is_some(),
                metadata: self.endpoint_view.spec.metadata.clone(),
                hostname: self.endpoint_view.spec.hostname.clone(),
                dhcp: self.endpoint_view.spec.dhcp.clone(),
                ..PortOptions::default()
            },
        })
    }

    /// The FDB entry for the endpoint's own MAC address, or for an additional one that it holds.
    pub(super) fn fdb_entry(
        &self,
        name: &EndpointName,
        mac: Mac,
        place: Location,
        identity: Identity,
        groups: BTreeSet<Group>,
    ) -> FdbEntry {
        let learned = self.held.learned.iter().filter(|(_, (holder, _))| *holder == mac);
        let mut sharing = Sharing {
            secondary: mac != self.mac,
            unrestricted: !self.endpoint_view.spec.port_security,
            sources: self.held.sources.clone(),
            learned: learned.map(|(address, (_, bits))| (*address, *bits)).collect(),
        };
        let mut prefixes: BTreeSet<IpNet> = sharing.learned.keys().copied().map(IpNet::from).collect();
        let own = self.own_addresses().chain([self.mac.link_local().into()]);
        let (addresses, at_other_macs): (BTreeSet<_>, _) = own.partition(|address| self.mac_of(*address) == mac);
        // VRRP sends from the virtual MAC with the interface's own IP address.
        sharing.sources.extend(at_other_macs.into_iter().map(IpNet::from));
        if !sharing.secondary {
            prefixes.extend(&self.prefixes);
        }
        FdbEntry {
            endpoint: name.clone(),
            place,
            addresses,
            prefixes,
            identity,
            groups,
            sharing: (sharing != Sharing::default()).then(|| Box::new(sharing)),
        }
    }
}

/// The endpoint that owns each MAC and IP address, by network.
#[derive(Default)]
pub(super) struct AddressOwners<'a> {
    macs: HashMap<(&'a NetworkName, Mac), &'a EndpointName>,
    pub(super) addresses: HashMap<(&'a NetworkName, IpAddr), &'a EndpointName>,
}

pub(super) fn compile<'a>(
    view: &'a View,
    segments: &Segments,
    report: &mut Report,
) -> BTreeMap<EndpointName, CompiledEndpoint<'a>> {
    let mut by_age: Vec<(&EndpointName, &EndpointView)> = view.endpoints.iter().collect();
    // The sort is stable, so names break ties.
    by_age.sort_by_key(|(_, endpoint)| endpoint.stamp);
    let mut taken = AddressOwners::default();
    let mut admitted = Vec::with_capacity(by_age.len());
    for (name, seen) in &by_age {
        match admit(view, segments, name, seen, &mut taken, report) {
            Ok(endpoint) => admitted.push((*name, endpoint)),
            Err(cause) => report.endpoint(name, &cause),
        }
        report_attachment(view, name, seen, report);
    }
    for (name, endpoint) in &mut admitted {
        add_claimed_addresses(view, name, endpoint.endpoint_view, endpoint, &mut taken, report);
        report_missing_addresses(view, name, endpoint, report);
    }
    admitted.sort_by_cached_key(|(name, _)| *name);
    let mut admitted = admitted.into_iter().map(|(name, it)| (name.clone(), it)).collect();
    sources::allow(view, &by_age, &taken, &mut admitted, report);
    sharing::resolve(
        view,
        |network, mac| taken.macs.contains_key(&(network, mac)),
        &mut admitted,
    );
    admitted
}

/// Checks an endpoint against all older ones. If its MAC address or a static address is taken, the whole endpoint is
/// rejected.
fn admit<'a>(
    view: &'a View,
    segments: &Segments,
    name: &'a EndpointName,
    seen: &'a EndpointView,
    taken: &mut AddressOwners<'a>,
    report: &mut Report,
) -> Result<CompiledEndpoint<'a>, Cause> {
    let network = &seen.spec.network;
    let object = view
        .networks
        .get(network)
        .ok_or_else(|| Cause::NoNetwork(network.clone()))?;
    let segment = segments
        .applied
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
    let addresses = usable_static_addresses(network, &object.spec, name, seen, report);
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
    Ok(CompiledEndpoint {
        network,
        vni: segment.vni,
        mac,
        attachment,
        labels: &seen.spec.labels,
        addresses,
        prefixes: BTreeSet::new(),
        held: Held::default(),
        endpoint_view: seen,
    })
}

/// The static addresses that are assignable in a subnet of the network, with that subnet's prefix length.
fn usable_static_addresses(
    name: &NetworkName,
    network: &NetworkSpec,
    endpoint: &EndpointName,
    seen: &EndpointView,
    report: &mut Report,
) -> BTreeMap<IpAddr, u8> {
    let mut addresses = BTreeMap::new();
    for &address in seen.spec.addresses.iter() {
        match network
            .subnet_of(address)
            .map(|subnet| (subnet, network.check_assignable(subnet, address)))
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
fn add_claimed_addresses<'a>(
    view: &'a View,
    name: &'a EndpointName,
    seen: &EndpointView,
    endpoint: &mut CompiledEndpoint<'a>,
    taken: &mut AddressOwners<'a>,
    report: &mut Report,
) {
    for &address in seen.claimed.iter().chain(&seen.leased) {
        let network = view.networks.get(endpoint.network);
        let network = network.filter(|it| it.spec.is_assignable(address));
        let Some(subnet) = network.and_then(|it| it.spec.subnet_of(address)) else {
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
fn report_missing_addresses(view: &View, name: &EndpointName, endpoint: &CompiledEndpoint<'_>, report: &mut Report) {
    let Some(network) = view.networks.get(endpoint.network) else {
        return;
    };
    let bare = |subnet: &Subnet| !endpoint.addresses.keys().any(|address| subnet.contains(*address));
    for subnet in network.spec.automatic_subnets().filter(bare) {
        match (subnet.ipv4(), endpoint.attachment) {
            (Some(_), Some(_)) => report.endpoint(name, &Cause::AddressPending(subnet)),
            (Some(_), None) => {}
            (None, _) => report.endpoint(name, &Cause::AddressMissing(subnet)),
        }
    }
}

/// Reports a missing attachment, a disallowed host, or a host without a tunnel endpoint.
fn report_attachment(view: &View, name: &EndpointName, seen: &EndpointView, report: &mut Report) {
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
