//! Computes the steps of a connection's first packet on each host, from a domain's view.

mod edge;
mod forward;
mod path;
mod policy;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};

use membership::id::{Label, NodeId};

pub use self::path::{Path, Stage, Step, Tuple};
pub use self::policy::{Check, Decision};
use super::stage::owner::longest_match;
use crate::compile::compile_all;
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
    /// Endpoints and load balancers by address.
    pub names: HashMap<IpAddr, Label>,
    /// FDB keys by the endpoints' own addresses.
    owners: HashMap<IpAddr, (Vni, Mac)>,
    /// The keys of the FDB entries that hold allowed or learned prefixes.
    holders: Vec<(Vni, Mac)>,
    /// Inner addresses by floating IP.
    floating: HashMap<IpAddr, IpAddr>,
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
    let balancers = view
        .edge
        .balancers
        .iter()
        .flat_map(|((_, name), it)| it.addresses.iter().map(|ip| (*ip, name.clone())));
    let endpoints = view.endpoints.iter().flat_map(|(name, it)| {
        it.addresses()
            .chain(it.spec.mac.map(|mac| mac.link_local().into()))
            .map(|ip| (ip, name.clone()))
    });
    balancers.chain(endpoints).collect()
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
        let (stations, mut names) = (domain.stations.iter(), names(&view));
        for it in domain.stations.values() {
            let held = it.prefixes.iter().filter(|it| it.prefix_len() == it.max_prefix_len());
            names.extend(held.map(|prefix| (prefix.addr(), it.endpoint.clone())));
        }
        Self {
            owners: stations
                .clone()
                .flat_map(|(key, it)| it.addresses.iter().map(|ip| (*ip, *key)))
                .collect(),
            holders: stations
                .filter(|(_, it)| !it.prefixes.is_empty())
                .map(|(key, _)| *key)
                .collect(),
            floating: domain
                .edge
                .members
                .values()
                .flat_map(|it| &it.floating)
                .map(|(inner, external)| (*external, *inner))
                .collect(),
            active: BTreeMap::new(),
            names,
            view,
            domain,
        }
    }

    /// One path for each backend and next hop. An open connection keeps its `backend`.
    #[must_use]
    pub fn paths(&self, tuple: Tuple, backend: Option<SocketAddr>) -> Vec<Path> {
        let (mut path, source) = (Path::new(tuple, backend), tuple.source.ip());
        if self.is_outside(source) {
            path.step(Stage::Source, None, format!("{source} is outside the domain"));
            return self.inbound(path);
        }
        let Some(from) = self.workload(source, None) else {
            return self.drop_unowned(path, source, "source_address");
        };
        path.arrive(from.host);
        path.step(
            Stage::Source,
            Some((Kind::Endpoint, &from.station.endpoint)),
            format!("{source} in network {}", from.network),
        );
        self.balance(path, Some(from.network), &|path| self.forward(path, from))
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

    /// The owner of an address, in one segment or in any.
    fn workload(&self, address: IpAddr, vni: Option<Vni>) -> Option<Workload<'_>> {
        let within = |key: &&(Vni, Mac)| vni.is_none_or(|it| it == key.0);
        let held = self
            .holders
            .iter()
            .filter(within)
            .flat_map(|key| self.domain.stations[key].prefixes.iter().map(move |it| (it, key)));
        let key = self
            .owners
            .get(&address)
            .filter(within)
            .or_else(|| longest_match(held, address))?;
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
