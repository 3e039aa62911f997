//! One pass over the translation maps.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;

use aya::Pod;
use datapath_common::ConnectionKey;
use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{
    HOST_DOMAIN, SEARCH_FAILURES, StationChoice, TRANSLATION_DEAD, TRANSLATION_FLOATING, TRANSLATION_GRACE,
    TRANSLATION_INBOUND, TRANSLATION_ORPHAN, TRANSLATION_REPLY, TRANSLATION_SERVICE, TRANSLATION_SNAT, Translation,
};

use super::departed::Departed;
use super::schedule::Leftovers;
use super::targets::Targets;
use super::{Edges, IMPORTED_VNI, NatTables, PortUse, TCP, connection_of, lock, workload_of, zone_of};
use crate::bpf::service::PortId;
use crate::error::Error;
use crate::monitor::conntrack_gc::is_expired;
use crate::sys::clock::{milliseconds, seconds};
use crate::sys::map_handle::{Cursor, MapHandle};
use crate::table::tables::ip;

/// Entries per system call.
const BATCH: usize = 4096;
/// The period in which an idle TCP peer is sent tickle ACKs (see `tickle`), in seconds after its connection was marked
/// for reset. The initial delay spares active peers, which get a RST in reply to their next packet.
pub(super) const TICKLE_TIME: Range<u32> = 5..60;
/// `StationChoice::failures` has two uses. Below this value, it counts failed searches for the connection's backend.
/// From this value on, it counts the tickle ACKs sent to the outside client.
const FIRST_TICKLE: u32 = SEARCH_FAILURES + 1;
const LAST_TICKLE: u32 = FIRST_TICKLE + 3;
/// The seconds for which imported translations wait for their endpoint to be attached here.
const ARRIVAL_TIME: u32 = 15;

type Map<V> = MapHandle<ConnectionKey, V>;

pub(super) struct Sweep<'a> {
    tables: &'a NatTables,
    /// The previous and the current gateway and load balancer configuration; `None` while some domain is not applied.
    edges: Option<[Edges; 2]>,
    departed: Departed,
    /// Whether it also removes expired translations and measures the use of ports.
    full: bool,
    targets: BTreeMap<u32, Rc<[Targets; 2]>>,
    ports: Option<BTreeMap<u32, PortId>>,
    started: u32,
    used: PortUse,
    leftovers: Leftovers,
}

impl<'a> Sweep<'a> {
    pub(super) fn new(tables: &'a NatTables, edges: Option<[Edges; 2]>, full: bool) -> Self {
        Self {
            tables,
            edges,
            departed: lock(&tables.edges.0).departed.clone(),
            full,
            targets: BTreeMap::new(),
            ports: None,
            started: seconds(),
            used: PortUse::new(),
            leftovers: Leftovers::default(),
        }
    }

    pub(super) fn run(mut self) -> Result<PortUse, Error> {
        let tables = self.tables;
        each(&tables.choices, |key, choice| match self.targets(key.domain) {
            Some(targets) if key.destination != [0; 16] && !targets.iter().any(|it| it.serve(&key, choice.backend)) => {
                remove(&tables.choices, key, choice)
            }
            _ => Ok(()),
        })?;
        // Scan the maps in the datapath's lookup order, because a permanent entry leaves a copy in the LRU map.
        for map in [&tables.translations, &tables.half_open, &tables.crowded] {
            each(map, |key, entry| self.visit(map, key, entry))?;
        }
        // Last, because this only resets TCP connections, whereas UDP flows lose packets until they are visited above.
        each(&tables.station_choices, |key, choice| self.visit_choice(key, choice))?;
        lock(&tables.schedule).record(self.leftovers, seconds());
        Ok(self.used)
    }

    fn targets(&mut self, domain: u32) -> Option<Rc<[Targets; 2]>> {
        let edges = self.edges.as_ref().filter(|_| domain != HOST_DOMAIN)?;
        let compute = || {
            edges.each_ref().map(|it| {
                it.get(&domain)
                    .map(|it| Targets::with_port_blocks(it))
                    .unwrap_or_default()
            })
        };
        Some(self.targets.entry(domain).or_insert_with(|| compute().into()).clone())
    }

    fn visit(&mut self, map: &Map<Translation>, key: ConnectionKey, entry: Translation) -> Result<(), Error> {
        let permanent = std::ptr::eq(map, &self.tables.translations);
        let forward = entry.flags & (TRANSLATION_REPLY | TRANSLATION_ORPHAN) == 0;
        let (targets, workload) = (
            self.targets(entry.domain),
            (zone_of(&key, &entry), workload_of(&key, &entry)),
        );
        let arriving = entry.vni == IMPORTED_VNI && elapsed(entry.created, self.started) < ARRIVAL_TIME;
        let is_remote = |targets: &Targets| targets.remote.contains(&workload) || targets.has_remote_port(&entry);
        if let Some([older, newer]) = targets.as_deref()
            && (is_remote(older) || is_remote(newer))
        {
            // The endpoint or its port block is moving or has moved. The former host needs the translation until the
            // gateway node learns of the move. After that, the entry would misdirect new connections with the same ports.
            let left = !arriving && is_remote(older) && is_remote(newer);
            return if left { remove(map, key, entry) } else { Ok(()) };
        }
        // Until the endpoint has its port, this host may know neither its network nor its gateway and load balancers.
        if arriving
            && targets
                .as_deref()
                .is_some_and(|[_, newer]| !newer.workloads.contains_key(&workload))
        {
            return Ok(());
        }
        let is_dead = entry.flags & TRANSLATION_DEAD != 0;
        let is_valid = |targets: &[Targets; 2]| {
            targets.iter().any(|it| it.support(&key, &entry)) || self.departed.holds(&entry, &workload)
        };
        let mut ended = targets.filter(|targets| forward && (is_dead || !is_valid(targets)));
        // Keep translations created during this scan: they may use a backend or address that the snapshot lacks.
        if !is_dead && elapsed(entry.created, self.started) == 0 {
            self.leftovers.outdated |= ended.take().is_some();
        }
        let snat = forward && entry.flags & TRANSLATION_SNAT != 0;
        if ended.is_none() && !(self.full && (permanent || snat)) {
            return Ok(());
        }
        let Some(state) = self.state(&connection_of(&key, &entry), permanent)? else {
            let expired = permanent && elapsed(entry.created, self.started) >= TRANSLATION_GRACE;
            return if expired { remove(map, key, entry) } else { Ok(()) };
        };
        if snat && state != State::Reset {
            let external = SocketAddr::new(ip(entry.opposite.destination), entry.opposite.ports as u16);
            self.used
                .entry((entry.domain, ip(key.source)))
                .or_default()
                .insert(external);
        }
        self.leftovers.outdated |= ended.is_some() && !is_dead && state != State::Reset;
        match ended {
            Some(_) if key.ip_protocol() != TCP => self.retire(key, entry),
            // The last FIN may be unacknowledged. Its sender retransmits it, and so needs no tickle ACK.
            Some(_) if state == State::Closed => mark_dead(map, key, entry).map(drop),
            // The SYN of a new connection with this tuple may not pass this host, while its other packets do.
            Some(_) if state == State::Reset && entry.flags & (TRANSLATION_INBOUND | TRANSLATION_FLOATING) != 0 => {
                remove(map, key, entry)
            }
            Some(targets) if state != State::Reset => self.reset(map, &targets, key, entry),
            _ => Ok(()),
        }
    }

    fn state(&self, tuple: &ConnectionKey, permanent: bool) -> Result<Option<State>, Error> {
        let all = &self.tables.connections;
        for map in all.last().filter(|_| permanent).into_iter().chain(all) {
            if let Some(connection) = map.get(tuple)?.filter(|it| !is_expired(*it, seconds())) {
                return Ok(State::from_number(connection.state));
            }
        }
        Ok(None)
    }

    /// Removes a flow's forward translation, so that its next packet gets a new one. The reverse entry is kept for
    /// replies that are still in flight.
    fn retire(&self, key: ConnectionKey, entry: Translation) -> Result<(), Error> {
        // A packet may have copied the pair to another map since the scan passed that.
        let maps = [&self.tables.half_open, &self.tables.crowded, &self.tables.translations];
        maps.into_iter().try_for_each(|map| {
            if let Some(reply) = map.get(&entry.opposite)?.filter(|it| it.opposite == key) {
                put(map, entry.opposite, flagged(reply, TRANSLATION_ORPHAN))?;
            }
            remove(map, key, entry)
        })
    }

    fn reset(
        &mut self,
        map: &Map<Translation>,
        targets: &[Targets; 2],
        key: ConnectionKey,
        entry: Translation,
    ) -> Result<(), Error> {
        if mark_dead(map, key, entry)? {
            self.leftovers.tickles = true;
            const FROM_OUTSIDE: u32 = TRANSLATION_INBOUND | TRANSLATION_SERVICE;
            // Another host does not see whether its last endpoint has migrated, and may become a gateway node later.
            if entry.flags & FROM_OUTSIDE == FROM_OUTSIDE && targets[1].is_gateway_node(key.destination) {
                self.reset_client(key)?;
            }
            return Ok(());
        }
        if entry.flags & TRANSLATION_DEAD == 0 || !self.is_tickle_due(elapsed(entry.created, self.started)) {
            return Ok(());
        }
        let sent = if entry.flags & TRANSLATION_INBOUND != 0 {
            entry.opposite
        } else {
            key
        };
        let ports = match &mut self.ports {
            Some(ports) => ports,
            empty => empty.insert(self.tables.tickler.sender.ports()?),
        };
        if let Some(workload) = targets[1].workloads.get(&(zone_of(&key, &entry), sent.source))
            && let Some(port) = workload.endpoint.and_then(|it| ports.get(&it))
            && port.domain == entry.domain
        {
            self.tables.tickler.workload(*port, workload, &sent);
        }
        Ok(())
    }

    /// Whether to tickle a peer whose connection was marked `waited` seconds ago. If it is too early, asks for a sweep.
    fn is_tickle_due(&mut self, waited: u32) -> bool {
        self.leftovers.tickles |= waited < TICKLE_TIME.start;
        TICKLE_TIME.contains(&waited)
    }

    /// Makes this gateway node reset an outside client after a single failed search.
    fn reset_client(&mut self, tuple: ConnectionKey) -> Result<(), Error> {
        self.leftovers.tickles = true;
        let choice = StationChoice {
            seen: milliseconds(),
            failures: FIRST_TICKLE,
            ..StationChoice::ZERO
        };
        put(&self.tables.station_choices, tuple, choice)
    }

    fn visit_choice(&mut self, tuple: ConnectionKey, choice: StationChoice) -> Result<(), Error> {
        let Some(targets) = self.targets(tuple.domain).filter(|_| choice.closed == 0) else {
            return Ok(());
        };
        let waited = milliseconds().wrapping_sub(choice.seen) / 1000;
        match choice.failures {
            0 if targets.iter().all(|it| it.lack_backend(&tuple, &choice.station)) => self.reset_client(tuple),
            FIRST_TICKLE..LAST_TICKLE if self.is_tickle_due(waited) => {
                put(
                    &self.tables.station_choices,
                    tuple,
                    StationChoice {
                        failures: choice.failures + 1,
                        ..choice
                    },
                )?;
                let uplink = targets[1].uplink(tuple.destination);
                uplink.map_or(Ok(()), |it| self.tables.tickler.client(it, &tuple))
            }
            _ => Ok(()),
        }
    }
}

/// Makes the datapath answer the connection's next segment with a RST. Returns false if the translation is marked
/// already, or if a packet has replaced it.
fn mark_dead(map: &Map<Translation>, key: ConnectionKey, entry: Translation) -> Result<bool, Error> {
    if entry.flags & TRANSLATION_DEAD != 0 {
        return Ok(false);
    }
    let reply = map.get(&entry.opposite)?.filter(|it| it.opposite == key);
    let Some(reply) = reply.filter(|_| matches!(map.get(&key), Ok(Some(now)) if now == entry)) else {
        return Ok(false);
    };
    put(map, key, flagged(entry, TRANSLATION_DEAD))?;
    put(map, entry.opposite, flagged(reply, TRANSLATION_DEAD))?;
    Ok(true)
}

fn flagged(entry: Translation, flag: u32) -> Translation {
    Translation {
        flags: entry.flags | flag,
        created: seconds(),
        ..entry
    }
}

fn each<V: Pod>(map: &Map<V>, mut visit: impl FnMut(ConnectionKey, V) -> Result<(), Error>) -> Result<(), Error> {
    let mut cursor = Cursor::default();
    while !cursor.is_done() {
        map.read_next(&mut cursor, BATCH)?
            .into_iter()
            .try_for_each(|(key, value)| visit(key, value))?;
    }
    Ok(())
}

pub(super) fn put<V: Pod>(map: &Map<V>, key: ConnectionKey, value: V) -> Result<(), Error> {
    map.put(&[(key, value)]).map_err(|stopped| stopped.error)
}

/// Removes an entry unless a packet has replaced it.
fn remove<V: Pod + PartialEq>(map: &Map<V>, key: ConnectionKey, seen: V) -> Result<(), Error> {
    if map.get(&key)? == Some(seen) {
        map.remove(&[key]).map_err(|stopped| stopped.error)?;
    }
    Ok(())
}
