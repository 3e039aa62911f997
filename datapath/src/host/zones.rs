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
use crate::monitor::nat_gc::connection_of;
use crate::sys::clock::seconds;
use crate::sys::map_handle::MapHandle;
use crate::table::registry::Tables;

/// Networks of a domain that move between the same two zones.
pub(super) struct ZoneChange {
    domain: u32,
    from: u32,
    to: u32,
    vnis: Vec<u32>,
    /// Their subnets.
    prefixes: Vec<IpNet>,
    /// The subnets of the old zone's other networks.
    others: Vec<IpNet>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    BeforeSwitch,
    AfterSwitch,
}

/// Whose connection an entry of the old zone is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    Moving,
    Other,
    /// Neither address is in a subnet, as with link-local or allowed addresses. The entry is needed in both zones.
    Unknown,
}

/// The installed and the wanted zone of a network that is installed.
fn zones(domain: u32, installed: &Tables, segment: &Segment) -> Option<(u32, u32)> {
    let old = installed.segments.get(&segment.vni.get())?;
    (old.domain == domain).then_some((old.zone, segment.conntrack_zone << ZONE_SHIFT))
}

/// A state to apply first, if some networks leave zone 0 while others enter it. Their addresses may be equal, so the former
/// must have left before the latter's connections arrive.
pub(super) fn intermediate(domain: u32, installed: &Tables, wanted: &Forwarding) -> Option<Forwarding> {
    let moves = || wanted.networks.values().filter_map(|it| zones(domain, installed, it));
    (moves().any(|it| matches!(it, (0, 1..))) && moves().any(|it| matches!(it, (1.., 0)))).then(|| {
        let mut first = wanted.clone();
        for segment in first.networks.values_mut() {
            if let Some((old, 0)) = zones(domain, installed, segment) {
                segment.conntrack_zone = old >> ZONE_SHIFT;
            }
        }
        first
    })
}

pub(super) fn changes(domain: u32, installed: &Tables, wanted: &Forwarding) -> Vec<ZoneChange> {
    let mut moves = BTreeMap::<_, Vec<&Segment>>::new();
    for segment in wanted.networks.values() {
        if let Some(zones) = zones(domain, installed, segment) {
            moves.entry(zones).or_default().push(segment);
        }
    }
    let subnets = |segment: &&Segment| Vec::from_iter(segment.services.subnets.iter().map(|it| it.net()));
    let change = |(&(from, to), segments): (_, &Vec<&Segment>)| {
        let others = moves.iter().filter(|(zones, _)| zones.0 == from && zones.1 != to);
        let staying = Vec::from_iter(moves.get(&(from, from)).into_iter().flatten().flat_map(subnets));
        // A subnet that overlaps one in the old zone is new, so the connections there are the other's.
        let is_new = |own: &IpNet| staying.iter().any(|it| it.contains(own) || own.contains(it));
        ZoneChange {
            domain,
            from,
            to,
            vnis: segments.iter().map(|it| it.vni.get()).collect(),
            prefixes: segments.iter().flat_map(subnets).filter(|it| !is_new(it)).collect(),
            others: others.flat_map(|(_, it)| it).flat_map(subnets).collect(),
        }
    };
    moves.iter().filter(|((from, to), _)| from != to).map(change).collect()
}

impl ZoneChange {
    pub(super) fn apply(&self, maps: &Handles, phase: Phase) -> Result<(), Error> {
        for map in [&maps.connections, &maps.half_open, &maps.crowded] {
            let found = map.read_matching(|key, _| self.owner(key) != Owner::Other)?;
            self.copy(map, found, phase, |key| self.owner(key) == Owner::Unknown)?;
        }
        for map in [&maps.translations, &maps.nat_half_open, &maps.nat_crowded] {
            let mut found = map.read_matching(|key, entry| self.moves_translation(key, entry))?;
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
            self.copy(map, moved.collect(), phase, |_| false)?;
        }
        Ok(())
    }

    fn owner(&self, connection: &ConnectionKey) -> Owner {
        let is_in = |prefixes| covers(prefixes, connection.source) || covers(prefixes, connection.destination);
        if (connection.domain, connection.zone()) != (self.domain, self.from) {
            Owner::Other
        } else if is_in(&self.prefixes) {
            Owner::Moving
        } else if is_in(&self.others) {
            Owner::Other
        } else {
            Owner::Unknown
        }
    }

    fn moves_translation(&self, key: &ConnectionKey, entry: &Translation) -> bool {
        match self.owner(&connection_of(key, entry)) {
            Owner::Moving => true,
            Owner::Other => false,
            Owner::Unknown => self.vnis.contains(&entry.vni),
        }
    }

    /// Writes entries under their new keys.
    fn copy<V: Pod>(
        &self,
        map: &MapHandle<ConnectionKey, V>,
        entries: Vec<(ConnectionKey, V)>,
        phase: Phase,
        keeps_original: impl Fn(&ConnectionKey) -> bool,
    ) -> Result<(), Error> {
        let (mut outdated, mut copies) = (Vec::new(), Vec::new());
        for (old, value) in entries {
            let new = self.key(old);
            let is_replaced = phase == Phase::AfterSwitch && new != old;
            outdated.extend((is_replaced && !keeps_original(&old)).then_some(old));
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

#[cfg(test)]
mod tests {
    use datapath_common::nat::TRANSLATION_RELAYED;

    use super::*;
    use crate::lower::sim::ip;
    use crate::table::tables::address;

    fn change() -> ZoneChange {
        let prefix = |text: &str| text.parse().expect("a prefix");
        ZoneChange {
            domain: 0,
            from: 0,
            to: 7 << ZONE_SHIFT,
            vnis: vec![7],
            prefixes: vec![prefix("10.1.0.0/24")],
            others: vec![prefix("10.2.0.0/24")],
        }
    }

    fn connection(source: &str, destination: &str) -> ConnectionKey {
        ConnectionKey {
            source: address(ip(source)),
            destination: address(ip(destination)),
            ..ConnectionKey::ZERO
        }
    }

    #[test]
    fn connection_outside_all_subnets_has_no_known_owner() {
        let owner = |source, destination| change().owner(&connection(source, destination));
        assert_eq!(owner("198.51.100.1", "10.1.0.5"), Owner::Moving);
        assert_eq!(owner("10.2.0.5", "198.51.100.1"), Owner::Other);
        assert_eq!(owner("fe80::1", "fe80::2"), Owner::Unknown);
    }

    #[test]
    fn translation_moves_although_its_client_is_outside_the_subnets() {
        let moves = |client, server, vni| {
            let entry = Translation {
                opposite: connection(server, client),
                vni,
                flags: TRANSLATION_RELAYED,
                ..Translation::ZERO
            };
            change().moves_translation(&connection(client, server), &entry)
        };
        assert!(moves("198.51.100.1", "10.1.0.5", 7));
        assert!(!moves("198.51.100.1", "10.2.0.5", 8));
        assert!(moves("172.16.0.1", "198.51.100.1", 7));
        assert!(!moves("172.16.0.1", "198.51.100.1", 8));
    }
}
