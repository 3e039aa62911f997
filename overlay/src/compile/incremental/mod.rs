//! Recompiles only the endpoints that a change affects.
//!
//! `tests/follow.rs` checks that the result equals that of a full compile.
//!
//! An endpoint is affected if its records changed, or if it shares or shared an exclusive resource with an affected
//! endpoint: a MAC address, IP address, prefix or claim (`holdings`). Next hops and host ports are always included. A policy
//! change affects no endpoint, only the groups of their `identities`. A change of a load balancer's backends affects those
//! that join or leave.
//!
//! Any other change (a network, router or tunnel endpoint) requires a full compile, and
//! [`IncrementalState::affected_part`] returns `None`. A full compile can rebuild all state kept here.

mod balancers;
mod excerpt;
mod holdings;
mod identities;
mod part;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub use excerpt::{Excerpt, Selection};
pub use holdings::Holdings;
use membership::id::NodeId;
pub use part::Part;
pub use records::Records;

use self::excerpt::Locations;
use self::identities::Identities;
use super::policies::{self, Policies};
use super::{compile_all, compile_part};
pub use crate::compat::compile_incremental::*;
use crate::forwarding::condition::Conditions;
use crate::forwarding::{Change, FdbEntry, Forwarding, Identity, Location, Rule};
use crate::object::Kind;
use crate::types::name::{DomainName, EndpointName, Mac, NetworkName, PolicyName, Vni};
use crate::view::{AddressSets, PolicyVersion, View};

/// The incremental compiler's state for one domain on one host.
#[derive(Debug)]
pub struct IncrementalState {
    here: NodeId,
    /// The current forwarding state, without FDB entries and conditions.
    forwarding: Forwarding,
    /// The FDB entry for each endpoint's own MAC address.
    primary: BTreeMap<EndpointName, PrimaryEntry>,
    /// The FDB keys of each endpoint's additional MAC addresses.
    secondary: BTreeMap<EndpointName, Vec<(Vni, Mac)>>,
    /// The number of endpoints in `primary`, per VNI and remote host.
    counts: BTreeMap<(Vni, NodeId), u32>,
    pub(crate) holdings: Holdings,
    policies: Policies,
    /// Saves decoding all policies when one changes.
    decoded_policies: BTreeMap<PolicyName, Vec<PolicyVersion>>,
    /// Only a full compile changes them.
    address_sets: AddressSets,
    identities: Identities,
    /// Only a full compile changes them.
    balancer_conditions: Conditions,
    balancer_addresses: BTreeSet<IpAddr>,
    locations: Locations,
}

/// The key, location and identity of an FDB entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PrimaryEntry {
    vni: Vni,
    mac: Mac,
    place: Location,
    identity: Identity,
}

impl IncrementalState {
    /// Compiles a domain in full, as the base for incremental updates. `holdings` must come from the same records as
    /// `view`.
    #[must_use]
    pub fn start(view: &View, here: NodeId, holdings: Holdings) -> (Self, Forwarding) {
        let (forwarding, policies) = compile_all(view, here, &BTreeSet::new());
        let of_balancers = forwarding
            .conditions
            .iter()
            .filter(|((kind, _), _)| *kind == Kind::LoadBalancer);
        let balancers = view.edge.balancers.values();
        let mut state = Self {
            here,
            forwarding: Forwarding {
                ports: forwarding.ports.clone(),
                ..forwarding.without_endpoints()
            },
            primary: BTreeMap::new(),
            secondary: BTreeMap::new(),
            counts: BTreeMap::new(),
            holdings,
            policies,
            identities: Identities::default(),
            decoded_policies: view.policies.clone(),
            address_sets: view.address_sets.clone(),
            balancer_conditions: of_balancers.map(|(key, it)| (key.clone(), it.clone())).collect(),
            balancer_addresses: balancers.flat_map(|spec| spec.addresses.iter().copied()).collect(),
            locations: Locations::default(),
        };
        state.locations.update(view.endpoints.keys(), view);
        for (at, station) in &forwarding.stations {
            state.insert_entry(*at, station, view);
        }
        (state, forwarding)
    }

    #[must_use]
    pub fn domain(&self) -> &DomainName {
        &self.forwarding.domain
    }

    /// Recompiles the affected endpoints. Returns `None` if other endpoints are affected too; the caller must then run
    /// a full compile.
    pub fn recompile(&mut self, part: Part) -> Option<Change> {
        let change = self.recompile_lending(part)?;
        self.restore(change.forwarding.clone());
        Some(change)
    }

    /// Takes back the forwarding state of the last change.
    pub fn restore(&mut self, lent: Forwarding) {
        (self.forwarding.ports, self.forwarding.rules, self.forwarding.edge) = (lent.ports, lent.rules, lent.edge);
    }

    /// Like [`Self::recompile`], but moves the ports, rules and edge into the change instead of copying them. Until
    /// [`Self::restore`], only [`Self::excerpt`] may be used.
    pub fn recompile_lending(&mut self, mut part: Part) -> Option<Change> {
        let elsewhere = self.other_local_networks(&part.names);
        let previous_rules = self.replace_policies(&mut part);
        let mut balancers = std::mem::take(&mut self.forwarding.edge.balancers);
        for ((_, name), spec) in &part.view.edge.balancers {
            balancers.get_mut(name)?.spec = spec.clone();
        }
        let mut compiled = compile_part(&part.view, self.here, &elsewhere, &self.policies, Some(balancers));
        if !self.has_same_networks(&compiled) {
            return None;
        }
        self.forwarding.edge.balancers = compiled.edge.balancers;
        compiled.conditions.extend(self.balancer_conditions.clone());
        let mut stations = BTreeMap::new();
        for name in &part.names {
            if let Some(gone) = self.remove_entry(name) {
                stations.insert((gone.vni, gone.mac), None);
            }
            stations.extend(self.secondary.remove(name).into_iter().flatten().map(|at| (at, None)));
            self.forwarding.ports.remove(name);
            self.forwarding.edge.members.remove(name);
        }
        for (network, segment) in &mut self.forwarding.networks {
            if let Some((stretch, new)) = segment
                .stretch
                .as_mut()
                .zip(compiled.networks[network].stretch.as_ref())
            {
                let reserved = &mut Arc::make_mut(stretch).reserved;
                reserved.retain(|name, _| !part.names.contains(name));
                reserved.extend(new.reserved.clone());
            }
        }
        self.forwarding.ports.extend(compiled.ports);
        self.forwarding.edge.members.extend(compiled.edge.members);
        super::host_services::configure(&mut self.forwarding.ports, &self.forwarding.edge, self.here);
        self.forwarding.routers = compiled.routers;
        self.forwarding.chains = compiled.chains;
        for (at, station) in compiled.stations {
            self.insert_entry(at, &station, &part.view);
            stations.insert(at, Some(station));
        }
        self.holdings.replace(part.resources);
        self.locations.update(&part.names, &part.view);
        self.update_remote_hosts(&part.view);
        let forwarding = Forwarding {
            conditions: compiled.conditions,
            names: compiled.names,
            zone: compiled.zone,
            recording: compiled.recording,
            ports: std::mem::take(&mut self.forwarding.ports),
            rules: std::mem::take(&mut self.forwarding.rules),
            edge: std::mem::take(&mut self.forwarding.edge),
            ..self.forwarding.without_endpoints()
        };
        let selectors = previous_rules.is_some().then_some(&self.policies.selectors);
        Some(Change {
            forwarding,
            endpoints: part.names,
            stations,
            identities: self.identities.take_changes(selectors),
            previous_rules,
        })
    }

    /// Recompiles the policies if the part has any. Returns the previous rules if they or their selectors have changed.
    fn replace_policies(&mut self, part: &mut Part) -> Option<Vec<Rule>> {
        if part.policies.is_empty() {
            return None;
        }
        for name in &part.policies {
            self.decoded_policies.remove(name);
        }
        self.decoded_policies.extend(std::mem::take(&mut part.view.policies));
        part.view.address_sets.clone_from(&self.address_sets);
        let (policies, rules) = policies::compile(&part.view, &self.decoded_policies);
        let previous = std::mem::replace(&mut self.policies, policies);
        self.forwarding.default_policy = self.policies.default;
        let differs = rules != self.forwarding.rules || previous.selectors != self.policies.selectors;
        (differs && !self.forwarding.networks.is_empty()).then(|| std::mem::replace(&mut self.forwarding.rules, rules))
    }

    /// The networks with a local port of any endpoint that is not in `names`.
    fn other_local_networks(&self, names: &BTreeSet<EndpointName>) -> BTreeSet<NetworkName> {
        let ports = self.forwarding.ports.iter();
        let others = ports.filter(|(name, _)| !names.contains(*name));
        others.map(|(_, port)| port.network.clone()).collect()
    }

    /// Whether the networks, VNIs, MTUs and routers are unchanged, so that the other endpoints' FDB entries stay valid.
    fn has_same_networks(&self, compiled: &Forwarding) -> bool {
        let numbers = |forwarding: &Forwarding| {
            let networks = forwarding.networks.iter();
            let fields =
                networks.map(|(name, segment)| (name.clone(), segment.vni, segment.mtu, segment.router.clone()));
            fields.collect::<Vec<_>>()
        };
        numbers(compiled) == numbers(&self.forwarding)
    }

    fn insert_entry(&mut self, (vni, mac): (Vni, Mac), station: &FdbEntry, view: &View) {
        let (endpoint, place, identity) = (station.endpoint.clone(), station.place, station.identity);
        if let Location::External(_) | Location::Unknown = place {
            // Only a full compile changes external machines, but a policy change must update their groups.
            let specs = view
                .networks
                .values()
                .map(|network| &network.spec)
                .filter(|spec| spec.vni == Some(vni));
            let mut labels = specs.flat_map(|spec| {
                spec.evpn
                    .iter()
                    .map(|evpn| &evpn.labels)
                    .chain(spec.provider.iter().map(|provider| &provider.labels))
            });
            return labels
                .find(|labels| labels.identity() == identity)
                .map_or((), |labels| self.identities.add(identity, labels));
        }
        if station.sharing.as_ref().is_some_and(|sharing| sharing.secondary) {
            return self.secondary.entry(endpoint).or_default().push((vni, mac));
        }
        if let Location::Host(host) = place {
            *self.counts.entry((vni, host)).or_default() += 1;
        }
        self.identities.add(identity, &view.endpoints[&endpoint].spec.labels);
        self.primary.insert(
            endpoint,
            PrimaryEntry {
                vni,
                mac,
                place,
                identity,
            },
        );
    }

    fn remove_entry(&mut self, endpoint: &EndpointName) -> Option<PrimaryEntry> {
        let gone = self.primary.remove(endpoint)?;
        self.identities.remove(gone.identity);
        if let Location::Host(host) = gone.place
            && let Some(count) = self.counts.get_mut(&(gone.vni, host))
        {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&(gone.vni, host));
            }
        }
        Some(gone)
    }

    /// Recomputes the remote hosts of each segment and of the domain.
    fn update_remote_hosts(&mut self, view: &View) {
        for segment in self.forwarding.networks.values_mut() {
            let vni = segment.vni;
            let members = self.counts.keys().filter(|(of, _)| *of == vni);
            segment.members = members.map(|(_, host)| *host).collect();
        }
        let hosts: BTreeSet<NodeId> = self
            .counts
            .keys()
            .map(|(_, host)| *host)
            .chain(self.forwarding.edge.gateway_hosts())
            .collect();
        let vteps = hosts
            .into_iter()
            .filter_map(|host| Some((host, view.hosts.get(&host)?.clone())));
        self.forwarding.hosts = vteps.collect();
    }
}
