//! Applies a change of a few FDB entries, or of the rules, without lowering the whole domain.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::StationKey;
use overlay::forwarding::{Change, FdbEntry, Forwarding, Location};
use overlay::name::{EndpointName, Mac, Vni};
use tracing::debug;

use super::apply::Applied;
use super::datapath::Datapath;
use crate::diff::installed::{Installed, StationId};
use crate::diff::shares::Growth;
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::lower::policy::{Extent, extend_scope};
use crate::lower::{EXTERNAL_OWNER, Inputs, Interfaces, lower_with};
use crate::port::carrier;
use crate::port::setup::PortState;
use crate::table::registry::{Operation, Tables};
use crate::table::tables::{address, first_prefix, members};

/// One domain's FDB entries that are local to this host.
pub(crate) type LocalStations = BTreeMap<(Vni, Mac), FdbEntry>;

impl Datapath {
    /// Like [`Datapath::apply`], but incremental: updates only the FDB entries, ports and rules that `change` covers.
    /// Returns [`Error::Whole`] if the change affects more, or if the domain has not been applied yet. After any error,
    /// apply the whole domain.
    pub async fn apply_change(&mut self, change: &Change) -> Result<Applied, Error> {
        let domain = &change.forwarding.domain;
        let whole = || Error::Whole(domain.clone());
        if self.state.needs_read_back {
            return Err(whole());
        }
        // If the domain has no network on this host, the change already holds its complete desired state.
        if change.forwarding.networks.is_empty() {
            return match self.may_have(domain) {
                true => self.apply(&change.forwarding).await,
                false => Ok(Applied {
                    operations: 0,
                    ports: BTreeMap::new(),
                }),
            };
        }
        self.reconnect()?;
        // The entry is restored only on success, so a failure forces a full update.
        let here = self.local_stations.remove(domain).ok_or_else(whole)?;
        let wanted = with_stations(change, here);
        let numbers = self.assign_ids(&wanted)?;
        // An empty change requests a check of the ports.
        let is_empty = change.stations.is_empty() && change.endpoints.is_empty() && change.previous_rules.is_none();
        let needs_check = is_empty || self.ports.outdated.contains(domain);
        let untouched = self.untouched_ports(&wanted).filter(|_| !needs_check);
        let is_untouched = untouched.is_some();
        let (interfaces, ports) = match untouched {
            Some(ports) => ports,
            None => {
                self.links = self.netlink.links().await?;
                self.set_up_ports(&wanted, numbers.domain).await?
            }
        };
        let stations = affected_stations(change, &wanted);
        let mut mine = self
            .state
            .installed
            .incremental_scope(numbers.domain, &wanted, &stations)
            .ok_or_else(whole)?;
        let tunnels = self.tunnels(&wanted, &mine).await?;
        let inputs = Inputs {
            ids: &numbers,
            interfaces: &interfaces,
            tunnels: &tunnels,
            installed: &mine,
            all_installed: self.state.installed.tables(),
            set_ids: &mut self.state.set_ids,
        };
        let mut tables = lower_with(&wanted, extent(change), inputs);
        self.state.installed.add_policy_scope(change, &tables, &mut mine);
        self.functions.set_chains(numbers.domain, &mut tables);
        let mut operations = operations(&self.state.installed, &mine, &mut tables, &stations).ok_or_else(whole)?;
        let all = self.state.installed.tables();
        let own = || all.domain_scope(numbers.domain, &BTreeSet::new()).sizes();
        let growth = Growth {
            all,
            before: &mine,
            after: &tables,
        };
        growth
            .restrict(&self.state.maps.capacities(), own, &mut operations)
            .map_err(|_| whole())?;
        let edge = self
            .apply_edge(domain, LocalEdge::new(&wanted, &numbers, &tunnels))
            .await;
        self.steps
            .apply(&mut self.state, &wanted, &numbers, &interfaces)?
            .map_err(|_| whole())?;
        self.state.apply(&operations)?;
        self.announce_by_evpn(&wanted).await?;
        let peers = self.state.installed.tables().peers.clone();
        let ports = if is_untouched {
            ports
        } else {
            self.release_interfaces(&wanted, &operations).await?;
            self.links = self.netlink.links().await?;
            self.device_setup().reconcile(false).await?;
            let ports = carrier::wait(
                &self.netlink,
                ports,
                self.ports.watch.settled(&wanted.domain, &self.links),
            )
            .await;
            let waits = |endpoint: &EndpointName| matches!(ports.get(endpoint), Some(PortState::Waiting(_)));
            self.ports.watch.set(self.node, &wanted, waits, &self.links);
            ports
        };
        if mine.peers != peers {
            self.attach_underlay(&peers).await?;
        }
        if change.previous_rules.is_some() {
            self.monitors.audit_rules.set(&wanted);
        }
        self.save_local_stations(&wanted);
        debug!(%domain, operations = operations.len(), "changed");
        Ok(Applied {
            operations: operations.len() + edge?,
            ports,
        })
    }

    /// Saves a domain's local FDB entries after a successful update, for the next incremental one.
    pub(crate) fn save_local_stations(&mut self, wanted: &Forwarding) {
        let stations = wanted.stations.iter();
        let here = stations.filter(|(_, station)| station.place == Location::Here);
        let here: LocalStations = here.map(|(key, station)| (*key, station.clone())).collect();
        if wanted.networks.is_empty() {
            self.local_stations.remove(&wanted.domain);
        } else {
            self.local_stations.insert(wanted.domain.clone(), here);
        }
    }

    /// The interfaces and states of the ports, if all of them are ready and unchanged.
    fn untouched_ports(&self, wanted: &Forwarding) -> Option<(Interfaces, BTreeMap<EndpointName, PortState>)> {
        let none = BTreeMap::new();
        let kept = self.ports.cached.get(&wanted.domain).unwrap_or(&none);
        let (mut interfaces, mut states) = (Interfaces::new(), BTreeMap::new());
        for (endpoint, port) in &wanted.ports {
            let mtu = wanted.networks.get(&port.network)?.mtu.into();
            let (interface, state) = kept.get(endpoint)?.if_unchanged(port, mtu)?;
            interfaces.insert(endpoint.clone(), interface);
            states.insert(endpoint.clone(), state);
        }
        (kept.len() == wanted.ports.len()).then_some((interfaces, states))
    }
}

/// The desired state with the changed FDB entries, plus all local ones, because those depend on interfaces.
pub(crate) fn with_stations(change: &Change, here: LocalStations) -> Forwarding {
    let mut stations = here;
    for (key, station) in &change.stations {
        match station {
            Some(station) => drop(stations.insert(*key, station.clone())),
            None => drop(stations.remove(key)),
        }
    }
    for station in stations.values_mut() {
        if let Some(Some(groups)) = change.identities.get(&station.identity) {
            station.groups.clone_from(groups);
        }
    }
    Forwarding {
        stations,
        ..change.forwarding.clone()
    }
}

pub(crate) fn extent(change: &Change) -> Extent<'_> {
    match change.previous_rules {
        Some(_) => Extent::Whole(&change.identities),
        None => Extent::Endpoints,
    }
}

/// The FDB entries to compare: the changed ones, the local ones, the routers, and the owner of the prefixes of EVPN.
pub(crate) fn affected_stations(change: &Change, wanted: &Forwarding) -> BTreeSet<StationId> {
    let keys = change.stations.keys().chain(wanted.stations.keys());
    let stations = keys.map(|(vni, mac)| (vni.get(), mac.octets()));
    let routers = wanted.networks.values().filter_map(|segment| {
        let router = wanted.routers.get(segment.router.as_ref()?)?;
        Some((segment.vni.get(), router.mac.octets()))
    });
    let external = wanted.networks.values().map(|it| (it.vni.get(), EXTERNAL_OWNER));
    stations.chain(routers).chain(external).collect()
}

/// The operations of an incremental update, or `None` if a full one is needed. `tables` and `mine` are the desired and
/// installed tables, restricted to `stations`.
pub(crate) fn operations(
    installed: &Installed,
    mine: &Tables,
    tables: &mut Tables,
    stations: &BTreeSet<StationId>,
) -> Option<Vec<Operation>> {
    // If an address already belongs to an FDB entry outside the change, only a full update can settle its owner.
    let is_known = |vni, mac| stations.contains(&(vni, mac));
    let neighbours = tables.neighbours.keys();
    let mut owners = neighbours.filter_map(|key| Some((key.vni, installed.tables().neighbours.get(key)?.mac)));
    if owners.any(|(vni, mac)| !is_known(vni, mac)) {
        return None;
    }
    for (key, owner) in &mine.prefixes {
        if !is_known(crate::table::tables::vni_of(key), owner.mac) {
            if tables.prefixes.contains_key(key) {
                return None;
            }
            tables.prefixes.insert(*key, *owner);
        }
    }
    Some(super::apply::domain_operations(installed, mine, tables))
}

impl Installed {
    /// Adds to `scope` the entries of the domain's rule sets that `wanted` replaces.
    pub(crate) fn add_policy_scope(&self, change: &Change, wanted: &Tables, scope: &mut Tables) {
        let sets = Vec::from_iter(scope.domains.values().flat_map(|it| [it.egress, it.ingress]));
        match extent(change) {
            Extent::Whole(_) => sets.into_iter().for_each(|set| self.tables().copy_rule_set(set, scope)),
            Extent::Endpoints => extend_scope(scope, self.tables(), wanted, change.identities.keys().copied()),
        }
    }

    /// The domain's installed entries, for an incremental update. FDB entries and their addresses are limited to
    /// `stations`, and rule sets are left out. Returns `None` if the installed and desired segments differ.
    pub(crate) fn incremental_scope(
        &self,
        domain: u32,
        wanted: &Forwarding,
        stations: &BTreeSet<StationId>,
    ) -> Option<Tables> {
        let all = self.tables();
        let vnis: BTreeSet<u32> = wanted.networks.values().map(|segment| segment.vni.get()).collect();
        let own = all.segments.iter().filter(|(_, segment)| segment.domain == domain);
        let mut mine = Tables {
            segments: own.map(|(vni, segment)| (*vni, *segment)).collect(),
            peers: all.peers.clone(),
            vteps: all.vteps.clone(),
            ..Tables::default()
        };
        if !mine.segments.keys().eq(vnis.iter()) {
            return None;
        }
        let ports = all.ports.iter();
        let own = ports.filter(|(_, port)| port.domain == domain || vnis.contains(&port.vni));
        mine.ports.extend(own.map(|(ifindex, port)| (*ifindex, *port)));
        mine.domains.insert(domain, *all.domains.get(&domain)?);
        let segments: Vec<_> = mine.segments.iter().map(|(vni, segment)| (*vni, *segment)).collect();
        for (vni, segment) in segments {
            mine.floods.extend(members(&all.floods, segment.flood));
            for (key, route) in all.routes_of(segment.router) {
                mine.routes.insert(*key, *route);
                mine.hops.extend(members(&all.hops, route.set));
            }
            mine.prefixes
                .extend(all.prefixes.range(first_prefix(vni)..first_prefix(vni + 1)));
        }
        let claimed = wanted.stations.iter().flat_map(|((vni, _), station)| {
            let key = |ip: &_| datapath_common::NeighbourKey {
                vni: vni.get(),
                address: address(*ip),
            };
            station.addresses.iter().map(key)
        });
        for key in claimed {
            mine.neighbours.extend(all.neighbours.get_key_value(&key));
        }
        for (vni, mac) in stations {
            let key = StationKey {
                vni: *vni,
                mac: *mac,
                zero: [0; 2],
            };
            mine.stations.extend(all.stations.get_key_value(&key));
            for key in self.addresses_of((*vni, *mac)) {
                mine.neighbours.extend(all.neighbours.get_key_value(&key));
            }
        }
        Some(mine)
    }
}
