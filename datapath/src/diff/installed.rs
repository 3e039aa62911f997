//! The in-memory copy of the installed tables.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::{Address, FLOOD_PEER, FloodTarget, HERE, NeighbourKey, ROUTER};

use crate::lower::NO_TUNNEL;
use crate::table::registry::{Entry, Operation, Tables};

/// Identifies an FDB entry by VNI and MAC address.
pub(crate) type StationId = (u32, [u8; 6]);

/// The installed tables, with indexes for incremental updates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Installed {
    tables: Tables,
    /// The number of FDB entries and flood targets that use each tunnel.
    tunnel_users: BTreeMap<u32, usize>,
    /// The keys of `NEIGHBOURS`, indexed by the FDB entry that owns the address.
    addresses: BTreeSet<(StationId, Address)>,
    /// The operations since a drift check began to read the maps.
    pub(crate) journal: Option<Vec<Operation>>,
}

impl Installed {
    pub(crate) fn new(tables: Tables) -> Self {
        let addresses = tables
            .neighbours
            .iter()
            .map(|(key, owner)| ((key.vni, owner.mac), key.address));
        Self {
            tunnel_users: tunnels_in_use(&tables),
            addresses: addresses.collect(),
            tables,
            journal: None,
        }
    }

    /// The IP addresses of an FDB entry.
    pub(crate) fn addresses_of(&self, station: StationId) -> impl Iterator<Item = NeighbourKey> {
        let all = self.addresses.range((station, [0; 16])..=(station, [0xff; 16]));
        all.map(|((vni, _), address)| NeighbourKey {
            vni: *vni,
            address: *address,
        })
    }

    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// The tunnels that gateways, FDB entries and flood lists use.
    pub(crate) fn tunnels_in_use(&self) -> BTreeSet<u32> {
        let gateway_nodes = self.tables.gateways.values().flat_map(|gateway| gateway.nodes);
        let of_gateways = gateway_nodes.filter(|peer| is_tunnel(*peer));
        of_gateways.chain(self.tunnel_users.keys().copied()).collect()
    }

    /// Records an operation that was applied to the maps.
    pub(crate) fn record(&mut self, operation: &Operation) {
        if let Some(journal) = &mut self.journal {
            journal.push(*operation);
        }
        match self.tables.update(*operation) {
            Some(Entry::Station(_, station)) => self.count(Some(station.peer), None),
            Some(Entry::Flood(_, target)) => self.count(flood_peer(&target), None),
            Some(Entry::Neighbour(key, owner)) => drop(self.addresses.remove(&((key.vni, owner.mac), key.address))),
            _ => {}
        }
        match operation {
            Operation::Put(Entry::Station(_, station)) => self.count(None, Some(station.peer)),
            Operation::Put(Entry::Flood(_, target)) => self.count(None, flood_peer(target)),
            Operation::Put(Entry::Neighbour(key, owner)) => {
                self.addresses.insert(((key.vni, owner.mac), key.address));
            }
            _ => {}
        }
    }

    fn count(&mut self, before: Option<u32>, after: Option<u32>) {
        if let Some(peer) = after.filter(|peer| is_tunnel(*peer)) {
            *self.tunnel_users.entry(peer).or_default() += 1;
        }
        if let Some(peer) = before.filter(|peer| is_tunnel(*peer))
            && let Some(stations) = self.tunnel_users.get_mut(&peer)
        {
            *stations = stations.saturating_sub(1);
            if *stations == 0 {
                self.tunnel_users.remove(&peer);
            }
        }
    }
}

fn is_tunnel(peer: u32) -> bool {
    ![HERE, ROUTER, NO_TUNNEL].contains(&peer)
}

fn tunnels_in_use(tables: &Tables) -> BTreeMap<u32, usize> {
    let stations = tables.stations.values().map(|it| it.peer);
    let peers = stations.chain(tables.floods.values().filter_map(flood_peer));
    let mut users = BTreeMap::new();
    for peer in peers.filter(|it| is_tunnel(*it)) {
        *users.entry(peer).or_default() += 1;
    }
    users
}

fn flood_peer(target: &FloodTarget) -> Option<u32> {
    (target.kind == FLOOD_PEER).then_some(target.target)
}

#[cfg(test)]
mod tests {
    use datapath_common::Neighbour;
    use datapath_common::{Station, StationKey};

    use super::*;
    use crate::table::registry::Key;

    fn station(vni: u32, peer: u32) -> (StationKey, Station) {
        let mac = [2, 0, 0, 0, 0, 1];
        let key = StationKey { vni, mac, zero: [0; 2] };
        let station = Station {
            peer,
            ifindex: 0,
            endpoint: 0,
            flags: 0,
            slot: 0,
            zero: 0,
            groups: [0; 4],
        };
        (key, station)
    }

    #[test]
    fn address_index_follows_operations() {
        let key = |last| NeighbourKey {
            vni: 1,
            address: [last; 16],
        };
        let owner = |last| Neighbour {
            mac: [2, 0, 0, 0, 0, last],
            flags: 0,
        };
        let put = |address, mac| Operation::Put(Entry::Neighbour(key(address), owner(mac)));
        let mut installed = Installed::default();
        let operations = [
            put(1, 1),
            put(2, 1),
            put(0xff, 1),
            put(3, 2),
            put(2, 2),
            Operation::Remove(Key::Neighbour(key(1))),
        ];
        for operation in &operations {
            installed.record(operation);
            assert_eq!(installed, Installed::new(installed.tables().clone()), "{operation:?}");
        }
        let of = |mac| installed.addresses_of((1, owner(mac).mac)).collect::<Vec<_>>();
        assert_eq!((of(1), of(2)), (vec![key(0xff)], vec![key(2), key(3)]));
    }

    #[test]
    fn tunnel_reference_counts_follow_operations() {
        let mut installed = Installed::default();
        let put = |(key, station)| Operation::Put(Entry::Station(key, station));
        let operations = [
            put(station(1, 5)),
            put(station(2, 5)),
            put(station(3, 6)),
            put(station(3, 7)),
            put(station(4, ROUTER)),
            put(station(5, HERE)),
            Operation::Remove(Key::Station(station(2, 5).0)),
            Operation::Remove(Key::Station(station(9, 5).0)),
        ];
        for operation in &operations {
            installed.record(operation);
            assert_eq!(installed, Installed::new(installed.tables().clone()), "{operation:?}");
        }
        assert_eq!(installed.tunnels_in_use(), [5, 7].into());
    }
}
