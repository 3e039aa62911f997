//! Plans a domain's update on a copy of its installed entries, so that other domains can be written meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::{HERE, StationKey};
use overlay::forwarding::{Change, FdbEntry, Forwarding, Location};
use overlay::name::{EndpointName, Mac, Vni};

use super::diff;
use super::installed::{Installed, StationId};
use crate::lower::policy::{Extent, extend_scope};
use crate::lower::{EXTERNAL_OWNER, Inputs, Interfaces, Tunnels, lower};
use crate::table::ids::DomainIds;
use crate::table::registry::{Entry, Operation, Tables};
use crate::table::set_ids::SetIds;
use crate::table::tables::{address, first_prefix, members, vni_of};

pub(crate) type Stations = BTreeMap<(Vni, Mac), FdbEntry>;

/// A domain's desired state, with what this host has assigned to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    /// A `change` is planned with the result of [`affected_part`].
    pub(crate) wanted: &'a Forwarding,
    pub(crate) change: Option<&'a Change>,
    pub(crate) ids: &'a DomainIds,
    /// The interfaces of all ports.
    pub(crate) interfaces: &'a Interfaces,
    pub(crate) tunnels: &'a Tunnels,
}

/// The installed entries that an update may touch.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) tables: Tables,
    /// The rule sets, if the rules are unchanged. Otherwise they are in `tables`.
    rule_sets: Option<Tables>,
    /// The FDB entries to which an incremental update is limited.
    stations: Option<BTreeSet<StationId>>,
    /// The interfaces of the ports that an incremental update leaves as they are.
    kept_ports: BTreeSet<u32>,
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) before: Snapshot,
    pub(crate) after: Tables,
    pub(crate) operations: Vec<Operation>,
    set_ids: SetIds,
}

impl Target<'_> {
    /// Returns `None` if a full update is needed.
    pub(crate) fn snapshot(&self, installed: &Installed) -> Option<Snapshot> {
        let mut snapshot = Snapshot::default();
        let Some(change) = self.change else {
            snapshot.tables = installed.tables().domain_scope(self.ids.domain, &vnis(self.wanted));
            return Some(snapshot);
        };
        let stations = snapshot.stations.insert(affected_stations(change, self.wanted));
        let kept = self
            .interfaces
            .iter()
            .filter(|(name, _)| !self.wanted.ports.contains_key(*name));
        snapshot.kept_ports = kept.map(|(_, interface)| interface.ifindex).collect();
        snapshot.tables = installed.incremental_scope(self.ids.domain, self.wanted, stations)?;
        snapshot
            .tables
            .ports
            .retain(|ifindex, _| !snapshot.kept_ports.contains(ifindex));
        let domain = snapshot.tables.domains[&self.ids.domain];
        let rule_sets = match change.previous_rules {
            Some(_) => &mut snapshot.tables,
            None => snapshot.rule_sets.insert(Tables::default()),
        };
        for set in [domain.egress, domain.ingress] {
            installed.tables().copy_rule_set(set, rule_sets);
        }
        Some(snapshot)
    }

    /// Returns `None` if a full update is needed.
    pub(crate) fn plan(&self, mut before: Snapshot, mut set_ids: SetIds) -> Option<Plan> {
        let no_identities = BTreeMap::new();
        let identities = self.change.map_or(&no_identities, |change| &change.identities);
        let extent = match before.rule_sets {
            Some(_) => Extent::Endpoints,
            None => Extent::Whole(identities),
        };
        let inputs = Inputs {
            edge: &self.change.map_or(self.wanted, |change| &change.forwarding).edge,
            ids: self.ids,
            interfaces: self.interfaces,
            tunnels: self.tunnels,
            installed: &before.tables,
            kept_ports: &before.kept_ports,
            rule_sets: before.rule_sets.as_ref().unwrap_or(&before.tables),
            set_ids: &mut set_ids,
        };
        let mut after = lower(self.wanted, extent, inputs);
        if let Some(rule_sets) = before.rule_sets.take() {
            extend_scope(&mut before.tables, &rule_sets, &after, identities.keys().copied());
        }
        for (key, owner) in &before.tables.prefixes {
            if !before.covers((vni_of(key), owner.mac)) && after.prefixes.insert(*key, *owner).is_some() {
                return None;
            }
        }
        Some(Plan {
            operations: diff(&before.tables, &after),
            before,
            after,
            set_ids,
        })
    }
}

impl Snapshot {
    fn covers(&self, station: StationId) -> bool {
        self.stations
            .as_ref()
            .is_none_or(|stations| stations.contains(&station))
    }
}

impl Plan {
    /// The FDB entries that become local, or get another interface.
    pub(crate) fn arrivals(&self) -> impl Iterator<Item = StationKey> {
        let local = self.after.stations.iter().filter(|(_, station)| station.peer == HERE);
        local
            .filter(|(key, new)| {
                self.before
                    .tables
                    .stations
                    .get(key)
                    .is_none_or(|old| old.ifindex != new.ifindex)
            })
            .map(|(key, _)| *key)
    }

    /// Whether it takes an address from an FDB entry outside the change. Only a full update can settle the owner.
    pub(crate) fn takes_foreign_address(&self, installed: &Tables) -> bool {
        let mut owners = self.operations.iter().filter_map(|operation| match operation {
            Operation::Put(Entry::Neighbour(key, _)) => Some((key.vni, installed.neighbours.get(key)?.mac)),
            _ => None,
        });
        self.before.stations.is_some() && owners.any(|owner| !self.before.covers(owner))
    }

    /// Whether one of its new sets has an ID that is in use, so that the update must be planned again.
    pub(crate) fn reuses_set_id(&self, installed: &Tables) -> bool {
        installed.has_any_set_id(&self.set_ids.allocated)
    }
}

pub(crate) fn vnis(wanted: &Forwarding) -> BTreeSet<u32> {
    wanted.networks.values().map(|segment| segment.vni.get()).collect()
}

pub(crate) fn local_stations(wanted: &Forwarding) -> Stations {
    let local = wanted
        .stations
        .iter()
        .filter(|(_, station)| station.place == Location::Here);
    local.map(|(key, station)| (*key, station.clone())).collect()
}

/// Applies a change to the `local` FDB entries, and returns the desired state with only the ports and FDB entries that must
/// be lowered, and no edge. `is_kept` tells whether a port and its interface are as in the last update.
pub(crate) fn affected_part(
    change: &Change,
    local: &mut Stations,
    is_kept: impl Fn(&EndpointName) -> bool,
) -> Forwarding {
    let mut part = change.forwarding.without_endpoints_and_edge();
    let mut affected = change.endpoints.clone();
    for (key, station) in &change.stations {
        affected.extend(
            local
                .remove(key)
                .iter()
                .chain(station)
                .map(|station| station.endpoint.clone()),
        );
        match station {
            Some(station) if station.place == Location::Here => local.insert(*key, station.clone()),
            Some(station) => part.stations.insert(*key, station.clone()),
            None => None,
        };
    }
    for station in local.values_mut().chain(part.stations.values_mut()) {
        if let Some(Some(groups)) = change.identities.get(&station.identity) {
            station.groups.clone_from(groups);
        }
    }
    // One endpoint stands for each local identity, whose rules must stay.
    let mut identities = BTreeSet::new();
    let needed = local
        .values()
        .filter(|station| identities.insert(station.identity) || !is_kept(&station.endpoint));
    affected.extend(needed.map(|station| station.endpoint.clone()));
    let stations = local.iter().filter(|(_, station)| affected.contains(&station.endpoint));
    part.stations
        .extend(stations.map(|(key, station)| (*key, station.clone())));
    let ports = change
        .forwarding
        .ports
        .iter()
        .filter(|(name, _)| affected.contains(*name) || !is_kept(name));
    part.ports
        .extend(ports.map(|(name, port)| (name.clone(), port.clone())));
    part
}

/// The FDB entries to compare: the changed ones, the affected local ones, the routers, and the owner of the prefixes of EVPN.
fn affected_stations(change: &Change, wanted: &Forwarding) -> BTreeSet<StationId> {
    let keys = change.stations.keys().chain(wanted.stations.keys());
    let stations = keys.map(|(vni, mac)| (vni.get(), mac.octets()));
    let routers = wanted.networks.values().filter_map(|segment| {
        let router = wanted.routers.get(segment.router.as_ref()?)?;
        Some((segment.vni.get(), router.mac.octets()))
    });
    let external = wanted
        .networks
        .values()
        .map(|segment| (segment.vni.get(), EXTERNAL_OWNER));
    stations.chain(routers).chain(external).collect()
}

impl Installed {
    /// The domain's installed entries, for an incremental update. FDB entries and their addresses are limited to
    /// `stations`, and rule sets are left out. Returns `None` if the installed and desired segments differ.
    fn incremental_scope(&self, domain: u32, wanted: &Forwarding, stations: &BTreeSet<StationId>) -> Option<Tables> {
        let all = self.tables();
        let vnis = vnis(wanted);
        let own = all.segments.iter().filter(|(_, segment)| segment.domain == domain);
        let mut mine = Tables {
            segments: own.map(|(vni, segment)| (*vni, *segment)).collect(),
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
