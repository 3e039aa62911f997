//! Reads the state of an endpoint that leaves this host.

use std::collections::HashSet;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use datapath_common::ConnectionKey;
use datapath_common::connection::elapsed;
use datapath_common::nat::{TIME_WAIT_LENGTH, TRANSLATION_DEAD, TRANSLATION_REPLY, TimeWaitKey};
use ipnet::IpNet;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};
use overlay::view::edge::PortBlock;

use super::{HashMap, covers};
use crate::bpf::maps::Handles;
use crate::error::Error;
use crate::lower::flag;
use crate::monitor::conntrack_gc::is_expired;
use crate::monitor::nat_gc::{TCP, workload_of};
use crate::sys::clock::{milliseconds, seconds};
use crate::table::tables::ip;

/// Exports a domain's state. Each method scans whole maps.
#[derive(Debug)]
pub struct Exporter {
    pub(super) maps: Arc<Handles>,
    pub(super) domain: Option<u32>,
}

impl Exporter {
    /// The unexpired connections whose source or destination is in one of the prefixes.
    pub fn connections(&self, prefixes: &[IpNet]) -> Result<Vec<TrackedConnection>, Error> {
        self.connections_since(prefixes, None)
    }

    /// Like [`Self::connections`], but only those with a packet in or after a second of [`crate::Datapath::conntrack_clock`].
    pub fn connections_since(&self, prefixes: &[IpNet], since: Option<u32>) -> Result<Vec<TrackedConnection>, Error> {
        let (maps, now) = (&self.maps, seconds());
        let found = snapshot(&[&maps.crowded, &maps.half_open], &maps.connections, |map| {
            map.read_matching(|key, entry| {
                Some(key.domain) == self.domain
                    && since.is_none_or(|since| elapsed(entry.seen, since) == 0)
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

    /// The NAT entries of these addresses. Entries that translate to the host's own address cannot migrate. For TCP they
    /// are exported with `TRANSLATION_DEAD`, so that the new host resets the connections.
    pub fn translations(&self, prefixes: &[IpNet]) -> Result<Vec<TrackedTranslation>, Error> {
        let maps = &self.maps;
        let all = snapshot(&[&maps.nat_crowded, &maps.nat_half_open], &maps.translations, |map| {
            map.read_matching(|key, entry| {
                Some(entry.domain) == self.domain && covers(prefixes, workload_of(key, entry))
            })
        })?;
        let all: HashMap<_, _> = all.into_iter().collect();
        let own = all.iter().filter(|(key, entry)| {
            entry.flags & TRANSLATION_REPLY == 0
                && (entry.opposite.domain != 0 || key.ip_protocol() == TCP)
                && all.get(&entry.opposite).is_some_and(|reply| reply.opposite == **key)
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
    pub fn closed(&self, blocks: &[PortBlock]) -> Result<Vec<ClosedConnection>, Error> {
        let ports: HashSet<u32> = blocks
            .iter()
            .flat_map(|block| (block.first.into()..).take(block.size.into()))
            .collect();
        let time_wait = &self.maps.time_wait;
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
        let mut closed = Vec::from_iter(closed.filter(|closed| closed.age < TIME_WAIT_LENGTH));
        closed.sort_unstable();
        Ok(closed)
    }

    /// The per-flow state that the functions in chains keep for the endpoint with these addresses.
    pub fn steps(&self, prefixes: &[IpNet]) -> Result<Vec<TrackedStep>, Error> {
        let maps = &self.maps;
        let own = snapshot(&[&maps.step_crowded, &maps.step_half_open], &maps.step_flows, |map| {
            map.read_matching(|key, _| Some(key.tuple.domain) == self.domain && covers(prefixes, key.tuple.source))
        })?;
        Ok(own
            .into_iter()
            .map(|(key, flow)| TrackedStep {
                key: (tuple(&key.tuple), key.step),
                connection: tuple(&flow.connection),
                done: flow.done,
                data: flow.data,
            })
            .collect())
    }
}

/// Reads the maps that hold one kind of entry. The datapath moves an entry to the permanent map when its connection is
/// established, and back when it closes, so the LRU maps are read both before and after. The permanent entry wins.
fn snapshot<M, K: Eq + Hash, V>(
    lru: &[&M],
    permanent: &M,
    mut read: impl FnMut(&M) -> Result<Vec<(K, V)>, Error>,
) -> Result<Vec<(K, V)>, Error> {
    let mut transient = HashMap::default();
    for map in lru {
        transient.extend(read(map)?);
    }
    let mut all = read(permanent)?;
    for map in lru {
        transient.extend(read(map)?);
    }
    if !transient.is_empty() {
        all.iter().for_each(|(key, _)| drop(transient.remove(key)));
    }
    all.extend(transient);
    Ok(all)
}

fn tuple(key: &ConnectionKey) -> (IpAddr, IpAddr, u32, u32) {
    (ip(key.source), ip(key.destination), key.protocol, key.ports)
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
