//! Removes outdated translations and measures the use of SNAT ports.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use aya::{Ebpf, Pod};
use datapath_common::connection::{State, elapsed};
use datapath_common::nat::{
    BlockKey, Choice, Chunk, MAGLEV_CHUNKS, NatKey, PORTS_EXHAUSTED, PoolKey, Service, TRANSLATION_GRACE,
    TRANSLATION_REPLY, TRANSLATION_SERVICE, TRANSLATION_SNAT, Translation,
};
use datapath_common::{Address, Connection, ConnectionKey};

use super::conntrack_gc::{is_over, seconds};
use crate::bpf::maps::elements;
use crate::error::Error;
use crate::lower::maglev;
use crate::sys::bpf_syscall::Elements;
use crate::table::tables::ip;

const UDP: u32 = 17;

/// The SNAT addresses and ports of open connections, by domain number and inner address.
pub type PortUse = BTreeMap<(u32, IpAddr), BTreeSet<SocketAddr>>;

/// Handles of the translation maps.
#[derive(Debug)]
pub struct NatTables {
    translations: Elements<ConnectionKey, Translation>,
    half_open: Elements<ConnectionKey, Translation>,
    /// In the order in which a connection moves through them.
    connections: [Elements<ConnectionKey, Connection>; 3],
    choices: Elements<ConnectionKey, Choice>,
    services: Elements<NatKey, Service>,
    pools: Elements<PoolKey, Chunk>,
    pressure: Elements<BlockKey, u32>,
}

/// The backends of the services that a sweep has met.
type Backends = HashMap<NatKey, BTreeSet<Address>>;

impl NatTables {
    pub(crate) fn open(ebpf: &Ebpf) -> Result<Self, Error> {
        Ok(Self {
            translations: elements(ebpf, "TRANSLATIONS")?,
            half_open: elements(ebpf, "NAT_HALF_OPEN")?,
            connections: [
                elements(ebpf, "HALF_OPEN")?,
                elements(ebpf, "CROWDED")?,
                elements(ebpf, "CONNECTIONS")?,
            ],
            choices: elements(ebpf, "CHOICES")?,
            services: elements(ebpf, "SERVICES")?,
            pools: elements(ebpf, "POOLS")?,
            pressure: elements(ebpf, "PORT_PRESSURE")?,
        })
    }

    /// The endpoint numbers and families (true for IPv4) that were short of ports since the last call, and whether they ran out.
    pub fn take_pressure(&self) -> Result<BTreeMap<(u32, bool), bool>, Error> {
        Ok(self
            .pressure
            .drain()?
            .into_iter()
            .map(|(key, level)| ((key.endpoint, key.v4 != 0), level == PORTS_EXHAUSTED))
            .collect())
    }

    /// Removes the translations of expired connections. With `rebalance`, also those of deleted services, and of UDP flows whose
    /// backend has left its pool.
    pub fn sweep(&self, rebalance: bool) -> Result<PortUse, Error> {
        let (mut used, mut backends) = (PortUse::new(), Backends::new());
        for (key, choice) in self.choices.read_all()? {
            if rebalance && key.destination != [0; 16] && !self.serves(&key, choice.backend, &mut backends)? {
                remove(&self.choices, key, choice)?;
            }
        }
        for (map, permanent) in [(&self.half_open, false), (&self.translations, true)] {
            for (key, entry) in map.read_all()? {
                let is = |flag| entry.flags & (flag | TRANSLATION_REPLY) == flag;
                if rebalance && is(TRANSLATION_SERVICE) && !self.serves(&key, entry.opposite.source, &mut backends)? {
                    remove(map, key, entry)?;
                } else if permanent || is(TRANSLATION_SNAT) {
                    match self.state(&connection_of(&key, &entry))? {
                        None if permanent && elapsed(entry.created, seconds()) >= TRANSLATION_GRACE => {
                            remove(map, key, entry)?
                        }
                        Some(state) if is(TRANSLATION_SNAT) && !matches!(state, State::Closed | State::Reset) => {
                            let external = SocketAddr::new(ip(entry.opposite.destination), entry.opposite.ports as u16);
                            used.entry((entry.domain, ip(key.source))).or_default().insert(external);
                        }
                        _ => {}
                    }
                }
            }
        }
        Ok(used)
    }

    fn state(&self, tuple: &ConnectionKey) -> Result<Option<State>, Error> {
        for map in &self.connections {
            if let Some(connection) = map.get(tuple)?.filter(|it| !is_over(*it, seconds())) {
                return Ok(State::from_number(connection.state));
            }
        }
        Ok(None)
    }

    /// Whether a connection may stay with its backend. A TCP connection drains.
    fn serves(&self, tuple: &ConnectionKey, backend: Address, known: &mut Backends) -> Result<bool, Error> {
        let key = NatKey {
            domain: tuple.domain,
            number: tuple.protocol << 16 | tuple.ports & 0xffff,
            address: tuple.destination,
        };
        let serves = |pool: &BTreeSet<Address>| tuple.protocol != UDP || pool.contains(&backend);
        // Only a fresh read may remove a connection, because the service can change during a sweep.
        if known.get(&key).is_some_and(serves) {
            return Ok(true);
        }
        let Some(service) = self.services.get(&key)? else {
            return Ok(false);
        };
        let mut pool = BTreeSet::new();
        for chunk in maglev::keys(service.pool).skip(MAGLEV_CHUNKS) {
            let Some(chunk) = self.pools.get(&chunk)? else { break };
            pool.extend(chunk.as_chunks::<16>().0);
        }
        Ok(serves(known.entry(key).insert_entry(pool).get()) || self.services.get(&key)? != Some(service))
    }
}

/// The conntrack key of a translation.
pub(crate) fn connection_of(key: &ConnectionKey, entry: &Translation) -> ConnectionKey {
    let real = ConnectionKey {
        domain: entry.domain,
        ports: entry.real_ports,
        destination: entry.opposite.source,
        ..*key
    };
    if entry.flags & TRANSLATION_REPLY == 0 {
        real
    } else {
        real.reversed()
    }
}

/// Removes an entry unless a packet has replaced it.
fn remove<V: Pod + PartialEq>(map: &Elements<ConnectionKey, V>, key: ConnectionKey, seen: V) -> Result<(), Error> {
    if map.get(&key)? == Some(seen) {
        map.remove(&[key]).map_err(|stopped| stopped.error)?;
    }
    Ok(())
}
