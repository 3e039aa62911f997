//! Moves a network's connections when its conntrack zone changes, so that they survive.
//!
//! The entries are copied before the segment switches to the new zone. Afterwards, those that were created meanwhile are
//! copied too, and the originals are removed. Conntrack GC corrects the quota counters later.

use std::collections::BTreeMap;

use aya::Pod;
use datapath_common::nat::{TRANSLATION_ORPHAN, TRANSLATION_REPLY, Translation};
use datapath_common::{ConnectionKey, ZONE_SHIFT};
use ipnet::IpNet;
use overlay::forwarding::{Forwarding, Segment};

use super::migration::covers;
use crate::bpf::maps::Handles;
use crate::error::Error;
use crate::monitor::nat_gc::{workload_of, zone_of};
use crate::sys::clock::seconds;
use crate::sys::map_handle::MapHandle;
use crate::table::registry::Tables;

/// Networks of a domain that move between the same two zones.
pub(super) struct ZoneChange {
    domain: u32,
    from: u32,
    to: u32,
    /// The addresses of their workloads.
    prefixes: Vec<IpNet>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    BeforeSwitch,
    AfterSwitch,
}

pub(super) fn changes(domain: u32, installed: &Tables, wanted: &Forwarding) -> Vec<ZoneChange> {
    let zone = |segment: &Segment| segment.conntrack_zone << ZONE_SHIFT;
    let mut moves = BTreeMap::<_, Vec<IpNet>>::new();
    for segment in wanted.networks.values() {
        let old = installed.segments.get(&segment.vni.get());
        if let Some(old) = old.filter(|it| it.domain == domain && it.zone != zone(segment)) {
            // A subnet that overlaps one in the old zone is new, so the connections there are the other's.
            let others = wanted.networks.values().filter(|it| zone(it) == old.zone);
            let others = Vec::from_iter(others.flat_map(|it| &it.services.subnets));
            let own = segment.services.subnets.iter();
            let own = own.filter(|it| !others.iter().any(|other| other.overlaps(**it)));
            moves
                .entry((old.zone, zone(segment)))
                .or_default()
                .extend(own.map(|it| it.net()));
        }
    }
    let change = |((from, to), prefixes)| ZoneChange {
        domain,
        from,
        to,
        prefixes,
    };
    moves.into_iter().map(change).collect()
}

impl ZoneChange {
    pub(super) fn apply(&self, maps: &Handles, phase: Phase) -> Result<(), Error> {
        for map in [&maps.connections, &maps.half_open, &maps.crowded] {
            let found = map.read_matching(|key, _| {
                (key.domain, key.zone()) == (self.domain, self.from)
                    && (covers(&self.prefixes, key.source) || covers(&self.prefixes, key.destination))
            })?;
            self.copy(map, found, phase)?;
        }
        for map in [&maps.translations, &maps.nat_half_open, &maps.nat_crowded] {
            let mut found = map.read_matching(|key, entry| {
                (entry.domain, zone_of(key, entry)) == (self.domain, self.from)
                    && covers(&self.prefixes, workload_of(key, entry))
            })?;
            // A reply entry of mode `host` changes in place, so the copy that it will point to must be written first.
            found.sort_by_key(|(key, _)| key.domain == 0);
            if phase == Phase::BeforeSwitch {
                detach_from_replies(map, &found)?;
            }
            let moved = found.into_iter().map(|(key, mut entry)| {
                entry.opposite = self.key(entry.opposite);
                if entry.flags & TRANSLATION_REPLY == 0 {
                    entry.flags &= !TRANSLATION_ORPHAN;
                }
                (key, entry)
            });
            self.copy(map, moved.collect(), phase)?;
        }
        Ok(())
    }

    /// Writes entries under their new keys.
    fn copy<V: Pod>(
        &self,
        map: &MapHandle<ConnectionKey, V>,
        entries: Vec<(ConnectionKey, V)>,
        phase: Phase,
    ) -> Result<(), Error> {
        let (mut outdated, mut copies) = (Vec::new(), Vec::new());
        for (old, value) in entries {
            let new = self.key(old);
            let is_replaced = phase == Phase::AfterSwitch && new != old;
            outdated.extend(is_replaced.then_some(old));
            if !is_replaced || map.get(&new)?.is_none() {
                copies.push((new, value));
            }
        }
        map.remove(&outdated)
            .and_then(|()| map.put(&copies))
            .map_err(|stopped| stopped.error)
    }

    /// A key of a reply to the host's own address has no zone.
    fn key(&self, old: ConnectionKey) -> ConnectionKey {
        let zone = if old.domain == 0 { 0 } else { self.to };
        ConnectionKey {
            protocol: zone | old.ip_protocol(),
            ..old
        }
    }
}

/// In mode `host`, the original and the copy share one reply entry, which will point to the copy. The datapath would then take
/// the original for stale and reset its connection, so it is marked as valid by itself until the switch.
fn detach_from_replies(
    map: &MapHandle<ConnectionKey, Translation>,
    entries: &[(ConnectionKey, Translation)],
) -> Result<(), Error> {
    let (shared, created) = (entries.iter().filter(|(_, it)| it.opposite.domain == 0), seconds());
    let orphans = shared.map(|&(key, entry)| {
        let flags = entry.flags | TRANSLATION_ORPHAN;
        (
            key,
            Translation {
                flags,
                created,
                ..entry
            },
        )
    });
    map.put(&Vec::from_iter(orphans)).map_err(|stopped| stopped.error)
}
