//! Exports and imports the conntrack entries of a migrating endpoint.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::net::IpAddr;

use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{TIME_WAIT_LENGTH, TRANSLATION_DEAD, TRANSLATION_REPLY, TcpMark, TimeWaitKey, Translation};
use datapath_common::step::{StepFlow, StepKey};
use datapath_common::{CROWD, Capacity, Connection, ConnectionKey, ESTABLISHED_DOMAIN, LIMIT_REMOTE};
use ipnet::IpNet;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::name::{DomainName, EndpointName};
use overlay::view::edge::PortBlock;

use super::datapath::Datapath;
use crate::bpf::maps::Maps;
use crate::bpf::resizable::Usage;
use crate::error::Error;
use crate::lower::flag;
use crate::monitor::conntrack_gc::{counter_value, is_expired, milliseconds, seconds};
use crate::monitor::nat_gc::{IMPORTED_VNI, TCP, connection_of, workload_of};
use crate::table::ids::Name;
use crate::table::tables::{address, ip};

impl Datapath {
    /// Exports a domain's unexpired connections whose source or destination is in one of the prefixes. This also works
    /// after the endpoint's port has been removed.
    pub fn export_connections(&self, domain: &DomainName, prefixes: &[IpNet]) -> Result<Vec<TrackedConnection>, Error> {
        let domain = self.state.ids.id(&Name {
            domain: domain.clone(),
            endpoint: None,
        });
        let (maps, now) = (&self.state.maps, seconds());
        let found = snapshot(&[&maps.crowded, &maps.half_open], &maps.connections, |map| {
            map.read_matching(|key, entry| {
                Some(key.domain) == domain
                    && !is_expired(*entry, now)
                    && (covers(prefixes, key.source) || covers(prefixes, key.destination))
            })
        })?;
        Ok(Vec::from_iter(found.into_iter().map(|(key, entry)| {
            TrackedConnection {
                tuple: tuple(&key),
                state: entry.state,
                idle: elapsed(entry.seen, now),
            }
        })))
    }

    /// Imports the connections of an endpoint with these prefixes, before its port is programmed. A local entry with
    /// more recent traffic is kept.
    pub fn import_connections(
        &mut self,
        (domain, endpoint): (&DomainName, &EndpointName),
        prefixes: &[IpNet],
        connections: &[TrackedConnection],
    ) -> Result<(), Error> {
        let (numbers, now) = (self.assign_names(domain, [endpoint].into_iter())?, seconds());
        let entry = |it: &TrackedConnection| {
            let key = key(numbers.domain, it.tuple);
            let endpoint = numbers.endpoints[endpoint] | if covers(prefixes, key.source) { 0 } else { LIMIT_REMOTE };
            (
                key,
                Connection {
                    seen: now.wrapping_sub(it.idle),
                    state: it.state,
                    endpoint,
                },
            )
        };
        let mut new = connections.iter().map(entry).collect();
        remove_older(&self.state.maps, &mut new)?;
        insert(&self.state.maps, self.capacity, new)
    }

    /// Exports this host's NAT entries for these addresses. Entries that translate to the host's own address cannot
    /// migrate. For TCP they are exported with `TRANSLATION_DEAD`, so that the new host resets the connections.
    pub fn export_translations(
        &self,
        domain: &DomainName,
        prefixes: &[IpNet],
    ) -> Result<Vec<TrackedTranslation>, Error> {
        let domain = self.state.ids.id(&Name {
            domain: domain.clone(),
            endpoint: None,
        });
        let maps = &self.state.maps;
        let all = snapshot(&[&maps.nat_crowded, &maps.nat_half_open], &maps.translations, |map| {
            map.read_matching(|key, entry| Some(entry.domain) == domain && covers(prefixes, workload_of(key, entry)))
        })?;
        let own = all.iter().filter(|(key, entry)| {
            entry.flags & TRANSLATION_REPLY == 0
                && (entry.opposite.domain != 0 || key.ip_protocol() == TCP)
                && all.get(&entry.opposite).is_some_and(|it| it.opposite == **key)
        });
        Ok(own
            .map(|(key, entry)| TrackedTranslation {
                original: tuple(key),
                reply: tuple(&entry.opposite),
                real_ports: entry.real_ports,
                flags: entry.flags | flag(entry.opposite.domain == 0, TRANSLATION_DEAD),
            })
            .collect())
    }

    /// The recently closed SNAT connections with a source port in one of the blocks, newest first.
    pub fn export_closed(&self, blocks: &[PortBlock]) -> Result<Vec<ClosedConnection>, Error> {
        let ports: HashSet<u32> = blocks
            .iter()
            .flat_map(|it| (it.first.into()..).take(it.size.into()))
            .collect();
        let time_wait = &self.state.maps.time_wait;
        let own = time_wait.read_matching(|key, _| ports.contains(&(key.ports >> 16)))?;
        let now = milliseconds();
        let closed = own
            .into_iter()
            .map(|(TimeWaitKey { addresses, ports }, fin)| ClosedConnection {
                age: now.wrapping_sub(fin.time),
                addresses,
                ports,
                sequence: fin.sequence,
                timestamp: fin.timestamp,
            });
        let mut closed = Vec::from_iter(closed.filter(|it| it.age < TIME_WAIT_LENGTH));
        closed.sort_unstable();
        Ok(closed)
    }

    /// Imports recently closed SNAT connections, so that this host respects their TIME_WAIT state when it reuses their
    /// ports. A newer local entry is kept.
    pub fn import_closed(&self, closed: &[ClosedConnection]) -> Result<(), Error> {
        let (map, now, mut entries) = (&self.state.maps.time_wait, milliseconds(), Vec::new());
        for it in closed {
            let key = TimeWaitKey {
                addresses: it.addresses,
                ports: it.ports,
            };
            let fin = TcpMark {
                time: now.wrapping_sub(it.age),
                sequence: it.sequence,
                timestamp: it.timestamp,
            };
            if map.get(&key)?.is_none_or(|local| elapsed(local.time, now) > it.age) {
                entries.push((key, fin));
            }
        }
        self.allocate_for(Usage::Nat, closed)?;
        map.put(&entries).map_err(|stopped| stopped.error)
    }

    /// Exports the per-flow state that the functions in chains keep for the endpoint with these addresses.
    pub fn export_steps(&self, domain: &DomainName, prefixes: &[IpNet]) -> Result<Vec<TrackedStep>, Error> {
        let (domain, maps) = (
            self.state.ids.id(&Name {
                domain: domain.clone(),
                endpoint: None,
            }),
            &self.state.maps,
        );
        let own = snapshot(&[&maps.step_crowded, &maps.step_half_open], &maps.step_flows, |map| {
            map.read_matching(|key, _| Some(key.tuple.domain) == domain && covers(prefixes, key.tuple.source))
        })?;
        Ok(own
            .into_iter()
            .map(|(key, it)| TrackedStep {
                key: (tuple(&key.tuple), key.step),
                connection: tuple(&it.connection),
                done: it.done,
                data: it.data,
            })
            .collect())
    }

    /// Imports the per-flow state of the functions in chains. The connections must be imported first.
    pub fn import_steps(&mut self, domain: &DomainName, steps: &[TrackedStep]) -> Result<(), Error> {
        let (domain, maps) = (self.assign_names(domain, [].into_iter())?.domain, &self.state.maps);
        let entries = steps.iter().map(|it| {
            (
                StepKey {
                    tuple: key(domain, it.key.0),
                    step: it.key.1,
                },
                StepFlow {
                    data: it.data,
                    done: it.done,
                    connection: key(domain, it.connection),
                },
            )
        });
        let (permanent, others): (Vec<_>, Vec<_>) =
            entries.partition(|(_, it)| matches!(maps.connections.get(&it.connection), Ok(Some(_))));
        self.allocate_for(Usage::Chains, &permanent)?;
        self.allocate_for(Usage::Chains, &others)?;
        maps.step_flows
            .remove(&Vec::from_iter(others.iter().map(|(key, _)| *key)))
            .and_then(|()| maps.step_half_open.put(&others))
            .and_then(|()| maps.step_flows.put(&permanent))
            .map_err(|stopped| stopped.error)
    }

    /// State may arrive before this host has programmed the feature.
    fn allocate_for<T>(&self, usage: Usage, entries: &[T]) -> Result<(), Error> {
        if entries.is_empty() {
            return Ok(());
        }
        self.state.maps.resizable.allocate(usage)
    }

    /// Installs translations. Their connections must have been imported before.
    pub fn import_translations(
        &mut self,
        domain: &DomainName,
        translations: &[TrackedTranslation],
    ) -> Result<(), Error> {
        let (domain, created) = (self.assign_names(domain, [].into_iter())?.domain, seconds());
        let (maps, mut permanent, mut others) = (&self.state.maps, Vec::new(), Vec::new());
        for it in translations {
            let (original, reply) = (key(domain, it.original), key(domain, it.reply));
            let entry = Translation {
                opposite: reply,
                real_ports: it.real_ports,
                domain,
                vni: IMPORTED_VNI,
                flags: it.flags,
                created,
            };
            let opposite = Translation {
                opposite: original,
                real_ports: it.real_ports.rotate_left(16),
                flags: it.flags | TRANSLATION_REPLY,
                ..entry
            };
            let into = if maps.connections.get(&connection_of(&original, &entry))?.is_some() {
                &mut permanent
            } else {
                &mut others
            };
            into.extend([(original, entry), (reply, opposite)]);
        }
        self.allocate_for(Usage::Nat, translations)?;
        maps.translations
            .remove(&Vec::from_iter(others.iter().map(|(key, _)| *key)))
            .and_then(|()| maps.nat_half_open.put(&others))
            .and_then(|()| maps.translations.put(&permanent))
            .map_err(|stopped| stopped.error)
    }
}

/// Reads the maps that hold one kind of entry. The datapath moves an entry to the permanent map when its connection is
/// established, and back when it closes, so the LRU maps are read both before and after. The permanent entry wins.
fn snapshot<M, K: Eq + Hash, V>(
    lru: &[&M],
    permanent: &M,
    mut read: impl FnMut(&M) -> Result<Vec<(K, V)>, Error>,
) -> Result<HashMap<K, V>, Error> {
    let mut all = HashMap::new();
    for map in lru {
        all.extend(read(map)?);
    }
    let established = read(permanent)?;
    for map in lru {
        all.extend(read(map)?);
    }
    all.extend(established);
    Ok(all)
}

/// If a connection is both in the maps and in `new`, in either direction, removes the less recently seen entry.
/// All of `new` is in one domain. Conntrack GC corrects the quota counters later.
fn remove_older(maps: &Maps, new: &mut HashMap<ConnectionKey, Connection>) -> Result<(), Error> {
    let domain = new.keys().next().map(|key| key.domain);
    for map in [&maps.crowded, &maps.half_open, &maps.connections] {
        let mut outdated = Vec::new();
        for (key, local) in map.read_matching(|key, _| Some(key.domain) == domain)? {
            for same in [key, key.reversed()] {
                match new.get(&same) {
                    Some(imported) if elapsed(imported.seen, local.seen) > 0 => drop(new.remove(&same)),
                    // Leave the entry to be overwritten. Removing it even briefly could lose a local peer's NAT entry.
                    Some(imported) if same == key && std::ptr::eq(map, &maps.connections) && is_permanent(imported) => {
                    }
                    Some(_) => outdated.push(key),
                    None => {}
                }
            }
        }
        map.remove(&outdated).map_err(|stopped| stopped.error)?;
    }
    Ok(())
}

/// Writes established connections to the permanent table as far as the quotas allow. As in the datapath, ended ones
/// go to the overflow table, and all others to that of half-open connections.
fn insert(maps: &Maps, capacity: Capacity, new: HashMap<ConnectionKey, Connection>) -> Result<(), Error> {
    let (before, mut counters) = (maps.established.read()?, std::collections::BTreeMap::new());
    let (mut permanent, mut ended, mut others) = (Vec::new(), Vec::new(), Vec::new());
    for (key, entry) in new {
        let quotas = [entry.endpoint, ESTABLISHED_DOMAIN | key.domain, ESTABLISHED_DOMAIN];
        let used @ [endpoint, domain, all] = quotas.map(|quota| {
            counters
                .get(&quota)
                .or_else(|| before.get(&quota))
                .map_or(0, |count| counter_value(*count))
        });
        let fits =
            endpoint < capacity.per_endpoint() && capacity.admits(domain, u64::from(capacity.0).saturating_sub(all));
        if fits && is_permanent(&entry) {
            counters.extend(quotas.into_iter().zip(used.map(|count| count + 1)));
            permanent.push((key, entry));
        } else if matches!(State::from_number(entry.state), Some(State::Closed | State::Reset)) {
            ended.push((
                key,
                Connection {
                    endpoint: CROWD,
                    ..entry
                },
            ));
        } else {
            others.push((key, Connection { endpoint: 0, ..entry }));
        }
    }
    maps.connections
        .put(&permanent)
        .and_then(|()| maps.crowded.put(&ended))
        .and_then(|()| maps.half_open.put(&others))
        .and_then(|()| maps.established.put(&Vec::from_iter(counters)))
        .map_err(|stopped| stopped.error)
}

fn is_permanent(connection: &Connection) -> bool {
    State::from_number(connection.state).is_some_and(State::permanent)
}

pub(super) fn covers(prefixes: &[IpNet], address: [u8; 16]) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(&ip(address)))
}

fn tuple(key: &ConnectionKey) -> (IpAddr, IpAddr, u32, u32) {
    (ip(key.source), ip(key.destination), key.protocol, key.ports)
}

fn key(domain: u32, (source, destination, protocol, ports): (IpAddr, IpAddr, u32, u32)) -> ConnectionKey {
    ConnectionKey {
        domain,
        ports,
        protocol,
        source: address(source),
        destination: address(destination),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_has_an_entry_that_changes_maps_during_the_scan() {
        for (from, to) in [("half_open", "connections"), ("connections", "crowded")] {
            for reads_before_move in 0..6 {
                let mut reads = 0;
                let found = snapshot(&[&"crowded", &"half_open"], &"connections", |map| {
                    let holder = if reads < reads_before_move { from } else { to };
                    reads += 1;
                    Ok(Vec::from_iter((*map == holder).then_some(("entry", ()))))
                });
                assert_eq!(found.unwrap().len(), 1, "from {from} after {reads_before_move} reads");
            }
        }
    }
}
