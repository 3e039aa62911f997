//! The daemon's access to the translation maps: SNAT port pressure, and the sweep that ends outdated translations.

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
use datapath_common::{Address, Connection, ConnectionKey};
use tokio::time::Instant;

use self::sweep::Sweep;
use self::tickle::Tickler;
use super::conntrack_gc::seconds;
use crate::bpf::maps::elements;
use crate::bpf::service::{PortId, ServiceSender};
use crate::error::Error;
use crate::lower::edge::LocalEdge;
use crate::sys::bpf_syscall::Elements;

pub(crate) const TCP: u32 = 6;
/// The segment of a translation that was imported from another host.
pub(crate) const IMPORTED_VNI: u32 = 0;
/// How long sweeps must go on after the last gateway or load balancer is deleted, to reset its connections.
pub const NAT_LINGER: Duration = Duration::from_secs(60);

/// The SNAT addresses and ports of open and just closed connections, by domain number and inner address.
pub type PortUse = BTreeMap<(u32, IpAddr), BTreeSet<SocketAddr>>;

/// The domains that have a gateway or a load balancer, by number.
type Edges = BTreeMap<u32, Arc<LocalEdge>>;

/// The programmed edges.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedEdges(Arc<Mutex<Programmed>>);

#[derive(Debug, Default)]
struct Programmed {
    edges: Edges,
    /// When a domain lost its last gateway or load balancer. Its members stay in `edges` for [`NAT_LINGER`], to be tickled.
    emptied: BTreeMap<u32, Instant>,
}

/// Handles of the translation maps.
#[derive(Debug)]
pub struct NatTables {
    translations: Elements<ConnectionKey, Translation>,
    half_open: Elements<ConnectionKey, Translation>,
    /// In the order in which a connection moves through them.
    connections: [Elements<ConnectionKey, Connection>; 3],
    choices: Elements<ConnectionKey, Choice>,
    station_choices: Elements<ConnectionKey, StationChoice>,
    pressure: Elements<BlockKey, u32>,
    hold: Elements<BlockKey, u32>,
    tickler: Tickler,
    edges: SharedEdges,
    /// The edges at the last two ticks, oldest first.
    history: Mutex<[Edges; 2]>,
}

impl SharedEdges {
    pub(crate) fn set(&self, local: &Arc<LocalEdge>) {
        let (Programmed { edges, emptied }, domain) = (&mut *lock(&self.0), local.numbers.domain);
        if !local.edge.is_empty() {
            edges.insert(domain, local.clone());
            emptied.remove(&domain);
        } else if let Some(last) = edges.get_mut(&domain).filter(|it| !it.edge.is_empty()) {
            let edge = &mut Arc::make_mut(last).edge;
            (edge.gateways, edge.balancers) = Default::default();
            emptied.insert(domain, Instant::now());
        }
    }

    fn current(&self) -> Edges {
        let Programmed { edges, emptied } = &mut *lock(&self.0);
        for (domain, _) in emptied.extract_if(.., |_, since| since.elapsed() > NAT_LINGER) {
            edges.remove(&domain);
        }
        edges.clone()
    }
}

impl NatTables {
    pub(crate) fn open(ebpf: &Ebpf, edges: SharedEdges, sender: ServiceSender) -> Result<Self, Error> {
        Ok(Self {
            translations: elements(ebpf, "TRANSLATIONS")?,
            half_open: elements(ebpf, "NAT_HALF_OPEN")?,
            connections: [
                elements(ebpf, "HALF_OPEN")?,
                elements(ebpf, "CROWDED")?,
                elements(ebpf, "CONNECTIONS")?,
            ],
            choices: elements(ebpf, "CHOICES")?,
            station_choices: elements(ebpf, "STATION_CHOICES")?,
            pressure: elements(ebpf, "PORT_PRESSURE")?,
            hold: elements(ebpf, "PORT_HOLD")?,
            tickler: Tickler::open(ebpf, sender)?,
            edges,
            history: Mutex::default(),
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

    /// For this long, a packet that finds no safe SNAT port is punted as [`crate::KIND_HELD`], to be replayed.
    pub fn permit_holding(&self, time: Duration) -> Result<(), Error> {
        self.set_hold(BlockKey::ZERO, time)
    }

    /// Exempts an endpoint and family that cannot get more ports.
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

    /// Records the programmed edges. A change ends connections only once it has lasted from one tick to the next, so that
    /// exchanges in progress can finish. Returns whether a change has just done so.
    pub fn tick(&self) -> bool {
        let mut history = lock(&self.history);
        let [older, newer] = &mut *history;
        let changed = !older.values().map(Arc::as_ptr).eq(newer.values().map(Arc::as_ptr));
        *older = std::mem::replace(newer, self.edges.current());
        changed
    }

    /// Removes the translations of expired connections. With `rebalance`, also ends those whose backend or external address is
    /// gone: a UDP flow gets another translation, and a TCP connection is reset. Those of migrated endpoints are removed.
    pub fn sweep(&self, rebalance: bool) -> Result<PortUse, Error> {
        Sweep::new(self, rebalance.then(|| self.recent_edges()), true).run()
    }

    /// Only ends outdated translations. That needs no conntrack lookup for the others, so it is several times faster.
    pub fn rebalance(&self) -> Result<(), Error> {
        Sweep::new(self, Some(self.recent_edges()), false).run().map(drop)
    }

    fn recent_edges(&self) -> [Edges; 2] {
        let older = lock(&self.history)[0].clone();
        [older, self.edges.current()]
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

/// The address of the workload on whose host a translation was made.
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
