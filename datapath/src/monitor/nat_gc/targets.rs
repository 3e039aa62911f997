//! Checks a domain's NAT translations against its current endpoints, backends and external addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use datapath_common::gateway::{EXTERNAL_FLOATING, EXTERNAL_SERVICE, EXTERNAL_SNAT, External, Gateway};
use datapath_common::nat::{
    NatKey, SHARD_SHIFT, Service, ServiceKey, TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_REPLY,
    TRANSLATION_SERVICE, TRANSLATION_SNAT, TRANSLATION_TFTP, Translation,
};
use datapath_common::{Address, ConnectionKey, HERE, StationKey};

use super::{TCP, zone_of};
use crate::lower::edge::{LocalEdge, LoweredEdge, Pools, station_key};
use crate::lower::routes;
use crate::table::registry::Tables;
use crate::table::tables::{address, ip};

// A sweep makes several lookups for each translation.
type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
type HashSet<T> = std::collections::HashSet<T, foldhash::fast::RandomState>;

/// An attached endpoint whose host is not considered down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Workload {
    /// The endpoint's local ID, if it is on this host.
    pub(super) endpoint: Option<u32>,
    pub(super) mac: [u8; 6],
    pub(super) router_mac: [u8; 6],
    has_floating: bool,
}

/// A conntrack zone, and an address in it.
pub(super) type ZonedAddress = (u32, Address);

/// The first and the last port of each block.
#[derive(Debug, Default, PartialEq, Eq)]
struct PortBlocks(BTreeMap<SocketAddr, SocketAddr>);

impl PortBlocks {
    /// Whether one of them has a forward translation's SNAT port.
    fn contain(&self, entry: &Translation) -> bool {
        let port = SocketAddr::new(ip(entry.opposite.destination), entry.opposite.ports as u16);
        let block = self.0.range(..=port).next_back();
        block.is_some_and(|(_, last)| port <= *last)
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Targets {
    /// Only the services, their backends, external addresses and gateways.
    tables: Tables,
    pools: Pools,
    masquerades: bool,
    /// The domain has a gateway or load balancer but no network on this host, so `tables` lacks its addresses.
    idle: bool,
    /// The addresses of remote endpoints, whose NAT is done by their own hosts.
    pub(super) remote: HashSet<ZonedAddress>,
    local_blocks: PortBlocks,
    /// Only on a gateway node.
    remote_blocks: PortBlocks,
    pub(super) workloads: HashMap<ZonedAddress, Workload>,
    /// The conntrack zones of each router's networks, by the router's MAC address.
    zones: HashMap<[u8; 6], HashSet<u32>>,
    stations: HashSet<StationKey>,
    external_backends: HashSet<Address>,
}

impl Targets {
    pub(super) fn of(
        LoweredEdge {
            local, tables, pools, ..
        }: &LoweredEdge,
    ) -> Self {
        let external = local
            .edge
            .balancers
            .values()
            .flat_map(|balancer| balancer.spec.backends.external.iter());
        let mut targets = Self {
            external_backends: external.copied().map(address).collect(),
            tables: Tables {
                services: tables.services.clone(),
                service_backends: tables.service_backends.clone(),
                externals: tables.externals.clone(),
                gateways: tables.gateways.clone(),
                ..Tables::default()
            },
            pools: pools.clone(),
            masquerades: local.masquerades(),
            idle: local.segments.is_empty() && !local.edge.is_empty(),
            remote: remote_addresses(local),
            ..Self::default()
        };
        for (network, (_, router)) in &local.segments {
            targets.zones.entry(*router).or_default().insert(local.zone(network));
        }
        for (name, member) in local
            .edge
            .members
            .iter()
            .filter(|(_, it)| !local.edge.health.lost.contains(&it.host))
        {
            let station = station_key(member);
            targets.stations.insert(station);
            let additional = member.macs.values().map(|mac| mac.octets());
            targets
                .stations
                .extend(additional.map(|mac| StationKey { mac, ..station }));
            targets.workloads.extend(member.addresses.iter().map(|inner| {
                let workload = Workload {
                    endpoint: local.ids.endpoints.get(name).copied(),
                    mac: member.macs.get(inner).map_or(station.mac, |mac| mac.octets()),
                    router_mac: local
                        .segments
                        .get(&member.network)
                        .map_or([2, 0, 0, 0, 0, 0], |(_, mac)| *mac),
                    has_floating: member.floating.contains_key(inner),
                };
                ((local.zone(&member.network), address(*inner)), workload)
            }));
        }
        targets
    }

    /// Also reads the port blocks. They change often, so they start no sweep of their own.
    pub(super) fn with_port_blocks(edge: &LoweredEdge) -> Self {
        let (LoweredEdge { local, tables, .. }, mut targets) = (edge, Self::of(edge));
        for (name, member) in &local.edge.members {
            let blocks = match local.ids.endpoints.contains_key(name) {
                true => &mut targets.local_blocks,
                false if tables.port_owners.is_empty() => continue,
                false => &mut targets.remote_blocks,
            };
            blocks.0.extend(member.blocks.iter().map(|it| it.ports().into_inner()));
        }
        targets
    }

    /// Whether a forward translation has an SNAT port that now belongs to an endpoint on another host.
    pub(super) fn has_remote_port(&self, entry: &Translation) -> bool {
        entry.flags & (TRANSLATION_SNAT | TRANSLATION_REPLY) == TRANSLATION_SNAT && self.remote_blocks.contain(entry)
    }

    /// Whether a connection's forward translation is still valid under this configuration.
    pub(super) fn support(&self, key: &ConnectionKey, entry: &Translation) -> bool {
        let (inner, outer) = match entry.flags & TRANSLATION_INBOUND {
            0 => (key.source, entry.opposite.destination),
            _ => (entry.opposite.source, key.destination),
        };
        let (is, zone) = (|flag| entry.flags & flag != 0, zone_of(key, entry));
        let workload = self.workloads.get(&(zone, inner));
        if self.idle && !(is(TRANSLATION_INBOUND) && is(TRANSLATION_SERVICE)) {
            // The domain's last local endpoint was detached. Keep the translations for its next host to import.
            true
        } else if is(TRANSLATION_SERVICE) && is(TRANSLATION_TFTP) {
            self.exists((zone, entry.opposite.source))
        } else if is(TRANSLATION_SERVICE) && !is(TRANSLATION_SNAT | TRANSLATION_FLOATING) {
            self.keep_target(key, entry)
        } else if is(TRANSLATION_SERVICE) && key.ip_protocol() != TCP && !self.keep_target(key, entry) {
            // A server outside the domain that is no longer a backend keeps only its TCP connections.
            false
        } else if !is(TRANSLATION_INBOUND | TRANSLATION_SERVICE)
            && key.ip_protocol() != TCP
            && workload
                .zip(self.service(key, 0))
                .is_some_and(|(client, service)| client.router_mac == service.router_mac)
        {
            // The flow is older than the load balancer that now has its destination.
            false
        } else if is(TRANSLATION_FLOATING) {
            // The floating IP of a detached endpoint is not programmed, but still belongs to that endpoint.
            self.external(outer).map_or(workload.is_none(), |it| {
                it.kind == EXTERNAL_FLOATING && it.inner == inner
            })
        } else if is(TRANSLATION_SNAT) && entry.opposite.domain == 0 {
            self.masquerades && workload.is_none_or(|it| it.endpoint.is_some())
        } else if is(TRANSLATION_SNAT) {
            self.external(outer).is_some_and(|it| it.kind == EXTERNAL_SNAT)
                // The address's former endpoint may have had other blocks, for which the gateway drops replies.
                && (workload.is_none() || self.local_blocks.contain(entry))
                && (key.ip_protocol() == TCP || !workload.is_some_and(|it| it.has_floating))
        } else {
            true
        }
    }

    /// Whether a load balancer's connection may keep its backend. For TCP the backend only has to exist; for other
    /// protocols it must still be in the pool.
    pub(super) fn serve(&self, tuple: &ConnectionKey, backend: Address) -> bool {
        let mut services = (0..).map_while(|shard| self.service(tuple, shard));
        services.any(|service| match tuple.ip_protocol() {
            // While a router's connections move to another zone, they are also in a zone that this snapshot does not have.
            TCP => {
                let zones = self.zones.get(&service.router_mac).into_iter().flatten().copied();
                [tuple.zone()]
                    .into_iter()
                    .chain(zones)
                    .any(|zone| self.exists((zone, backend)))
            }
            _ => self
                .pools
                .get(&service.pool)
                .is_some_and(|pool| pool.binary_search_by_key(&backend, |member| member.address).is_ok()),
        })
    }

    /// Like [`Self::serve`], but a UDP flow must also go to the backend's current port.
    fn keep_target(&self, tuple: &ConnectionKey, entry: &Translation) -> bool {
        let (backend, port) = (entry.opposite.source, (entry.opposite.ports >> 16) as u16);
        self.serve(tuple, backend) && (tuple.ip_protocol() == TCP || self.target_port(tuple, backend) == Some(port))
    }

    fn target_port(&self, tuple: &ConnectionKey, address: Address) -> Option<u16> {
        let service = service_key(tuple, 0);
        match self.tables.service_backends.get(&ServiceKey { service, address }) {
            Some(listed) => Some(*listed as u16),
            None => Some(self.tables.services.get(&service)?.target_port),
        }
    }

    fn exists(&self, backend: ZonedAddress) -> bool {
        self.workloads.contains_key(&backend) || self.external_backends.contains(&backend.1)
    }

    fn service(&self, tuple: &ConnectionKey, shard: u32) -> Option<&Service> {
        self.tables.services.get(&service_key(tuple, shard))
    }

    /// Whether the connection goes to a load balancer's external address, and its backend's FDB entry is gone.
    pub(super) fn lack_backend(&self, tuple: &ConnectionKey, station: &StationKey) -> bool {
        !self.stations.contains(station)
            && self
                .external(tuple.destination)
                .is_some_and(|it| it.kind == EXTERNAL_SERVICE)
    }

    /// The uplink of an external address.
    pub(super) fn uplink(&self, external: Address) -> Option<u64> {
        Some(gateway_of(&self.tables, external)?.uplink)
    }

    pub(super) fn is_gateway_node(&self, external: Address) -> bool {
        gateway_of(&self.tables, external).is_some_and(|gateway| gateway.nodes.contains(&HERE))
    }

    fn external(&self, external: Address) -> Option<&External> {
        self.tables.externals.get(&routes::key(&ip(external).into()))
    }
}

fn service_key(tuple: &ConnectionKey, shard: u32) -> NatKey {
    NatKey {
        domain: tuple.domain,
        number: shard << SHARD_SHIFT | tuple.ip_protocol() << 16 | tuple.ports & 0xffff,
        address: tuple.destination,
    }
}

pub(super) fn gateway_of(tables: &Tables, external: Address) -> Option<&Gateway> {
    let external = tables.externals.get(&routes::key(&ip(external).into()))?;
    tables.gateways.get(&external.vni)
}

fn remote_addresses(local: &LocalEdge) -> HashSet<ZonedAddress> {
    let addresses = |here: bool| {
        let members = local.edge.members.iter();
        members
            .filter(move |(name, _)| local.ids.endpoints.contains_key(*name) == here)
            .flat_map(|(_, member)| member.addresses.iter().map(|it| (local.zone(&member.network), *it)))
    };
    // Endpoints on several hosts may share an address.
    let own: HashSet<_> = addresses(true).collect();
    addresses(false)
        .filter(|it| !own.contains(it) && !local.is_behind_next_hop(it.1))
        .map(|(zone, it)| (zone, address(it)))
        .collect()
}

#[cfg(test)]
mod tests {
    use datapath_common::ZONE_SHIFT;

    use super::*;

    #[test]
    fn connection_keeps_its_backend_while_its_zone_changes() {
        let (router_mac, backend, zone) = ([2, 0, 0, 0, 0, 1], [9; 16], 7 << ZONE_SHIFT);
        let workload = Workload {
            endpoint: None,
            mac: [2; 6],
            router_mac,
            has_floating: false,
        };
        let mut targets = Targets::default();
        let key = NatKey {
            number: TCP << 16,
            ..NatKey::ZERO
        };
        let service = Service {
            router_mac,
            ..Service::ZERO
        };
        targets.tables.services.insert(key, service);
        targets.workloads.insert((zone, backend), workload);
        let in_zone_0 = ConnectionKey {
            protocol: TCP,
            ..ConnectionKey::ZERO
        };
        targets.zones.insert(router_mac, [zone].into_iter().collect());
        assert!(targets.serve(&in_zone_0, backend));
        targets.zones.insert(router_mac, [0].into_iter().collect());
        assert!(!targets.serve(&in_zone_0, backend), "the address is another router's");
    }
}
