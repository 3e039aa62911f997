//! Finds the `GENERATIONS` slots to increment after a change, so that every affected flow cache entry is invalidated.
//!
//! An address may lie inside another FDB entry's prefix. Adding or removing the address then also affects the owner of
//! that prefix.

use std::collections::BTreeSet;

use datapath_common::{NEIGHBOUR_EXTERNAL, NeighbourKey, Segment, slot};

use super::Change;
use super::covering::Covering;
use crate::lower::EXTERNAL_OWNER;
use crate::table::registry::{Key, Operation, Tables};
use crate::table::tables::vni_of;

/// The indexes of the generation counters to increment, to invalidate the cached flows that these operations affect.
pub(super) fn affected_slots(change: &Change<'_>, operations: &[Operation]) -> BTreeSet<u32> {
    let mut slots = BTreeSet::new();
    for tables in [change.installed, change.wanted] {
        let covering = Covering::of(tables);
        for key in operations.iter().filter_map(key) {
            if matches!(key, Key::Segment(vni) if same_except_floods(change, vni)) {
                continue;
            }
            match key {
                // An address that passes between external machines stays theirs, so their prefix is not affected.
                Key::Neighbour(key) if is_always_external(change, &key) => {
                    slots.extend(tables.neighbours.get(&key).map(|it| slot::station(key.vni, it.mac)));
                }
                key => add_slots(&key, tables, &covering, &mut slots),
            }
        }
    }
    slots
}

fn is_always_external(change: &Change<'_>, key: &NeighbourKey) -> bool {
    let owners = [change.installed, change.wanted].map(|it| it.neighbours.get(key));
    owners.iter().flatten().all(|it| it.flags & NEIGHBOUR_EXTERNAL != 0)
}

/// Whether a segment is unchanged apart from its flood list. BUM frames are never cached, so such a change invalidates
/// nothing.
fn same_except_floods(change: &Change<'_>, vni: u32) -> bool {
    let without_floods = |tables: &Tables| {
        let segment = tables.segments.get(&vni)?;
        Some(Segment {
            flood: 0,
            flood_targets: 0,
            ..*segment
        })
    };
    without_floods(change.installed) == without_floods(change.wanted)
}

fn key(operation: &Operation) -> Option<Key> {
    Some(match *operation {
        Operation::Remove(key) => key,
        Operation::Bump(_) => return None,
        Operation::Put(entry) => entry.key(),
    })
}

/// Adds to `slots` the generation counters to increment when the map entry `key` changes, so that the cached flows
/// that use it are invalidated. `tables` is the state before or after the change.
fn add_slots(key: &Key, tables: &Tables, covering: &Covering<'_>, slots: &mut BTreeSet<u32>) {
    // The prefixes of EVPN belong to no single FDB entry.
    let slot_of = |vni, mac| match tables.segments.get(&vni) {
        Some(segment) if mac == EXTERNAL_OWNER => slot::domain(segment.domain),
        _ => slot::station(vni, mac),
    };
    match key {
        Key::Port(ifindex) => slots.extend(tables.ports.get(ifindex).map(|port| port.slot)),
        Key::Station(key) if key.mac == EXTERNAL_OWNER => _ = slots.insert(slot_of(key.vni, key.mac)),
        Key::Station(key) => slots.extend(tables.stations.get(key).map(|station| station.slot)),
        Key::Neighbour(key) => {
            let owner = tables.neighbours.get(key).map(|owner| owner.mac);
            let owners = owner.into_iter().chain(covering.address(key));
            slots.extend(owners.map(|mac| slot_of(key.vni, mac)));
        }
        Key::Prefix(key) => {
            let vni = vni_of(key);
            slots.extend(covering.prefix(*key).map(|mac| slot_of(vni, mac)));
        }
        Key::Segment(vni) => slots.extend(tables.segments.get(vni).map(|s| slot::domain(s.domain))),
        Key::Domain(number) => {
            slots.insert(slot::domain(*number));
        }
        // Routes and next hops do not record their domain, so invalidate every domain in the change.
        Key::Route(_) | Key::Hop(_) => {
            slots.extend(tables.domains.keys().map(|number| slot::domain(*number)));
        }
        // A cached flow holds only the tunnel's ID, and a change of ID also changes FDB entries. The remote VTEP is
        // checked for every packet.
        Key::Peer(_) | Key::Vtep(_) => {}
        // They are read for every packet.
        Key::Vlan(_) | Key::VlanExit(_) | Key::HostAddress(_) => {}
        // They take effect through a change of the domain or of an FDB entry.
        Key::Groups(_) | Key::Rule(_) | Key::RulePrefix(_) => {}
        // BUM frames are never cached.
        Key::Flood(_) => {}
        // `edge::diff` increments their generations.
        Key::Gateway(_)
        | Key::External(_)
        | Key::Floating(_)
        | Key::PortBlock(_)
        | Key::PortOwner(_)
        | Key::Service(_)
        | Key::Backend(_)
        | Key::SearchHost(_)
        | Key::ServiceBackend(_)
        | Key::SourceRange(_)
        | Key::HostShare(_)
        | Key::HostRoute(_)
        | Key::LearnedRoute(_) => {}
    }
}
