//! Lookup tables of the programmed ports for DHCP, DNS and address learning. The reconciler keeps them up to date.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, RwLockReadGuard};

use datapath::PortId;
use overlay::fact::Binding;
use overlay::forwarding::backends::Health;
use overlay::forwarding::edge::{Edge, Gateway};
use overlay::forwarding::{FdbEntry, Forwarding, Location, Port, Segment, Services};
use overlay::name::{DomainName, EndpointName, Mac, NetworkName, Vni};
use overlay::object::domain::Encryption;
use overlay::object::services::Record;

use super::compile::Update;
use crate::locks::Shared;

/// Clones share their content.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory(Shared<Content>);

#[derive(Debug, Default)]
pub(crate) struct Content {
    /// By the endpoint's local ID.
    pub(crate) workloads: HashMap<u32, Arc<Workload>>,
    pub(crate) domains: BTreeMap<DomainName, Domain>,
}

impl Content {
    pub(crate) fn gateways(&self, domain: &DomainName) -> impl Iterator<Item = &Gateway> {
        self.domains
            .get(domain)
            .into_iter()
            .flat_map(|it| it.edge.gateways.values())
    }
}

/// A programmed port.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) id: PortId,
    pub(crate) domain: DomainName,
    pub(crate) name: EndpointName,
    pub(crate) port: Port,
    pub(crate) network: Arc<Network>,
}

impl Workload {
    /// Whether both are interfaces of one container.
    pub(crate) fn shares_namespace(&self, other: &Self) -> bool {
        matches!(
            (&self.port.binding, &other.port.binding),
            (Binding::Namespace { path, .. }, Binding::Namespace { path: other, .. }) if path == other
        )
    }
}

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) mtu: u16,
    pub(crate) conntrack_zone: u32,
    /// The MAC address of the service addresses.
    pub(crate) mac: [u8; 6],
    pub(crate) services: Arc<Services>,
    /// `DOMAIN.internal`.
    pub(crate) zone: String,
    pub(crate) records: StaticRecords,
}

/// By qualified name.
pub(crate) type StaticRecords = HashMap<String, Vec<Record>>;

/// A MAC address, optionally with an IP address that was learned for it.
pub(crate) type Learnable = ([u8; 6], Option<IpAddr>);

#[derive(Debug, Default)]
pub(crate) struct Domain {
    pub(crate) networks: BTreeMap<NetworkName, Arc<Network>>,
    pub(crate) addresses: BTreeMap<EndpointName, Box<[IpAddr]>>,
    /// An address has several names only where subnets overlap.
    names: BTreeMap<IpAddr, Vec<EndpointName>>,
    /// The conntrack zones of attached endpoints and of load balancers, if a network has a resolver.
    zones: BTreeMap<EndpointName, u32>,
    /// The static DNS records of all networks.
    pub(crate) records: StaticRecords,
    /// The endpoints of each qualified alias, and the aliases of each endpoint.
    aliased: HashMap<String, BTreeSet<EndpointName>>,
    aliases: BTreeMap<EndpointName, Vec<String>>,
    /// The qualified `hostname` of the endpoints that have one.
    pub(crate) hostnames: BTreeMap<EndpointName, String>,
    /// The addresses of the local endpoints that share any.
    held: BTreeMap<EndpointName, BTreeSet<Learnable>>,
    pub(crate) edge: Arc<Edge>,
    pub(crate) encryption: Encryption,
}

impl Directory {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Content> {
        self.0.read()
    }

    pub(crate) fn find(&self, domain: &DomainName, name: &EndpointName) -> Option<Arc<Workload>> {
        self.read()
            .workloads
            .values()
            .find(|it| it.name == *name && it.domain == *domain)
            .cloned()
    }

    /// Whether the datapath sends traffic for a shared address to this workload.
    pub(crate) fn holds(&self, workload: &Workload, address: Learnable) -> bool {
        let content = self.read();
        let held = content
            .domains
            .get(&workload.domain)
            .and_then(|domain| domain.held.get(&workload.name));
        held.is_some_and(|held| held.contains(&address))
    }

    /// Records what the datapath has applied. `id` finds an endpoint's programmed port.
    pub(crate) fn update(
        &self,
        name: &DomainName,
        update: &Update,
        edge: Arc<Edge>,
        id: impl Fn(&EndpointName) -> Option<PortId>,
    ) {
        let whole = match update {
            Update::Replace(forwarding) => Some(Domain::new(forwarding)),
            Update::Change(_) | Update::Remove => None,
        };
        // It is dropped after the lock is released.
        let mut previous;
        let mut content = self.0.write();
        previous = content.domains.remove(name);
        let is_unchanged = |workload: &Workload| {
            matches!(update, Update::Change(change) if !change.endpoints.contains(&workload.name))
                && id(&workload.name) == Some(workload.id)
                && workload.port.binding != Binding::Host
        };
        content
            .workloads
            .retain(|_, workload| workload.domain != *name || is_unchanged(workload));
        let mut domain = whole.or_else(|| previous.take()).unwrap_or_default();
        let forwarding = match update {
            Update::Remove => return,
            Update::Replace(forwarding) => forwarding,
            Update::Change(change) => {
                change.endpoints.iter().for_each(|endpoint| domain.remove(endpoint));
                domain.add(
                    &change.forwarding,
                    change
                        .stations
                        .iter()
                        .filter_map(|(key, station)| Some((*key, station.as_ref()?))),
                );
                &change.forwarding
            }
        };
        for (endpoint, port) in &forwarding.ports {
            let Some((id, network)) = id(endpoint).zip(domain.networks.get(&port.network)) else {
                continue;
            };
            content.workloads.entry(id.endpoint).or_insert_with(|| {
                Arc::new(Workload {
                    id,
                    domain: name.clone(),
                    name: endpoint.clone(),
                    port: port.clone(),
                    network: network.clone(),
                })
            });
        }
        (domain.edge, domain.encryption) = (edge, forwarding.encryption);
        content.domains.insert(name.clone(), domain);
    }

    pub(super) fn set_health(&self, domain: &DomainName, health: Health) {
        if let Some(domain) = self.0.write().domains.get_mut(domain)
            && domain.edge.health != health
        {
            Arc::make_mut(&mut domain.edge).health = health;
        }
    }

    pub(crate) fn encryption(&self, domain: &DomainName) -> Encryption {
        self.read()
            .domains
            .get(domain)
            .map(|it| it.encryption)
            .unwrap_or_default()
    }

    pub(crate) fn edge(&self, domain: &DomainName) -> Option<Arc<Edge>> {
        Some(self.read().domains.get(domain)?.edge.clone())
    }
}

impl Domain {
    fn new(forwarding: &Forwarding) -> Self {
        let networks = forwarding
            .networks
            .iter()
            .map(|(name, segment)| (name.clone(), Arc::new(Network::new(forwarding, segment))));
        let mut domain = Self {
            networks: networks.collect(),
            records: by_name(&forwarding.domain, &forwarding.zone.records),
            ..Self::default()
        };
        for (name, balancer) in &forwarding.edge.balancers {
            for frontend in balancer.own_frontends() {
                domain.names.entry(frontend.address).or_default().push(name.clone());
                let segment = frontend.network.as_ref().and_then(|it| forwarding.networks.get(it));
                domain.zones.extend(segment.map(|it| (name.clone(), it.conntrack_zone)));
            }
        }
        domain.add(
            forwarding,
            forwarding.stations.iter().map(|(key, station)| (*key, station)),
        );
        domain
    }

    fn add<'a>(&mut self, forwarding: &Forwarding, stations: impl Iterator<Item = ((Vni, Mac), &'a FdbEntry)>) {
        for (name, addresses) in &forwarding.names {
            for address in addresses {
                let names = self.names.entry(*address).or_insert_with(|| Vec::with_capacity(1));
                names.retain(|it| it != name);
                names.push(name.clone());
            }
            self.addresses.insert(name.clone(), addresses.clone());
        }
        for (endpoint, aliases) in &forwarding.zone.aliases {
            let aliases: Vec<String> = aliases
                .iter()
                .map(|it| it.qualified(forwarding.domain.as_str()))
                .collect();
            for alias in &aliases {
                self.aliased.entry(alias.clone()).or_default().insert(endpoint.clone());
            }
            self.aliases.insert(endpoint.clone(), aliases);
        }
        for (endpoint, hostname) in &forwarding.zone.hostnames {
            self.hostnames
                .insert(endpoint.clone(), hostname.qualified(forwarding.domain.as_str()));
        }
        let zones = BTreeMap::from_iter(forwarding.networks.values().map(|it| (it.vni, it.conntrack_zone)));
        for ((vni, mac), station) in stations {
            if let Some(zone) = zones
                .get(&vni)
                .filter(|_| self.addresses.contains_key(&station.endpoint))
            {
                self.zones.insert(station.endpoint.clone(), *zone);
            }
            if let Some(sharing) = station.sharing.as_ref().filter(|_| station.place == Location::Here) {
                let mac = mac.octets();
                let learned = sharing
                    .learned
                    .keys()
                    .chain(&station.addresses)
                    .map(|address| (mac, Some(*address)));
                self.held
                    .entry(station.endpoint.clone())
                    .or_default()
                    .extend(learned.chain([(mac, None)]));
            }
        }
    }

    fn remove(&mut self, endpoint: &EndpointName) {
        self.held.remove(endpoint);
        self.zones.remove(endpoint);
        self.hostnames.remove(endpoint);
        for alias in self.aliases.remove(endpoint).into_iter().flatten() {
            if self
                .aliased
                .get_mut(&alias)
                .is_some_and(|all| all.remove(endpoint) && all.is_empty())
            {
                self.aliased.remove(&alias);
            }
        }
        for address in self.addresses.remove(endpoint).into_iter().flatten() {
            if let Entry::Occupied(mut names) = self.names.entry(address) {
                names.get_mut().retain(|it| it != endpoint);
                if names.get().is_empty() {
                    names.remove();
                }
            }
        }
    }

    /// The endpoint or load balancer that has an address, preferably in this conntrack zone.
    pub(crate) fn name(&self, address: IpAddr, zone: u32) -> Option<&EndpointName> {
        let names = self.names.get(&address)?.iter();
        names.max_by_key(|it| self.zones.get(*it) == Some(&zone))
    }

    /// The addresses of all endpoints that have a qualified alias.
    pub(crate) fn resolve_alias(&self, alias: &str) -> Option<Box<[IpAddr]>> {
        let endpoints = self.aliased.get(alias)?.iter();
        Some(
            endpoints
                .filter_map(|name| self.addresses.get(name))
                .flatten()
                .copied()
                .collect(),
        )
    }

    /// The addresses of an endpoint, or else of a load balancer.
    pub(crate) fn resolve(&self, name: &EndpointName) -> Option<Box<[IpAddr]>> {
        let service = || {
            Some(
                self.edge
                    .balancers
                    .get(name)?
                    .own_frontends()
                    .map(|it| it.address)
                    .collect(),
            )
        };
        self.addresses.get(name).cloned().or_else(service)
    }
}

/// Indexes records by qualified name, without duplicates: several networks may list the same record.
fn by_name(domain: &DomainName, records: &[Record]) -> StaticRecords {
    let mut named = StaticRecords::new();
    for record in records {
        let same_name = named.entry(record.name().qualified(domain.as_str())).or_default();
        if same_name.iter().all(|it| it.data() != record.data()) {
            same_name.push(record.clone());
        }
    }
    named
}

impl Network {
    fn new(forwarding: &Forwarding, segment: &Segment) -> Self {
        let router = segment.router.as_ref().and_then(|name| forwarding.routers.get(name));
        Self {
            mtu: segment.mtu,
            conntrack_zone: segment.conntrack_zone,
            mac: router.map_or([0; 6], |router| router.mac.octets()),
            services: segment.services.clone(),
            zone: format!("{}.internal", forwarding.domain),
            records: by_name(
                &forwarding.domain,
                segment.services.dns.as_ref().map_or(&[], |dns| &dns.records),
            ),
        }
    }

    /// The service address in the subnet of an on-link address.
    pub(crate) fn service_address(&self, address: IpAddr) -> Option<IpAddr> {
        self.services
            .subnets
            .iter()
            .find(|subnet| subnet.contains(address))
            .map(|subnet| self.services.address(*subnet))
    }
}
