//! The state that the mesh's tasks share, and the registration of connections in it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quinn::{Connection, Endpoint};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::admission::{self, Close};
use super::dialer::Dialer;
use super::limits::connections::ConnectionLimiter;
use super::limits::gossip_rate::GossipRateLimiter;
use super::queue::Queue;
use super::refusals::Refusals;
use super::table::{ConnectionEntry, Dialled, Table};
use super::tls::{self, TlsError};
use super::watchdog::Watchdog;
use super::{Event, Handlers};
use crate::counter::{Counter, Counters};
use crate::id::NodeId;
use crate::pki::Roots;
use crate::pki::identity::NodeKey;
use crate::wallclock;
use crate::wire::Versions;

/// The trusted roots and the client TLS configuration, which are replaced together.
#[derive(Debug)]
pub(super) struct TlsConfig {
    pub(super) roots: Roots,
    pub(super) client: quinn::ClientConfig,
}

impl TlsConfig {
    pub(super) fn new(key: &NodeKey, certificate: &Bytes, roots: Roots) -> Result<Arc<Self>, TlsError> {
        let client = tls::member(key, certificate, &roots)?;
        Ok(Arc::new(Self { roots, client }))
    }
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) own: NodeId,
    pub(super) endpoint: Endpoint,
    pub(super) tls_config: Mutex<Arc<TlsConfig>>,
    pub(super) handlers: Handlers,
    pub(super) counters: Arc<Counters>,
    pub(super) refusals: Refusals,
    pub(super) table: Mutex<Table>,
    /// It is locked after `table`.
    pub(super) watchdog: Mutex<Watchdog>,
    /// Nodes that were removed from the cluster. They are refused even with a valid certificate.
    pub(super) removed: Mutex<BTreeSet<NodeId>>,
    /// Peers that refused this node as removed, and have not connected since.
    pub(super) refused_by: Mutex<BTreeSet<NodeId>>,
    /// Tells this process from others with the same key.
    pub(super) instance: u64,
    pub(super) wire: Versions,
    pub(super) cluster_version: AtomicU16,
    pub(super) dialer: Mutex<Dialer>,
    /// Wakes the dialling task when a peer starts waiting to be dialled.
    pub(super) dial_wanted: tokio::sync::Notify,
    pub(super) events: mpsc::Sender<Event>,
    pub(super) gossip: Arc<Queue<(NodeId, Bytes)>>,
    pub(super) gossip_limiter: Mutex<GossipRateLimiter>,
    pub(super) connection_limiter: ConnectionLimiter,
    pub(super) stop: CancellationToken,
    pub(super) failed: CancellationToken,
    pub(super) tasks: TaskTracker,
}

impl Shared {
    pub(super) fn tls_config(&self) -> Arc<TlsConfig> {
        self.tls_config.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The cluster's wire version.
    pub(super) fn cluster_version(&self) -> u16 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn watchdog(&self) -> MutexGuard<'_, Watchdog> {
        self.watchdog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn expect_answer(&self, peer: NodeId) {
        let table = self.table();
        self.watchdog().expect_answer(peer, |peer| table.received(peer));
    }

    pub(super) fn refused_by(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.refused_by.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn removed(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.removed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn dialer(&self) -> MutexGuard<'_, Dialer> {
        self.dialer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn refuse(&self, counter: Counter, from: SocketAddr, words: &str) {
        self.refusals.record(counter, from, words, wallclock::monotonic());
    }

    /// Registers a connection, unless the peer has a preferred one or an admission condition has changed since the
    /// handshake. The dialer is updated under the table lock, so that it cannot mistake the end of an old connection
    /// for the end of this one.
    pub(super) async fn register(
        &self,
        peer: NodeId,
        dialled: Dialled,
        connection: Connection,
        wire: u16,
        instance: Option<u64>,
    ) -> Result<ConnectionEntry, Close> {
        let entry = {
            let mut table = self.table();
            // Code that changes one of these conditions scans the table afterwards, so either it finds this connection
            // or this check sees the change.
            if self.removed().contains(&peer) {
                return Err(Close::Removed);
            }
            if wire < self.cluster_version() {
                return Err(Close::WireVersion);
            }
            if !admission::is_signed_by(&connection, &self.tls_config().roots) {
                return Err(Close::Certificate);
            }
            let entry = table
                .insert(peer, dialled, connection, wire, instance)
                .ok_or(Close::Duplicate)?;
            self.dialer().connected(peer);
            self.watchdog().connected(peer, instance.is_some());
            self.refused_by().remove(&peer);
            entry
        };
        self.counters.add(Counter::LinksUp);
        self.emit(Event::Up(peer, wire)).await;
        Ok(entry)
    }

    /// Unregisters a connection, unless another one has replaced it.
    pub(super) async fn unregister(&self, peer: NodeId, serial: u64) {
        {
            let mut table = self.table();
            if !table.remove(peer, serial) {
                return;
            }
            self.watchdog().disconnected(peer);
            self.dialer()
                .disconnected(peer, wallclock::monotonic(), &mut rand::rng());
        }
        self.dial_wanted.notify_one();
        self.counters.add(Counter::LinksDown);
        self.emit(Event::Down(peer)).await;
    }

    /// Sends an event to the owner. Waits while the owner is busy, which applies backpressure to the peer through QUIC.
    /// The event is dropped if the owner is gone.
    pub(super) async fn emit(&self, event: Event) {
        tokio::select! {
            _gone = self.events.send(event) => {}
            () = self.stop.cancelled() => {}
        }
    }

    pub(super) fn on_gossip(&self, from: NodeId, connection: &Connection, message: Bytes) {
        let mut meters = self.gossip_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let takes = meters.try_acquire(from, wallclock::monotonic());
        drop(meters);
        if !takes {
            let words = format!("node {from} floods this one with gossip, which is dropped");
            return self.refuse(Counter::GossipFlood, connection.remote_address(), &words);
        }
        self.counters
            .add_many(Counter::GossipDropped, self.gossip.push_newest((from, message)));
    }
}
