//! Computes the map operations from the installed tables to the desired ones. They are ordered so that no intermediate
//! state permits traffic that both the old and the new state deny.
//!
//! ```text
//!  1. revoke:             remove PORTS, VTEPS, SEGMENTS, STATIONS, NEIGHBOURS, PREFIXES, and ROUTES into a segment
//!                         that leaves its domain; suspend flooding in segments whose policy and flood list change
//!  2. add sets:           rules, HOPS, ROUTES, FLOODS, under keys that nothing references yet
//!  3. update identities:  existing STATIONS (see `identities`)
//!  4. cut over:           point DOMAINS, PEERS, SEGMENTS at the new sets
//!  5. add destinations:   STATIONS, NEIGHBOURS, PREFIXES
//!  6. admit senders:      VTEPS, PORTS
//!  7. remove the unused:  DOMAINS, ROUTES, HOPS, rules, FLOODS, PEERS
//!  8. invalidate flows:   increment the generation of every affected FDB entry and domain
//! ```
//! A changed value is replaced in one write, unless that would transfer a permission to another owner. Such an entry is
//! removed in step 1 and added again in step 5 or 6.

mod bumps;
pub(crate) mod covering;
pub(crate) mod edge;
mod identities;
pub(crate) mod installed;
pub(crate) mod plan;
pub(crate) mod scope;
pub(crate) mod shares;
#[cfg(test)]
mod tests;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::{Neighbour, NeighbourKey, Port, PrefixKey, Route, RouteKey, Segment, Station, StationKey};

use crate::table::registry::{Entry, Key, Operation, Prefix, Tables};
use crate::table::tables::vni_of;

/// The ordered operations that turn `installed` into `wanted`.
pub(crate) fn diff(installed: &Tables, wanted: &Tables) -> Vec<Operation> {
    let change = Change::new(installed, wanted);
    let mut operations = Vec::new();
    change.revoke(&mut operations);
    change.add_sets(&mut operations);
    identities::update(&change, &mut operations);
    change.cut_over(&mut operations);
    change.add_entries(&mut operations);
    change.remove_unused(&mut operations);
    operations.extend(
        bumps::affected_slots(&change, &operations)
            .into_iter()
            .map(Operation::Bump),
    );
    operations
}

/// The old and new tables of one update.
struct Change<'a> {
    installed: &'a Tables,
    wanted: &'a Tables,
    /// The VNIs of the segments that stay in the same domain.
    retained_vnis: BTreeSet<u32>,
}

impl<'a> Change<'a> {
    fn new(installed: &'a Tables, wanted: &'a Tables) -> Self {
        let stays = |(vni, old): (&u32, &Segment)| {
            let new = wanted.segments.get(vni)?;
            (new.domain == old.domain).then_some(*vni)
        };
        Self {
            installed,
            wanted,
            retained_vnis: installed.segments.iter().filter_map(stays).collect(),
        }
    }

    /// Whether an address or prefix changes owner, to another FDB entry or another domain.
    fn changes_owner(&self, vni: u32, old: &Neighbour, new: &Neighbour) -> bool {
        !self.retained_vnis.contains(&vni) || (old.mac, old.flags) != (new.mac, new.flags)
    }

    fn revoke(&self, operations: &mut Vec<Operation>) {
        let (old, new) = (self.installed, self.wanted);
        let remove = Operation::Remove;
        let handed_on = |_: &u32, a: &Port, b: &Port| (a.domain, a.endpoint, a.vni) != (b.domain, b.endpoint, b.vni);
        operations.extend(removals(&old.ports, &new.ports, handed_on).map(|k| remove(Key::Port(k))));
        operations.extend(removals(&old.vteps, &new.vteps, |_, a, b| a != b).map(|k| remove(Key::Vtep(k))));
        let moved = |vni: &u32, _: &Segment, _: &Segment| !self.retained_vnis.contains(vni);
        operations.extend(removals(&old.segments, &new.segments, moved).map(|k| remove(Key::Segment(k))));
        let moved = |key: &StationKey, _: &Station, _: &Station| !self.retained_vnis.contains(&key.vni);
        operations.extend(removals(&old.stations, &new.stations, moved).map(|k| remove(Key::Station(k))));
        let moved = |key: &NeighbourKey, a: &Neighbour, b: &Neighbour| self.changes_owner(key.vni, a, b);
        operations.extend(removals(&old.neighbours, &new.neighbours, moved).map(|k| remove(Key::Neighbour(k))));
        let moved = |key: &Prefix<PrefixKey>, a: &Neighbour, b: &Neighbour| self.changes_owner(vni_of(key), a, b);
        operations.extend(removals(&old.prefixes, &new.prefixes, moved).map(|k| remove(Key::Prefix(k))));
        let stale = self.stale_routes(|route| self.targets_lost_segment(route));
        operations.extend(stale.map(|k| remove(Key::Route(k))));
        operations.extend(
            self.flood_suspensions()
                .map(|(k, v)| Operation::Put(Entry::Segment(k, v))),
        );
    }

    /// The segments whose flooding is suspended until the cutover, with their flood lists cleared. Flood targets carry
    /// identities, so old targets must not be evaluated with new rules, nor the reverse.
    fn flood_suspensions(&self) -> impl Iterator<Item = (u32, Segment)> {
        let stays = self
            .installed
            .segments
            .iter()
            .filter(|(vni, _)| self.retained_vnis.contains(vni));
        let changing = stays.filter(|(vni, old)| {
            let new = self.wanted.segments.get(vni);
            let cuts_over = self.installed.domains.get(&old.domain) != self.wanted.domains.get(&old.domain);
            old.flood != 0 && cuts_over && new.is_some_and(|new| new.flood != old.flood)
        });
        changing.map(|(vni, old)| {
            let silent = Segment {
                flood: 0,
                flood_targets: 0,
                ..*old
            };
            (*vni, silent)
        })
    }

    fn add_sets(&self, operations: &mut Vec<Operation>) {
        let (old, new) = (self.installed, self.wanted);
        let put = Operation::Put;
        operations.extend(writes(&old.rules, &new.rules, never).map(|(k, v)| put(Entry::Rule(k, v))));
        operations
            .extend(writes(&old.rule_prefixes, &new.rule_prefixes, never).map(|(k, v)| put(Entry::RulePrefix(k, v))));
        operations.extend(writes(&old.groups, &new.groups, never).map(|(k, v)| put(Entry::Groups(k, v))));
        operations.extend(writes(&old.hops, &new.hops, never).map(|(k, v)| put(Entry::Hop(k, v))));
        operations.extend(writes(&old.floods, &new.floods, never).map(|(k, v)| put(Entry::Flood(k, v))));
        operations.extend(writes(&old.routes, &new.routes, never).map(|(k, v)| put(Entry::Route(k, v))));
    }

    fn cut_over(&self, operations: &mut Vec<Operation>) {
        let (old, new) = (self.installed, self.wanted);
        let put = Operation::Put;
        operations.extend(writes(&old.domains, &new.domains, never).map(|(k, v)| put(Entry::Domain(k, v))));
        operations.extend(writes(&old.peers, &new.peers, never).map(|(k, v)| put(Entry::Peer(k, v))));
        let moved = |vni: &u32, _: &Segment, _: &Segment| !self.retained_vnis.contains(vni);
        operations.extend(writes(&old.segments, &new.segments, moved).map(|(k, v)| put(Entry::Segment(k, v))));
    }

    fn add_entries(&self, operations: &mut Vec<Operation>) {
        let (old, new) = (self.installed, self.wanted);
        let put = Operation::Put;
        let moved = |key: &StationKey, _: &Station, _: &Station| !self.retained_vnis.contains(&key.vni);
        let others = writes(&old.stations, &new.stations, moved)
            .filter(|(key, value)| !identities::is_already_written(self, key, value));
        operations.extend(others.map(|(k, v)| put(Entry::Station(k, v))));
        let moved = |key: &NeighbourKey, a: &Neighbour, b: &Neighbour| self.changes_owner(key.vni, a, b);
        operations.extend(writes(&old.neighbours, &new.neighbours, moved).map(|(k, v)| put(Entry::Neighbour(k, v))));
        let moved = |key: &Prefix<PrefixKey>, a: &Neighbour, b: &Neighbour| self.changes_owner(vni_of(key), a, b);
        operations.extend(writes(&old.prefixes, &new.prefixes, moved).map(|(k, v)| put(Entry::Prefix(k, v))));
        operations.extend(writes(&old.vteps, &new.vteps, never).map(|(k, v)| put(Entry::Vtep(k, v))));
        let handed_on = |_: &u32, a: &Port, b: &Port| (a.domain, a.endpoint, a.vni) != (b.domain, b.endpoint, b.vni);
        operations.extend(writes(&old.ports, &new.ports, handed_on).map(|(k, v)| put(Entry::Port(k, v))));
    }

    fn remove_unused(&self, operations: &mut Vec<Operation>) {
        let (old, new) = (self.installed, self.wanted);
        let remove = Operation::Remove;
        operations.extend(removals(&old.domains, &new.domains, never).map(|k| remove(Key::Domain(k))));
        let stale = self.stale_routes(|route| !self.targets_lost_segment(route));
        operations.extend(stale.map(|k| remove(Key::Route(k))));
        operations.extend(removals(&old.hops, &new.hops, never).map(|k| remove(Key::Hop(k))));
        // The programs notice that rules are being removed by the absence of the group lists that led to them.
        operations.extend(removals(&old.groups, &new.groups, never).map(|k| remove(Key::Groups(k))));
        operations.extend(removals(&old.rules, &new.rules, never).map(|k| remove(Key::Rule(k))));
        operations.extend(removals(&old.rule_prefixes, &new.rule_prefixes, never).map(|k| remove(Key::RulePrefix(k))));
        operations.extend(removals(&old.floods, &new.floods, never).map(|k| remove(Key::Flood(k))));
        operations.extend(removals(&old.peers, &new.peers, never).map(|k| remove(Key::Peer(k))));
    }

    /// The installed routes that must be removed and that match `which`.
    fn stale_routes(&self, which: impl Fn(&Route) -> bool) -> impl Iterator<Item = Prefix<RouteKey>> {
        let routes = self.installed.routes.iter();
        let stale = routes.filter(move |(key, route)| !self.wanted.routes.contains_key(key) && which(route));
        stale.map(|(key, _)| *key)
    }

    /// Whether a route leads into a segment that is removed or moves to another domain.
    fn targets_lost_segment(&self, route: &Route) -> bool {
        !self.installed.leads_to(route).is_subset(&self.retained_vnis)
    }
}

fn never<K, V>(_: &K, _: &V, _: &V) -> bool {
    false
}

/// The keys to remove: those that are not wanted, and those for which `apart` forbids replacing the value in place.
fn removals<'a, K: Ord + Copy, V>(
    installed: &'a BTreeMap<K, V>,
    wanted: &'a BTreeMap<K, V>,
    apart: impl Fn(&K, &V, &V) -> bool + 'a,
) -> impl Iterator<Item = K> + 'a {
    left_join(installed, wanted)
        .filter(move |(key, old, new)| new.is_none_or(|new| apart(key, old, new)))
        .map(|(key, ..)| *key)
}

/// The entries to write: those that are new or changed, and those that were removed because of `apart`.
fn writes<'a, K: Ord + Copy, V: Copy + PartialEq>(
    installed: &'a BTreeMap<K, V>,
    wanted: &'a BTreeMap<K, V>,
    apart: impl Fn(&K, &V, &V) -> bool + 'a,
) -> impl Iterator<Item = (K, V)> + 'a {
    left_join(wanted, installed)
        .filter(move |(key, new, old)| old.is_none_or(|old| old != *new || apart(key, old, new)))
        .map(|(key, new, _)| (*key, *new))
}

/// Each entry of `left` with its key's value in `right`. It walks both maps once.
fn left_join<'a, K: Ord, V>(
    left: &'a BTreeMap<K, V>,
    right: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V, Option<&'a V>)> {
    let mut right = right.iter().peekable();
    left.iter().map(move |(key, value)| {
        while right.next_if(|(other, _)| *other < key).is_some() {}
        (
            key,
            value,
            right.next_if(|(other, _)| *other == key).map(|(_, other)| other),
        )
    })
}
