//! Lowers a domain's desired forwarding state to map entries.
//!
//! The code is pure: interfaces, local IDs, tunnels and the installed tables are inputs. The installed tables only
//! influence the choice of IDs. Unchanged rule sets, next hop sets, flood lists and routers keep their IDs, so that
//! they need not be rewritten.

pub(crate) mod edge;
mod fdb;
mod floods;
pub(crate) mod host_routes;
pub(crate) mod learned_routes;
pub(crate) mod maglev;
pub(crate) mod policy;
pub(crate) mod routes;
pub(crate) mod rule_index;
pub(crate) mod rule_tables;
pub(crate) mod rules;
mod services;
#[cfg(test)]
pub(crate) mod sim;
pub(crate) mod steps;
#[cfg(test)]
mod tests;
mod tunnels;
pub(crate) mod vlans;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common as map;
use overlay::forwarding::edge::Edge;
use overlay::forwarding::{FdbEntry, Forwarding, Segment};
use overlay::name::{EndpointName, NetworkName};
use overlay::object::domain::{Encapsulation, Encryption};
pub(crate) use tunnels::{LocalVtep, Tunnels};

use self::policy::Extent;
use crate::table::ids::DomainIds;
use crate::table::registry::Tables;
use crate::table::set_ids::SetIds;
use crate::table::tables::address;

/// The host side of a port's interface, attached and ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interface {
    /// The interface index.
    pub ifindex: u32,
    /// The interface's MAC address; zero for a tap, whose MAC address is left to the workload.
    pub mac: [u8; 6],
    /// Whether its other end is in another network namespace.
    pub namespace: bool,
}

/// The tunnel ID in FDB entries whose host has no tunnel. It is never allocated, so packets to them have no route.
pub(crate) const NO_TUNNEL: u32 = u32::MAX - 1;

/// The MAC address in the entries of `PREFIXES` that list a segment's external VTEPs, and their machines' addresses.
pub(crate) const EXTERNAL_OWNER: [u8; 6] = [0; 6];

/// The interfaces of the ports that have one.
pub(crate) type Interfaces = BTreeMap<EndpointName, Interface>;

/// The host's current state, as input for lowering a domain.
#[derive(Debug)]
pub(crate) struct Inputs<'a> {
    /// The desired state of an incremental update lacks it.
    pub(crate) edge: &'a Edge,
    pub(crate) ids: &'a DomainIds,
    pub(crate) interfaces: &'a Interfaces,
    pub(crate) tunnels: &'a Tunnels,
    /// The installed entries that an update of this domain may touch.
    pub(crate) installed: &'a Tables,
    /// The interfaces of the domain's other ports, if only some are lowered.
    pub(crate) kept_ports: &'a BTreeSet<u32>,
    /// It has the domain's installed rule sets in full.
    pub(crate) rule_sets: &'a Tables,
    pub(crate) set_ids: &'a mut SetIds,
}

/// Computes the tables of one domain. A port without an interface is left out, so it can neither send nor receive. An
/// FDB entry whose host has no tunnel points to [`NO_TUNNEL`].
///
/// `wanted` may have only some FDB entries. It must have one for each local identity.
pub(crate) fn lower(wanted: &Forwarding, extent: Extent<'_>, mut inputs: Inputs<'_>) -> Tables {
    let mut tables = Tables::default();
    if wanted.networks.is_empty() {
        return tables;
    }
    fdb::lower(wanted, &inputs, &mut tables);
    policy::lower(wanted, extent, &mut inputs, &mut tables);
    let routers = routes::lower(wanted, &mut inputs, &mut tables);
    for (network, segment) in &wanted.networks {
        let mut value = lower_segment(wanted, network, segment, inputs.ids.domain, &routers);
        value.flags |= flag(!inputs.edge.is_empty(), map::SEGMENT_NAT);
        (value.flood, value.flood_targets) = floods::lower(wanted, segment, &mut inputs, &mut tables);
        tables.segments.insert(segment.vni.get(), value);
    }
    lower_ports(wanted, &inputs, &mut tables);
    tables
}

fn lower_segment(
    wanted: &Forwarding,
    network: &NetworkName,
    segment: &Segment,
    domain: u32,
    routers: &routes::Routers<'_>,
) -> map::Segment {
    let name = segment.router.as_ref();
    let router = name.and_then(|name| Some((wanted.routers.get(name)?, *routers.get(name)?)));
    let gateway = |is_family: fn(&IpAddr) -> bool| {
        let mut addresses = router.into_iter().flat_map(|(it, _)| it.subnet_addresses(network));
        addresses.find(is_family).map_or([0; 16], address)
    };
    let encapsulation = match wanted.encapsulation {
        _ if segment.services.provider.is_some() => map::SEGMENT_PROVIDER,
        Encapsulation::Vxlan => 0,
        Encapsulation::Geneve => map::SEGMENT_GENEVE,
    };
    map::Segment {
        domain,
        flags: encapsulation
            | flag(!wanted.encryption.is_none(), map::SEGMENT_ENCRYPTED)
            | flag(wanted.encryption == Encryption::Required, map::SEGMENT_ENCRYPTED_ONLY)
            | flag(segment.flood, map::SEGMENT_FLOOD)
            | flag(segment.services.dhcp.is_some(), map::SEGMENT_DHCP)
            | flag(segment.services.dns.is_some(), map::SEGMENT_DNS)
            | flag(segment.services.intercept_dns, map::SEGMENT_INTERCEPT_DNS)
            | flag(segment.services.metadata.is_some(), map::SEGMENT_METADATA)
            | segment
                .services
                .multicast_rate
                .map_or(0, |rate| rate.get() << map::SEGMENT_RATE_SHIFT),
        mtu: segment.mtu.into(),
        router: router.map_or(0, |(_, number)| number),
        router_mac: router.map_or([0; 6], |(router, _)| router.mac.octets()),
        zero: [0; 2],
        gateway4: gateway(IpAddr::is_ipv4),
        gateway6: gateway(IpAddr::is_ipv6),
        flood: 0,
        flood_targets: 0,
        zone: segment.conntrack_zone << map::ZONE_SHIFT,
    }
}

fn lower_ports(wanted: &Forwarding, inputs: &Inputs<'_>, tables: &mut Tables) {
    for (name, port) in &wanted.ports {
        let (interface, endpoint) = (inputs.interfaces.get(name), inputs.ids.endpoints.get(name));
        if let (Some(interface), Some(endpoint)) = (interface, endpoint) {
            let (vni, mac) = (port.vni.get(), port.mac.octets());
            let value = map::Port {
                domain: inputs.ids.domain,
                endpoint: *endpoint,
                vni,
                flags: port_flags(*interface)
                    | flag(port.options.standby, map::PORT_STANDBY)
                    | flag(port.options.chains.appliance, map::PORT_APPLIANCE)
                    | flag(port.options.chains.mirror, map::PORT_MIRROR)
                    | flag(port.options.moved, map::PORT_MOVED)
                    | flag(
                        port.options.host.as_ref().is_some_and(|host| host.is_transparent),
                        map::PORT_TRANSPARENT,
                    )
                    | flag(port.options.has_extra_macs(), map::PORT_MORE_MACS),
                slot: map::slot::station(vni, mac),
                mac,
                host_mac: interface.mac,
            };
            tables.ports.insert(interface.ifindex, value);
        }
    }
}

/// An FDB entry's identity, as the maps hold it between updates.
fn identity(station: &FdbEntry) -> map::Groups {
    [station.identity, station.identity, 0, 0]
}

fn port_flags(interface: Interface) -> u32 {
    flag(interface.namespace, map::PORT_NAMESPACE)
}

pub(crate) fn flag<T: Default>(set: bool, flag: T) -> T {
    if set { flag } else { T::default() }
}
