//! Lowers gateways, floating IPs and load balancers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use datapath_common::bgp::BGP_UPLINK;
use datapath_common::gateway::{self as map, External};
use datapath_common::nat::{BlockKey, NatKey, PortBlock, backend_id};
use datapath_common::{Address, HERE, StationKey, ZONE_SHIFT};
use ipnet::IpNet;
use membership::id::NodeId;
use overlay::forwarding::edge::{Edge, EdgeEndpoint, Gateway};
use overlay::forwarding::{Forwarding, Location, Route, Router};
use overlay::name::NetworkName;
use overlay::object::gateway::GatewayMode;

use super::{NO_TUNNEL, Tunnels, flag, maglev, routes, services};
use crate::sys::links::fnv1a;
use crate::table::ids::DomainIds;
use crate::table::registry::Tables;
use crate::table::tables::address;

/// The backends of each pool.
pub(crate) type Pools = BTreeMap<u64, Vec<maglev::Member>>;

/// A domain's gateways, floating IPs and load balancers, with this host's local IDs. They are cached, so that a health
/// change can be applied without lowering the rest of the domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalEdge {
    pub(crate) edge: Arc<Edge>,
    pub(crate) ids: DomainIds,
    peers: BTreeMap<NodeId, u32>,
    /// VNI and router MAC.
    pub(crate) segments: BTreeMap<NetworkName, (u32, [u8; 6])>,
    /// The conntrack zones other than 0.
    zones: BTreeMap<NetworkName, u32>,
    /// The routers that have static routes to next hops.
    routers: Vec<Router>,
}

/// An edge with its map entries, which NAT garbage collection reads too.
#[derive(Debug)]
pub(crate) struct LoweredEdge {
    pub(crate) local: LocalEdge,
    pub(crate) tables: Tables,
    pub(crate) pools: Pools,
    pub(super) cache: services::Cache,
}

impl LocalEdge {
    pub(crate) fn new(wanted: &Forwarding, numbers: &DomainIds, tunnels: &Tunnels) -> Self {
        let segments = wanted.networks.iter().filter_map(|(name, it)| {
            Some((
                name.clone(),
                (it.vni.get(), wanted.routers.get(it.router.as_ref()?)?.mac.octets()),
            ))
        });
        let has_next_hops = |router: &&Router| router.routes.values().any(|it| matches!(it, Route::Via(_)));
        let zoned = wanted.networks.iter().filter(|(_, it)| it.conntrack_zone != 0);
        Self {
            zones: zoned.map(|(name, it)| (name.clone(), it.conntrack_zone)).collect(),
            routers: wanted.routers.values().filter(has_next_hops).cloned().collect(),
            edge: Arc::new(wanted.edge.clone()),
            ids: numbers.clone(),
            peers: tunnels.hosts.clone(),
            segments: segments.collect(),
        }
    }

    /// `previous` only saves work.
    pub(crate) fn lower(self, previous: Option<&LoweredEdge>) -> LoweredEdge {
        let mut tables = Tables::default();
        for gateway in self.edge.gateways.values() {
            self.gateway(gateway, &mut tables);
        }
        for (name, member) in &self.edge.members {
            let Some((_, gateway)) = self.edge.gateway_of(&member.network) else {
                continue;
            };
            self.member(member, gateway, &mut tables);
            if let Some(endpoint) = self.ids.endpoints.get(name) {
                self.local_member(*endpoint, member, gateway, &mut tables);
            }
        }
        self.search_hosts(&mut tables);
        let (pools, cache) = services::lower(&self, previous, &mut tables);
        LoweredEdge {
            local: self,
            tables,
            pools,
            cache,
        }
    }

    /// A network's conntrack zone, as in `Segment::zone`.
    pub(crate) fn zone(&self, network: &NetworkName) -> u32 {
        self.zones.get(network).map_or(0, |zone| zone << ZONE_SHIFT)
    }

    /// Whether a local endpoint is behind a gateway in mode `host`.
    pub(crate) fn masquerades(&self) -> bool {
        let mut local = self.ids.endpoints.keys().filter_map(|name| self.edge.members.get(name));
        local.any(|it| {
            self.edge
                .gateway_of(&it.network)
                .is_some_and(|(_, it)| it.spec.mode == GatewayMode::Host)
        })
    }

    /// Whether a router's best route to `address` is via a next hop. The next hop's host then does NAT for the address.
    pub(crate) fn is_behind_next_hop(&self, address: IpAddr) -> bool {
        self.routers.iter().any(|router| {
            let matching = router.routes.iter().filter(|(prefix, _)| prefix.contains(&address));
            matches!(
                matching.max_by_key(|(prefix, _)| prefix.prefix_len()),
                Some((_, Route::Via(_)))
            )
        })
    }

    /// Lists the hosts that a gateway node queries, in order, to find the backend of a load-balanced connection for
    /// which it has no state. Any endpoint may have been a backend, but hosts with current backends come first.
    /// Unreachable hosts come last: a query to one gets no reply, so the search stalls there instead of failing.
    fn search_hosts(&self, tables: &mut Tables) {
        let is_gateway_node = self.edge.gateways.values().any(|it| it.position().is_some());
        if !is_gateway_node || self.edge.frontends().all(|it| it.network.is_some()) {
            return;
        }
        let (health, mut serves) = (&self.edge.health, BTreeMap::<NodeId, bool>::new());
        for member in self.edge.members.values().filter(|it| !health.lost.contains(&it.host)) {
            *serves.entry(member.host).or_default() |= !member.serves.is_empty();
        }
        let mut hosts = Vec::from_iter(serves);
        hosts.sort_by_key(|(host, serves)| (health.unreachable.contains(host), !serves));
        let peers = hosts.iter().filter_map(|(host, _)| self.peers.get(host));
        tables.search_hosts.extend(
            (0..)
                .zip(peers)
                .map(|(position, peer)| (self.key(position, [0; 16]), *peer)),
        );
    }

    fn gateway(&self, gateway: &Gateway, tables: &mut Tables) {
        let (spec, host) = (&gateway.spec, gateway.spec.mode == GatewayMode::Host);
        let value = map::Gateway {
            uplink: if host {
                spec.interface.as_ref().map_or(0, |name| fnv1a(name.as_bytes()))
            } else if spec.bgp.is_some() {
                BGP_UPLINK
            } else {
                gateway.failover_group()
            },
            domain: self.ids.domain,
            flags: flag(host, map::GATEWAY_HOST)
                | flag(spec.bgp.is_some(), map::GATEWAY_BGP)
                | flag(!spec.routes.is_empty(), map::GATEWAY_ROUTES)
                | flag(spec.snat_addresses.iter().any(IpAddr::is_ipv4), map::GATEWAY_SNAT4)
                | flag(spec.snat_addresses.iter().any(IpAddr::is_ipv6), map::GATEWAY_SNAT6),
            nodes: std::array::from_fn(|position| match gateway.nodes.get(position) {
                Some(Some(Location::Here)) => HERE,
                Some(Some(Location::Host(host))) => self.peers.get(host).copied().unwrap_or(NO_TUNNEL),
                _ => NO_TUNNEL,
            }),
        };
        let vnis: Vec<u32> = gateway
            .networks
            .iter()
            .filter_map(|network| Some(self.segments.get(network)?.0))
            .collect();
        tables.gateways.extend(vnis.iter().map(|vni| (*vni, value)));
        if gateway.position().is_some() {
            vnis.iter().for_each(|vni| self.external_routes(*vni, gateway, tables));
        }
        let Some(&vni) = vnis.first() else { return };
        let mut add = |prefix: IpNet, kind| {
            tables.externals.insert(
                routes::key(&prefix),
                External {
                    block_size: spec.block_size().into(),
                    ..self.external(vni, kind)
                },
            );
        };
        spec.routed_prefixes
            .iter()
            .for_each(|it| add(it.net(), map::EXTERNAL_ROUTED));
        spec.virtual_addresses
            .iter()
            .for_each(|it| add((*it).into(), map::EXTERNAL_VIRTUAL));
        spec.snat_addresses
            .iter()
            .for_each(|it| add((*it).into(), map::EXTERNAL_SNAT));
        self.edge
            .frontends()
            .filter(|it| spec.pool_contains(it.address))
            .for_each(|it| add(it.address.into(), map::EXTERNAL_SERVICE));
    }

    fn external_routes(&self, vni: u32, gateway: &Gateway, tables: &mut Tables) {
        for route in gateway.spec.routes.iter() {
            let mut key = routes::key(&route.prefix.net());
            key.data.router = vni.to_be_bytes();
            let value = External {
                inner: address(route.via),
                ..self.external(vni, map::EXTERNAL_ROUTE)
            };
            tables.externals.insert(key, value);
        }
    }

    fn member(&self, member: &EdgeEndpoint, gateway: &Gateway, tables: &mut Tables) {
        let station = station_key(member);
        for (inner, floating) in &member.floating {
            let external = External {
                inner: address(*inner),
                ..self.external(station.vni, map::EXTERNAL_FLOATING)
            };
            tables.externals.insert(routes::key(&(*floating).into()), external);
        }
        if gateway.position().is_some() {
            tables.port_owners.extend(
                member
                    .blocks
                    .iter()
                    .map(|it| (self.key(it.first.into(), address(it.address)), station)),
            );
        }
    }

    fn local_member(&self, endpoint: u32, member: &EdgeEndpoint, gateway: &Gateway, tables: &mut Tables) {
        tables.floating.extend(
            member
                .floating
                .iter()
                .map(|(inner, floating)| (self.key(member.station.0.get(), address(*inner)), address(*floating))),
        );
        // Register every address of the endpoint as a possible backend, because a gateway node may learn of a new
        // backend or floating IP before this host does.
        let choosable = member.addresses.iter().filter(|_| gateway.spec.pool().next().is_some());
        for backend in choosable.copied().map(address) {
            let words = std::array::from_fn(|index| u32::from_ne_bytes(backend.as_chunks().0[index]));
            tables.backends.insert(self.key(backend_id(words), [0; 16]), backend);
        }
        for v4 in [true, false] {
            let usable = member
                .blocks
                .iter()
                .filter(|it| !it.retiring && it.address.is_ipv4() == v4);
            let blocks = usable.clone().count() as u32;
            tables.port_blocks.extend((0..).zip(usable).map(|(index, it)| {
                (
                    BlockKey {
                        domain: self.ids.domain,
                        endpoint,
                        v4: v4.into(),
                        index,
                    },
                    PortBlock {
                        address: address(it.address),
                        first: it.first.into(),
                        size: it.size.into(),
                        blocks,
                    },
                )
            }));
        }
    }

    pub(super) fn key(&self, number: u32, address: Address) -> NatKey {
        NatKey {
            domain: self.ids.domain,
            number,
            address,
        }
    }

    fn external(&self, vni: u32, kind: u32) -> External {
        External {
            domain: self.ids.domain,
            vni,
            kind,
            block_size: 0,
            inner: [0; 16],
        }
    }
}

pub(crate) fn station_key(member: &EdgeEndpoint) -> StationKey {
    StationKey {
        vni: member.station.0.get(),
        mac: member.station.1.octets(),
        zero: [0; 2],
    }
}
