//! Garbage-collects NAT entries (translations), and reports shortages of SNAT ports.
//!
//! A translation is *outdated* if its backend or external address is gone.

mod departed;
pub(crate) mod inbound;
mod schedule;
mod sweep;
mod targets;
mod tickle;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aya::Ebpf;
use datapath_common::nat::{
    BlockKey, Choice, PORTS_EXHAUSTED, StationChoice, TRANSLATION_INBOUND, TRANSLATION_REPLY, Translation,
};
use datapath_common::{Address, Connection, ConnectionKey, HERE};
use tokio::time::Instant;

use self::departed::Departed;
use self::schedule::Schedule;
use self::sweep::Sweep;
use self::targets::{Targets, gateway_of};
use self::tickle::Tickler;
use crate::bpf::resizable::ResizableMaps;
use crate::bpf::service::{PortId, ServiceSender};
use crate::error::Error;
use crate::lower::edge::LoweredEdge;
use crate::sys::clock::seconds;
use crate::sys::map_handle::MapHandle;

pub(crate) const TCP: u32 = 6;
/// A tickle ACK may be lost, and Linux answers at most one in 500 ms.
const TICKLES_PER_SEARCH: u32 = 3;
/// The VNI that marks a translation as imported from another host.
pub(crate) const IMPORTED_VNI: u32 = 0;
/// How long NAT GC must continue after the last gateway or load balancer is deleted, to reset its connections.
pub const NAT_LINGER: Duration = Duration::from_secs(60);

/// The SNAT addresses and ports of open and just closed connections, by the domain's local ID and the inner address.
pub type PortUse = BTreeMap<(u32, IpAddr), BTreeSet<SocketAddr>>;

/// The gateway and load balancer configuration of each domain that has any, by local ID.
type Edges = BTreeMap<u32, Arc<LoweredEdge>>;

/// A shared handle to the programmed gateway and load balancer configuration.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedEdges(Arc<Mutex<Programmed>>);

#[derive(Debug, Default)]
struct Programmed {
    edges: Edges,
    /// When a domain lost its last gateway or load balancer. Its endpoints stay in `edges` for [`NAT_LINGER`], so that
    /// their idle connections can still be reset.
    emptied: BTreeMap<u32, Instant>,
    departed: Departed,
}

/// Handles of the translation maps.
#[derive(Debug)]
pub struct NatTables {
    translations: MapHandle<ConnectionKey, Translation>,
    half_open: MapHandle<ConnectionKey, Translation>,
    crowded: MapHandle<ConnectionKey, Translation>,
    /// The conntrack maps. `CONNECTIONS` is last, because the datapath promotes entries to it from the other two.
    connections: [MapHandle<ConnectionKey, Connection>; 3],
    choices: MapHandle<ConnectionKey, Choice>,
    station_choices: MapHandle<ConnectionKey, StationChoice>,
    failed_searches: MapHandle<ConnectionKey, u32>,
    pressure: MapHandle<BlockKey, u32>,
    hold: MapHandle<BlockKey, u32>,
    tickler: Tickler,
    edges: SharedEdges,
    /// The gateway and load balancer configuration at the last two ticks, oldest first.
    history: Mutex<[Edges; 2]>,
    schedule: Mutex<Schedule>,
}

impl SharedEdges {
    pub(crate) fn set(&self, lowered: &Arc<LoweredEdge>) {
        let Programmed {
            edges,
            emptied,
            departed,
        } = &mut *lock(&self.0);
        let domain = lowered.local.ids.domain;
        if let Some(last) = edges.get(&domain) {
            departed.update(&last.local, &lowered.local);
        }
        if !lowered.local.edge.is_empty() {
            edges.insert(domain, lowered.clone());
            emptied.remove(&domain);
        } else if let Some(last) = edges.get_mut(&domain).filter(|it| !it.local.edge.is_empty()) {
            let mut local = last.local.clone();
            let edge = Arc::make_mut(&mut local.edge);
            (edge.gateways, edge.balancers) = Default::default();
            *last = local.lower(None).into();
            emptied.insert(domain, Instant::now());
        }
    }

    fn current(&self) -> Edges {
        let Programmed {
            edges,
            emptied,
            departed,
        } = &mut *lock(&self.0);
        departed.expire();
        for (domain, _) in emptied.extract_if(.., |_, since| since.elapsed() > NAT_LINGER) {
            edges.remove(&domain);
        }
        edges.clone()
    }
}

impl NatTables {
    pub(crate) fn open(
        ebpf: &Ebpf,
        maps: &ResizableMaps,
        edges: SharedEdges,
        sender: ServiceSender,
    ) -> Result<Self, Error> {
        Ok(Self {
            translations: maps.handle(ebpf, "TRANSLATIONS")?,
            half_open: maps.handle(ebpf, "NAT_HALF_OPEN")?,
            crowded: maps.handle(ebpf, "NAT_CROWDED")?,
            connections: [
                maps.handle(ebpf, "HALF_OPEN")?,
                maps.handle(ebpf, "CROWDED")?,
                maps.handle(ebpf, "CONNECTIONS")?,
            ],
            choices: maps.handle(ebpf, "CHOICES")?,
            station_choices: maps.handle(ebpf, "STATION_CHOICES")?,
            failed_searches: maps.handle(ebpf, "FAILED_SEARCHES")?,
            pressure: maps.handle(ebpf, "PORT_PRESSURE")?,
            hold: maps.handle(ebpf, "PORT_HOLD")?,
            tickler: Tickler::open(ebpf, sender)?,
            edges,
            history: Mutex::default(),
            schedule: Mutex::default(),
        })
    }

    /// The endpoints that were short of SNAT ports since the last call, by local ID and address family (true for IPv4).
    /// The value is true if the ports ran out.
    pub fn take_pressure(&self) -> Result<BTreeMap<(u32, bool), bool>, Error> {
        Ok(self
            .pressure
            .drain()?
            .into_iter()
            .map(|(key, level)| ((key.endpoint, key.v4 != 0), level == PORTS_EXHAUSTED))
            .collect())
    }

    /// For the next `time`, makes the datapath pass packets that find no usable SNAT port to the daemon, as
    /// [`crate::KIND_HELD`]. The daemon buffers them, and reinjects them when it has allocated more ports.
    pub fn permit_holding(&self, time: Duration) -> Result<(), Error> {
        self.set_hold(BlockKey::ZERO, time)
    }

    /// Suspends [`Self::permit_holding`] for an endpoint and address family that cannot get more SNAT ports.
    pub fn forbid_holding(
        &self,
        PortId { domain, endpoint, .. }: PortId,
        v4: bool,
        time: Duration,
    ) -> Result<(), Error> {
        self.set_hold(
            BlockKey {
                domain,
                endpoint,
                v4: v4.into(),
                index: 0,
            },
            time,
        )
    }

    fn set_hold(&self, key: BlockKey, time: Duration) -> Result<(), Error> {
        let end = seconds().wrapping_add(time.as_secs() as u32);
        self.hold.put(&[(key, end)]).map_err(|stopped| stopped.error)
    }

    /// Whether [`Self::tick`] has configurations to compare, which may take long.
    pub fn has_edges(&self) -> bool {
        lock(&self.history).iter().any(|edges| !edges.is_empty())
    }

    /// Takes a snapshot of the gateway and load balancer configuration. A change ends connections only after a full
    /// tick, so that exchanges in progress can finish. Returns whether [`Self::rebalance`] is due.
    pub fn tick(&self) -> bool {
        let [older, newer] = lock(&self.history).clone();
        let has_changed = affects_translations(&older, &newer);
        *lock(&self.history) = [newer, self.edges.current()];
        lock(&self.schedule).tick(has_changed, seconds())
    }

    /// Makes the outside clients whose backend was not found send again, so that they are reset. They may have backed off
    /// to many seconds between retransmissions.
    pub fn tickle_waiting_clients(&self) -> Result<(), Error> {
        let edges = self.edges.current();
        if !edges
            .values()
            .any(|edge| edge.tables.gateways.values().any(|it| it.nodes.contains(&HERE)))
        {
            return Ok(());
        }
        for (tuple, tickles) in self.failed_searches.drain()? {
            if self
                .station_choices
                .get(&tuple)?
                .is_some_and(|it| it.failures != 0 && it.closed == 0)
                && let Some(edge) = edges.get(&tuple.domain)
                && let Some(gateway) = gateway_of(&edge.tables, tuple.destination)
            {
                if tickles + 1 < TICKLES_PER_SEARCH {
                    sweep::put(&self.failed_searches, tuple, tickles + 1)?;
                }
                self.tickler.client(gateway.uplink, &tuple)?;
            }
        }
        Ok(())
    }

    /// Removes the translations of expired connections. With `rebalance`, also removes those of migrated endpoints, and
    /// ends those whose backend or external address is gone: UDP flows get a new one, and TCP connections are reset.
    pub fn sweep(&self, rebalance: bool) -> Result<PortUse, Error> {
        Sweep::new(self, rebalance.then(|| self.recent_edges()), true).run()
    }

    /// Like [`Self::sweep`] with `rebalance`, but does not search for expired connections. It skips the conntrack
    /// lookup for translations that are still valid, so it is several times faster.
    pub fn rebalance(&self) -> Result<(), Error> {
        Sweep::new(self, Some(self.recent_edges()), false).run().map(drop)
    }

    fn recent_edges(&self) -> [Edges; 2] {
        let older = lock(&self.history)[0].clone();
        [older, self.edges.current()]
    }
}

/// Whether a change may have outdated a translation. Most do not: a domain gets a new `LoweredEdge` for a port block too.
fn affects_translations(older: &Edges, newer: &Edges) -> bool {
    let differs = |(old, new): (&Arc<LoweredEdge>, &Arc<LoweredEdge>)| {
        !Arc::ptr_eq(old, new) && Targets::of(old) != Targets::of(new)
    };
    !older.keys().eq(newer.keys()) || older.values().zip(newer.values()).any(differs)
}

/// The conntrack key of a translation.
pub(crate) fn connection_of(key: &ConnectionKey, entry: &Translation) -> ConnectionKey {
    let real = ConnectionKey {
        domain: entry.domain,
        ports: entry.real_ports,
        protocol: zone_of(key, entry) | key.protocol,
        destination: entry.opposite.source,
        ..*key
    };
    if entry.flags & TRANSLATION_REPLY == 0 {
        real
    } else {
        real.reversed()
    }
}

/// The conntrack zone of a translation. In mode `host`, only one of its keys has it.
pub(crate) fn zone_of(key: &ConnectionKey, entry: &Translation) -> u32 {
    key.zone() | entry.opposite.zone()
}

/// The address of the workload that a translation belongs to: the server of an inbound connection, else the client.
pub(crate) fn workload_of(key: &ConnectionKey, entry: &Translation) -> Address {
    if (entry.flags & TRANSLATION_INBOUND == 0) == (entry.flags & TRANSLATION_REPLY == 0) {
        key.source
    } else {
        entry.opposite.source
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
