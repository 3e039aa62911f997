//! Writes the state of an endpoint that arrives on this host.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{
    TRANSLATION_FLOATING, TRANSLATION_INBOUND, TRANSLATION_ORPHAN, TRANSLATION_REPLY, TcpMark, TimeWaitKey, Translation,
};
use datapath_common::step::{StepFlow, StepKey};
use datapath_common::{CROWD, Capacity, Connection, ConnectionKey, ESTABLISHED_DOMAIN, LIMIT_REMOTE};
use ipnet::IpNet;
use overlay::forwarding::TrackedConnection;
use overlay::forwarding::chain::TrackedStep;
use overlay::forwarding::edge::{ClosedConnection, TrackedTranslation};

use super::{HashMap, covers};
use crate::bpf::maps::Handles;
use crate::bpf::maps::counters::counter_value;
use crate::bpf::resizable::Usage;
use crate::error::Error;
use crate::host::datapath::Datapath;
use crate::monitor::nat_gc::{IMPORTED_VNI, connection_of, workload_of};
use crate::sys::clock::{milliseconds, seconds};
use crate::sys::map_handle::MapHandle;
use crate::table::tables::address;

/// The positions in [`conntrack_maps`].
const PERMANENT: usize = 0;
const OVERFLOW: usize = 1;
const HALF_OPEN: usize = 2;
/// For more connections, a scan of the maps is faster than six lookups each.
const LOOKUPS_MAX: usize = 8192;

/// Imports one endpoint's state, in any number of parts. The connections must come first.
#[derive(Debug)]
pub struct Importer {
    /// The endpoint still runs on its previous host. Connections with a packet in the last [`Self::IDLE_SECONDS`] are
    /// skipped: they may have changed since the export, and this host may track their other end.
    pub only_idle: bool,
    /// This import adds to an earlier one, so the endpoint's local entries are no leftovers.
    pub is_incremental: bool,
    opened: u32,
    maps: Arc<Handles>,
    capacity: Capacity,
    domain: u32,
    endpoint: u32,
    prefixes: Vec<IpNet>,
    /// For each map, the endpoint's entries that this host had, and that no imported one has matched.
    local: Option<[HashMap<ConnectionKey, Connection>; 3]>,
    /// For each quota, how many of those date from an earlier stay of the endpoint here. They do not count against it.
    leftovers: BTreeMap<u32, u64>,
}

impl Importer {
    /// Timestamps are whole seconds, so this is the least difference that guarantees an idle second.
    pub const IDLE_SECONDS: u32 = 2;

    pub(crate) fn new(datapath: &Datapath, domain: u32, endpoint: u32, prefixes: &[IpNet]) -> Self {
        Self {
            only_idle: false,
            is_incremental: false,
            opened: seconds(),
            maps: datapath.state.maps.handles.clone(),
            capacity: datapath.capacity,
            domain,
            endpoint,
            prefixes: prefixes.to_vec(),
            local: None,
            leftovers: BTreeMap::new(),
        }
    }

    /// Imports connections. A local entry with more recent traffic is kept. The first call of a full import scans the
    /// maps, so one without connections can do that while they are fetched.
    pub fn connections(&mut self, connections: &[TrackedConnection]) -> Result<(), Error> {
        let is_small = self.is_incremental && self.local.is_none() && connections.len() <= LOOKUPS_MAX;
        let mut local = match self.local.take() {
            Some(local) => local,
            None if is_small => self.look_up(connections)?,
            None => self.scan()?,
        };
        // A late page must not look newer than what the next round brings.
        let now = if self.only_idle { self.opened } else { seconds() };
        let mut batch = Batch {
            counters: self.maps.established.read()?,
            ..Batch::default()
        };
        let counted = batch.counters.clone();
        for connection in connections {
            let key = key(self.domain, connection.tuple);
            let side = if covers(&self.prefixes, key.source) {
                0
            } else {
                LIMIT_REMOTE
            };
            let entry = Connection {
                seen: now.wrapping_sub(connection.idle),
                state: connection.state,
                endpoint: self.endpoint | side,
            };
            let is_wanted = !self.only_idle || connection.idle >= Self::IDLE_SECONDS;
            self.add(key, entry, is_wanted, &mut local, &mut batch);
        }
        self.local = (!is_small).then_some(local);
        for (index, map) in conntrack_maps(&self.maps).into_iter().enumerate() {
            let written = map
                .put(&batch.puts[index])
                .and_then(|()| map.remove(&batch.removals[index]));
            written.map_err(|stopped| stopped.error)?;
        }
        self.write_counters(&counted, &batch.counters)
    }

    /// Removes the entries from an earlier stay whose connections have ended elsewhere. They would use up the endpoint's
    /// quota for days. Call it only after importing all connections of the previous host.
    pub fn remove_leftovers(mut self) -> Result<(), Error> {
        let [permanent, ..] = self.local.take().unwrap_or_default();
        let counted = self.maps.established.read()?;
        let mut counters = counted.clone();
        for (key, entry) in permanent.into_iter().filter(|(_, entry)| self.may_be_leftover(entry)) {
            if self.maps.connections.get(&key)? == Some(entry) {
                self.maps.connections.remove(&[key]).map_err(|stopped| stopped.error)?;
                adjust(&mut counters, self.quotas(&entry), -1);
            }
        }
        self.write_counters(&counted, &counters)
    }

    /// Undoes the imports of an aborted migration. The connections of the `local` prefixes stay.
    pub fn discard(mut self, local: &[IpNet]) -> Result<(), Error> {
        let mut entries = self.scan()?;
        entries[PERMANENT].retain(|key, _| !covers(local, key.source) && !covers(local, key.destination));
        self.local = Some(entries);
        self.remove_leftovers()
    }

    fn scan(&mut self) -> Result<[HashMap<ConnectionKey, Connection>; 3], Error> {
        let mut local: [HashMap<_, _>; 3] = Default::default();
        for (entries, map) in local.iter_mut().zip(conntrack_maps(&self.maps)) {
            entries.extend(map.read_matching(|key, _| {
                key.domain == self.domain
                    && (covers(&self.prefixes, key.source) || covers(&self.prefixes, key.destination))
            })?);
        }
        local[PERMANENT]
            .values()
            .for_each(|entry| self.count_leftover(entry, 1));
        Ok(local)
    }

    fn look_up(&self, connections: &[TrackedConnection]) -> Result<[HashMap<ConnectionKey, Connection>; 3], Error> {
        let mut local: [HashMap<_, _>; 3] = Default::default();
        let keys = connections.iter().map(|connection| key(self.domain, connection.tuple));
        for key in keys.flat_map(|key| [key, key.reversed()]) {
            for (entries, map) in local.iter_mut().zip(conntrack_maps(&self.maps)) {
                entries.extend(map.get(&key)?.map(|entry| (key, entry)));
            }
        }
        Ok(local)
    }

    /// Decides between an imported entry and the local ones of the same connection, in either direction.
    fn add(
        &mut self,
        key: ConnectionKey,
        entry: Connection,
        is_wanted: bool,
        local: &mut [HashMap<ConnectionKey, Connection>],
        batch: &mut Batch,
    ) {
        let (mut is_newest, mut outdated) = (is_wanted, Vec::new());
        for (map, entries) in local.iter_mut().enumerate().filter(|(_, entries)| !entries.is_empty()) {
            for (same, old) in [key, key.reversed()]
                .iter()
                .filter_map(|same| entries.remove_entry(same))
            {
                let is_of_local_peer = self.only_idle && map == PERMANENT && !self.is_own(&old);
                let is_kept = !is_wanted || is_of_local_peer || elapsed(entry.seen, old.seen) > 0;
                is_newest &= !is_kept;
                outdated.extend((!is_kept).then_some((map, same)));
                if map == PERMANENT {
                    self.count_leftover(&old, -1);
                    adjust(&mut batch.counters, self.quotas(&old), -i64::from(!is_kept));
                }
            }
        }
        if is_newest {
            let (map, endpoint) = self.place(&entry, &mut batch.counters);
            batch.puts[map].push((key, Connection { endpoint, ..entry }));
            // It is overwritten. Removing it even briefly could lose a local peer's NAT entry.
            outdated.retain(|old| *old != (map, key));
        }
        outdated
            .into_iter()
            .for_each(|(map, key)| batch.removals[map].push(key));
    }

    /// An entry's map, and its `endpoint` there. An established connection is permanent as far as the quotas allow. As in
    /// the datapath, ended ones go to the overflow table, and all others to that of half-open connections.
    fn place(&self, entry: &Connection, counters: &mut BTreeMap<u32, u64>) -> (usize, u32) {
        let used = |counters: &BTreeMap<u32, u64>, quota| counters.get(&quota).copied().map_or(0, counter_value);
        let [endpoint, domain, all] = self
            .quotas(entry)
            .map(|quota| used(counters, quota).saturating_sub(used(&self.leftovers, quota)));
        let capacity = u64::from(self.capacity.0);
        let fits = endpoint < self.capacity.per_endpoint()
            && self.capacity.admits(domain, capacity.saturating_sub(all))
            && used(counters, ESTABLISHED_DOMAIN) < capacity;
        match State::from_number(entry.state) {
            Some(state) if fits && state.permanent() => {
                adjust(counters, self.quotas(entry), 1);
                (PERMANENT, entry.endpoint)
            }
            Some(State::Closed | State::Reset) => (OVERFLOW, CROWD),
            _ => (HALF_OPEN, 0),
        }
    }

    fn quotas(&self, entry: &Connection) -> [u32; 3] {
        [entry.endpoint, ESTABLISHED_DOMAIN | self.domain, ESTABLISHED_DOMAIN]
    }

    fn may_be_leftover(&self, entry: &Connection) -> bool {
        !self.is_incremental && self.is_own(entry)
    }

    fn is_own(&self, entry: &Connection) -> bool {
        entry.endpoint & !LIMIT_REMOTE == self.endpoint
    }

    fn count_leftover(&mut self, entry: &Connection, change: i64) {
        let quotas = self.quotas(entry);
        if self.may_be_leftover(entry) {
            adjust(&mut self.leftovers, quotas, change);
        }
    }

    /// Adds the differences to the current values. Conntrack GC corrects a concurrent update that this overwrites.
    fn write_counters(&self, before: &BTreeMap<u32, u64>, after: &BTreeMap<u32, u64>) -> Result<(), Error> {
        for (quota, count) in after.iter().filter(|(quota, count)| before.get(quota) != Some(count)) {
            let [old, current] = [before.get(quota).copied(), self.maps.established.get(quota)?]
                .map(|count| count.map_or(0, counter_value));
            self.maps
                .established
                .set([(*quota, (current + count).saturating_sub(old))])?;
        }
        Ok(())
    }

    /// Imports NAT entries.
    pub fn translations(&self, translations: &[TrackedTranslation]) -> Result<(), Error> {
        let (domain, created) = (self.domain, seconds());
        let (maps, mut permanent, mut others) = (&self.maps, Vec::new(), Vec::new());
        for translation in translations {
            let (original, reply) = (key(domain, translation.original), key(domain, translation.reply));
            let entry = Translation {
                opposite: reply,
                real_ports: translation.real_ports,
                domain,
                vni: IMPORTED_VNI,
                flags: translation.flags,
                created,
            };
            let opposite = Translation {
                opposite: original,
                real_ports: translation.real_ports.rotate_left(16),
                flags: translation.flags | TRANSLATION_REPLY,
                ..entry
            };
            if self.is_superseded(&original, &entry)? {
                let flags = opposite.flags | TRANSLATION_ORPHAN;
                others.push((reply, Translation { flags, ..opposite }));
                continue;
            }
            if self.is_superseded(&reply, &opposite)? {
                continue;
            }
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

    /// Whether a later connection of another local workload has the key. A client's port is reused with another backend,
    /// and a floating IP moves, without the former host noticing. The entry of an earlier connection is removed.
    fn is_superseded(&self, key: &ConnectionKey, entry: &Translation) -> Result<bool, Error> {
        let maps = &self.maps;
        if entry.flags & (TRANSLATION_INBOUND | TRANSLATION_FLOATING) == 0 || workload_of(key, entry) == key.source {
            return Ok(false);
        }
        let local = find([&maps.translations, &maps.nat_half_open, &maps.nat_crowded], key)?;
        let Some(local) = local.filter(|local| workload_of(key, local) != workload_of(key, entry)) else {
            return Ok(false);
        };
        let now = seconds();
        let [local, imported] = [&local, entry].map(|translation| {
            let connection = find(conntrack_maps(maps), &connection_of(key, translation))?;
            Ok::<_, Error>(connection.map(|connection| {
                let has_ended = matches!(State::from_number(connection.state), Some(State::Closed | State::Reset));
                Reverse((has_ended, elapsed(connection.seen, now)))
            }))
        });
        let is_superseded = local? >= imported?;
        if !is_superseded {
            // It would reappear from behind a permanent entry.
            let removed = maps
                .nat_half_open
                .remove(&[*key])
                .and_then(|()| maps.nat_crowded.remove(&[*key]));
            removed.map_err(|stopped| stopped.error)?;
        }
        Ok(is_superseded)
    }

    /// Imports recently closed SNAT connections, so that this host respects their TIME_WAIT state when it reuses their
    /// ports. A newer local entry is kept.
    pub fn closed(&self, closed: &[ClosedConnection]) -> Result<(), Error> {
        let (map, now, mut entries) = (&self.maps.time_wait, milliseconds(), Vec::new());
        for connection in closed {
            let key = TimeWaitKey {
                addresses: connection.addresses,
                ports: connection.ports,
            };
            let fin = TcpMark {
                time: now.wrapping_sub(connection.age),
                sequence: connection.sequence,
                timestamp: connection.timestamp,
            };
            if map
                .get(&key)?
                .is_none_or(|local| elapsed(local.time, now) > connection.age)
            {
                entries.push((key, fin));
            }
        }
        self.allocate_for(Usage::Nat, closed)?;
        map.put(&entries).map_err(|stopped| stopped.error)
    }

    /// Imports the per-flow state of the functions in chains.
    pub fn steps(&self, steps: &[TrackedStep]) -> Result<(), Error> {
        let (domain, maps) = (self.domain, &self.maps);
        let entries = steps.iter().map(|flow| {
            (
                StepKey {
                    tuple: key(domain, flow.key.0),
                    step: flow.key.1,
                },
                StepFlow {
                    data: flow.data,
                    done: flow.done,
                    connection: key(domain, flow.connection),
                },
            )
        });
        let (permanent, others): (Vec<_>, Vec<_>) =
            entries.partition(|(_, flow)| matches!(maps.connections.get(&flow.connection), Ok(Some(_))));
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
        self.maps.resizable.allocate(usage)
    }
}

/// The writes for one part of the connections, by map.
#[derive(Default)]
struct Batch {
    puts: [Vec<(ConnectionKey, Connection)>; 3],
    removals: [Vec<ConnectionKey>; 3],
    counters: BTreeMap<u32, u64>,
}

fn conntrack_maps(maps: &Handles) -> [&MapHandle<ConnectionKey, Connection>; 3] {
    [&maps.connections, &maps.crowded, &maps.half_open]
}

fn find<V: aya::Pod>(maps: [&MapHandle<ConnectionKey, V>; 3], key: &ConnectionKey) -> Result<Option<V>, Error> {
    maps.iter().find_map(|map| map.get(key).transpose()).transpose()
}

fn adjust(counters: &mut BTreeMap<u32, u64>, quotas: [u32; 3], change: i64) {
    for quota in quotas {
        let count = counters.entry(quota).or_default();
        *count = counter_value(*count).saturating_add_signed(change);
    }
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
