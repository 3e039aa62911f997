//! Computes the steps of a connection's first packet on each host, from a domain's view.

mod edge;
mod evpn;
mod forward;
mod host;
mod path;
mod policy;
mod provider;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use membership::id::{Label, NodeId};

pub use self::host::HostRouting;
pub use self::path::{Path, Stage, Step, Tuple};
pub use self::policy::{Check, Decision};
use super::stage::owner::longest_match;
use crate::compile::{self, compile_all};
use crate::forwarding::{FdbEntry, Forwarding, Location, Route, Segment};
use crate::object::Kind;
use crate::types::name::{Mac, NetworkName, Vni};
use crate::view::View;

/// Traces packets through a domain across all its hosts.
#[derive(Debug)]
pub struct Tracer {
    pub view: View,
    /// The forwarding state of all networks and endpoints. The caller may add the backends' health.
    pub domain: Forwarding,
    /// Each gateway's active node; `None` if no node is ready. Gateways that are not listed use their first node.
    pub active: BTreeMap<Label, Option<NodeId>>,
    /// The learned routes of gateway nodes that use BGP, each with a description of its next hops.
    pub learned: BTreeMap<NodeId, Vec<(IpNet, String)>>,
    /// What hosts have reported about a destination. Without a report, a host is assumed to have a route.
    pub routing: BTreeMap<(NodeId, IpAddr), HostRouting>,
    /// The names under which an endpoint has looked up an address, as its host has reported them.
    pub dns_names: BTreeMap<(Label, IpAddr), Vec<String>>,
    /// The FDB keys of the host ports.
    host_port_keys: Vec<(Vni, Mac)>,
    /// Stands for any external machine of a network with EVPN or a provider.
    machines: BTreeMap<NetworkName, FdbEntry>,
    /// Endpoints and load balancers by address.
    pub names: HashMap<IpAddr, Label>,
    /// Where subnets overlap, a source address stands for the workload in this conntrack zone.
    zone: u32,
    /// FDB keys by the endpoints' own addresses.
    owners: HashMap<IpAddr, Vec<(Vni, Mac)>>,
    /// The keys of the FDB entries that hold allowed or learned prefixes.
    holders: Vec<(Vni, Mac)>,
    /// Inner addresses and their segments, by floating IP.
    floating: HashMap<IpAddr, (IpAddr, Vni)>,
}

/// An attached endpoint.
#[derive(Debug, Clone, Copy)]
struct Workload<'a> {
    station: &'a FdbEntry,
    host: NodeId,
    network: &'a NetworkName,
    segment: &'a Segment,
}

/// The endpoints and load balancers of a domain by address.
#[must_use]
pub fn names(view: &View) -> HashMap<IpAddr, Label> {
    names_in_zone(view, 0)
}

/// Like [`names`]. Where subnets overlap, the objects in this conntrack zone take precedence.
#[must_use]
pub fn names_in_zone(view: &View, zone: u32) -> HashMap<IpAddr, Label> {
    let balancers = view.edge.balancers.iter().flat_map(|((_, name), it)| {
        let addresses = it.addresses.iter();
        addresses.map(move |ip| (it.network.as_ref(), (*ip, name.clone())))
    });
    let endpoints = view.endpoints.iter().flat_map(|(name, it)| {
        let addresses = it.addresses().chain(it.spec.mac.map(|mac| mac.link_local().into()));
        addresses.map(move |ip| (Some(&it.spec.network), (ip, name.clone())))
    });
    let (mut all, networks) = (Vec::from_iter(balancers.chain(endpoints)), compile::networks(view));
    all.sort_by_key(|(network, _)| {
        network
            .and_then(|it| networks.get(it))
            .is_none_or(|it| it.conntrack_zone == zone)
    });
    all.into_iter().map(|(_, named)| named).collect()
}

impl Tracer {
    /// Compiles the domain for a host that has all networks and no endpoint.
    #[must_use]
    pub fn new(view: View) -> Self {
        let (domain, _) = compile_all(
            &view,
            NodeId::of_key(&[0; 32]),
            &view.networks.keys().cloned().collect(),
        );
        let mut owners = HashMap::<_, Vec<_>>::new();
        for (key, station) in domain
            .stations
            .iter()
            .filter(|(_, it)| matches!(it.place, Location::Host(_)))
        {
            station
                .addresses
                .iter()
                .for_each(|it| owners.entry(*it).or_default().push(*key));
        }
        let holders = domain.stations.iter().filter(|(_, it)| !it.prefixes.is_empty());
        let floating = domain.edge.members.values().flat_map(|member| {
            let all = member.floating.iter();
            all.map(|(inner, external)| (*external, (*inner, member.station.0)))
        });
        let machines = domain.networks.iter().filter_map(|(name, segment)| {
            Some((
                name.clone(),
                domain.stations.get(&(segment.vni, Mac::MACHINES))?.clone(),
            ))
        });
        let host_ports = domain
            .stations
            .iter()
            .filter(|(_, it)| host::is_host_port(&view, &it.endpoint));
        let mut tracer = Self {
            routing: BTreeMap::new(),
            dns_names: BTreeMap::new(),
            host_port_keys: host_ports.map(|(key, _)| *key).collect(),
            machines: machines.collect(),
            learned: BTreeMap::new(),
            zone: 0,
            owners,
            holders: holders.map(|(key, _)| *key).collect(),
            floating: floating.collect(),
            active: BTreeMap::new(),
            names: HashMap::new(),
            view,
            domain,
        };
        tracer.read_names();
        tracer
    }

    /// Reads ambiguous addresses as those in a conntrack zone. A zone that has changed is followed by its VNI.
    pub fn enter_zone(&mut self, zone: u32) {
        let zone = Vni::try_from(u64::from(zone)).map_or(0, |vni| self.zone_of(vni));
        if std::mem::replace(&mut self.zone, zone) != zone {
            self.read_names();
        }
    }

    /// The conntrack zone of the workload that has an address or a floating IP.
    #[must_use]
    pub fn zone_of_address(&self, address: IpAddr) -> Option<u32> {
        let own = || Some(self.workload(address, None)?.segment.conntrack_zone);
        self.floating
            .get(&address)
            .map(|(_, vni)| self.zone_of(*vni))
            .or_else(own)
    }

    fn zone_of(&self, vni: Vni) -> u32 {
        let segment = self.domain.networks.values().find(|it| it.vni == vni);
        segment.map_or(0, |it| it.conntrack_zone)
    }

    fn read_names(&mut self) {
        let mut names = names_in_zone(&self.view, self.zone);
        for key in &self.holders {
            let (station, is_near) = (&self.domain.stations[key], self.zone_of(key.0) == self.zone);
            for held in station
                .prefixes
                .iter()
                .filter(|it| it.prefix_len() == it.max_prefix_len())
            {
                if is_near || !names.contains_key(&held.addr()) {
                    names.insert(held.addr(), station.endpoint.clone());
                }
            }
        }
        self.names = names;
    }

    /// One path for each backend and next hop. An open connection keeps its `backend`.
    #[must_use]
    pub fn paths(&self, tuple: Tuple, backend: Option<SocketAddr>) -> Vec<Path> {
        let (mut path, source) = (Path::new(tuple, backend), tuple.source.ip());
        if let Some(paths) = self
            .receive_from_machine(&path)
            .or_else(|| self.receive_from_vlan(&path))
        {
            return paths;
        }
        if self.is_outside(source) {
            path.step(Stage::Source, None, format!("{source} is outside the domain"));
            return self.reach_host(&path).unwrap_or_else(|| self.inbound(path));
        }
        // The endpoint that has the address in this zone may be detached, unlike one in an overlapping subnet.
        let named = self.names.get(&source).and_then(|it| self.view.endpoints.get(it));
        let network = named.and_then(|it| self.domain.networks.get(&it.spec.network));
        let Some(from) = self.workload(source, network.map(|it| it.vni)) else {
            return self.drop_unowned(path, source, "source_address");
        };
        path.arrive(from.host);
        path.step(
            Stage::Source,
            Some((Kind::Endpoint, &from.station.endpoint)),
            format!("{source} in network {}", from.network),
        );
        self.bypass_host_port(&path, from)
            .unwrap_or_else(|| self.balance(path, Some(from), &|path| self.forward(path, from)))
    }

    /// Whether packets from an address can only come through a gateway.
    #[must_use]
    pub fn is_outside(&self, address: IpAddr) -> bool {
        let routed = |router| {
            self.domain
                .routers
                .get(router)
                .and_then(|it| longest_match(&it.routes, address))
        };
        let in_subnet = || {
            self.view
                .networks
                .values()
                .flat_map(|it| it.spec.subnets.iter())
                .any(|it| it.contains(address))
        };
        !self.owners.contains_key(&address)
            && (self
                .domain
                .edge
                .gateways
                .values()
                .any(|it| routed(&it.spec.router) == Some(&Route::Gateway))
                || !in_subnet() && self.workload(address, None).is_none())
    }

    /// The owner of an address in one segment, or else in the current zone or any other.
    fn workload(&self, address: IpAddr, vni: Option<Vni>) -> Option<Workload<'_>> {
        let find = |is_wanted: &dyn Fn(Vni) -> bool| {
            let holders = self.holders.iter().filter(|key| is_wanted(key.0));
            let held = holders.flat_map(|key| self.domain.stations[key].prefixes.iter().map(move |it| (it, key)));
            let own = self
                .owners
                .get(&address)
                .into_iter()
                .flatten()
                .rfind(|key| is_wanted(key.0));
            own.or_else(|| longest_match(held, address))
        };
        let key = match vni {
            Some(vni) => find(&|it| it == vni)?,
            None => find(&|it| self.zone_of(it) == self.zone).or_else(|| find(&|_| true))?,
        };
        self.workload_at(key)
    }

    fn workload_at(&self, key: &(Vni, Mac)) -> Option<Workload<'_>> {
        let station = &self.domain.stations[key];
        let Location::Host(host) = station.place else {
            return None;
        };
        let (network, segment) = self.domain.networks.iter().find(|(_, it)| it.vni == key.0)?;
        Some(Workload {
            station,
            host,
            network,
            segment,
        })
    }

    /// Drops a packet whose address has no FDB entry, and explains why.
    fn drop_unowned(&self, path: Path, address: IpAddr, reason: &'static str) -> Vec<Path> {
        let Some((name, seen)) = self
            .names
            .get(&address)
            .and_then(|it| self.view.endpoints.get_key_value(it))
        else {
            return path.dropped(reason, None, format!("no endpoint has {address}"));
        };
        let why = if seen.attachment.is_some() {
            "is not in effect; see its conditions"
        } else {
            "is not attached"
        };
        path.dropped("not_attached", Some((Kind::Endpoint, name)), format!("{name} {why}"))
    }
}
