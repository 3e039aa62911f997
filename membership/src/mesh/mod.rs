//! The mesh transport: one QUIC endpoint that dials and listens, and one permanent connection per pair of members. Each
//! connection carries the traffic classes described in [`frame`]. The mesh authenticates peers, and treats payloads as
//! opaque.
//!
//! Start with [`link`], which runs one connection. [`dialer`] and [`table`] decide which connections exist, and
//! [`admission`] decides which peers are accepted.

mod admission;
pub(crate) mod call;
mod clones;
mod dial;
pub(crate) mod dialer;
pub(crate) mod frame;
pub(crate) mod limits;
mod link;
mod listen;
pub(crate) mod queue;
mod refusals;
pub(crate) mod ring;
mod shared;
mod socket;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
mod watch;
pub(crate) mod watchdog;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quinn::{Connection, Endpoint, TokioRuntime};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::admission::Close;
use self::call::CallError;
pub(crate) use self::call::Class;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::call::read as read_call;
use self::dialer::Dialer;
use self::limits::connections::ConnectionLimiter;
use self::queue::{Bounds, Queue};
use self::refusals::Refusals;
use self::shared::{Shared, TlsConfig};
use self::table::Table;
use self::tls::TlsError;
use self::watchdog::{Silence, Watchdog};
use crate::counter::{Counter, Counters};
use crate::id::{ClusterId, NodeId};
use crate::pki::identity::NodeKey;
use crate::pki::{self, Roots};
use crate::task::cancel_on_failure;
use crate::wallclock;
use crate::wire::Versions;

/// Limits of the gossip receive queue.
const GOSSIP_INBOX_BOUNDS: Bounds = Bounds {
    items: 256,
    bytes: 4 * 1024 * 1024,
};
/// How long a removed node stays connected, so that it can learn of its removal. Its records are ignored meanwhile.
const REMOVAL_GRACE: Duration = Duration::from_millis(200);
/// Timeout for closing, which is long enough to notify the peers.
const CLOSE_DEADLINE: Duration = Duration::from_secs(2);

/// An event for the mesh's owner. One peer's connections and frames are reported in order, but the end of a connection
/// may be reported after the start of the next. [`Mesh::is_connected`] gives the current state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A connection to the peer is up, with this wire version. Repeated when another connection replaces it; frames
    /// sent on the old one may be lost.
    Up(NodeId, u16),
    /// The peer's last connection ended.
    Down(NodeId),
    /// A frame of records from the peer.
    Frame(NodeId, Bytes),
}

/// Handles a call. An `Err` is sent to the caller as the reason for refusal.
pub(crate) type CallHandler = dyn Fn(Class, NodeId, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync;
/// Serves a connection of a node that wants to join.
pub(crate) type ServeJoin = dyn Fn(Connection) -> BoxFuture<'static, ()> + Send + Sync;

/// The owner's callbacks.
#[derive(Clone)]
pub(crate) struct Handlers {
    /// Answers calls of members.
    pub(crate) answer: Arc<CallHandler>,
    /// Serves joins.
    pub(crate) join: Arc<ServeJoin>,
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handlers")
    }
}

/// The identity and configuration of the mesh.
#[derive(Debug)]
pub(crate) struct Settings<'a> {
    /// This node's key.
    pub(crate) key: &'a NodeKey,
    /// Its certificate (DER).
    pub(crate) certificate: &'a Bytes,
    /// The trusted roots.
    pub(crate) roots: Roots,
    /// The UDP address of the endpoint.
    pub(crate) listen: SocketAddr,
    /// The counters to update.
    pub(crate) counters: Arc<Counters>,
    /// The wire versions that this node supports.
    pub(crate) wire: Versions,
    /// The cluster's wire version.
    pub(crate) agreed: u16,
}

/// Why the mesh could not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MeshError {
    /// The key, certificate and roots do not form a valid TLS configuration.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The address is in use, or does not belong to this host.
    #[error("UDP {0} cannot be bound: {1}; choose another --listen address, or stop what uses it")]
    Bind(SocketAddr, std::io::Error),
}

/// A running mesh. Clones are handles to the same one.
#[derive(Debug, Clone)]
pub(crate) struct Mesh(Arc<Shared>);

/// A weak handle, so that the mesh's own handlers do not keep it alive.
#[derive(Debug, Clone)]
pub(crate) struct WeakMesh(Weak<Shared>);

impl WeakMesh {
    /// Returns the mesh, if it still exists.
    pub(crate) fn upgrade(&self) -> Option<Mesh> {
        self.0.upgrade().map(Mesh)
    }
}

impl Mesh {
    /// Binds the endpoint and starts listening. No peer is dialled until [`Mesh::set_members`] is called.
    pub(crate) fn start(
        settings: Settings<'_>,
        handlers: Handlers,
        events: mpsc::Sender<Event>,
    ) -> Result<Self, MeshError> {
        let Settings {
            key,
            certificate,
            roots,
            listen,
            counters,
            wire,
            agreed,
        } = settings;
        let server = tls::server(key, certificate, &roots)?;
        let bind = |error| MeshError::Bind(listen, error);
        let socket = socket::bind(listen).map_err(bind)?;
        let endpoint = Endpoint::new(tls::endpoint(key), Some(server), socket, Arc::new(TokioRuntime)).map_err(bind)?;
        let shared = Arc::new(Shared {
            own: key.id(),
            tls_config: Mutex::new(TlsConfig::new(key, certificate, roots)?),
            endpoint,
            handlers,
            refusals: Refusals::new(counters.clone()),
            counters,
            table: Mutex::new(Table::new(key.id())),
            watchdog: Mutex::new(Watchdog::new(key.id())),
            removed: Mutex::default(),
            refused_by: Mutex::default(),
            instance: rand::random(),
            wire,
            cluster_version: AtomicU16::new(agreed),
            dialer: Mutex::new(Dialer::new(key.id())),
            dial_wanted: tokio::sync::Notify::new(),
            events,
            gossip: Arc::new(Queue::new(GOSSIP_INBOX_BOUNDS)),
            gossip_limiter: Mutex::default(),
            connection_limiter: ConnectionLimiter::default(),
            stop: CancellationToken::new(),
            failed: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        shared
            .tasks
            .spawn(cancel_on_failure(shared.failed.clone(), listen::accept(shared.clone())));
        shared
            .tasks
            .spawn(cancel_on_failure(shared.failed.clone(), dial::run(shared.clone())));
        shared
            .tasks
            .spawn(cancel_on_failure(shared.failed.clone(), watch::run(shared.clone())));
        Ok(Self(shared))
    }

    /// Replaces this node's certificate and the trusted roots. Existing connections are unaffected until
    /// [`Mesh::recheck`].
    pub(crate) fn set_credentials(&self, key: &NodeKey, certificate: &Bytes, roots: Roots) -> Result<(), TlsError> {
        let server = tls::server(key, certificate, &roots)?;
        let tls_config = TlsConfig::new(key, certificate, roots)?;
        self.0.endpoint.set_server_config(Some(server));
        *self.0.tls_config.lock().unwrap_or_else(PoisonError::into_inner) = tls_config;
        Ok(())
    }

    /// Disconnects peers whose handshake certificate was not signed by `roots`, the roots passed to
    /// [`Mesh::set_credentials`]. Peers in `vouched` stay connected, since they have a newer, trusted certificate for
    /// the same key.
    pub(crate) fn recheck(&self, roots: &Roots, vouched: &BTreeSet<NodeId>) {
        let connections = self.0.table().connections();
        for (peer, connection) in connections {
            if vouched.contains(&peer) || admission::is_signed_by(&connection, roots) {
                continue;
            }
            let words = format!("the certificate of node {peer} was issued by a root that is no longer trusted");
            self.0
                .refuse(Counter::RefusedCertificate, connection.remote_address(), &words);
            Close::Certificate.close(&connection);
        }
    }

    pub(crate) fn downgrade(&self) -> WeakMesh {
        WeakMesh(Arc::downgrade(&self.0))
    }

    /// The address that the endpoint is bound to.
    pub(crate) fn local_addr(&self) -> Option<SocketAddr> {
        self.0.endpoint.local_addr().ok()
    }

    /// Dials a node from the mesh's socket, with a different TLS configuration.
    pub(crate) async fn connect(
        &self,
        client: quinn::ClientConfig,
        address: SocketAddr,
        node: NodeId,
        cluster: ClusterId,
    ) -> Result<Connection, String> {
        dial::connect_with(&self.0, client, address, &pki::dns_name(node, cluster)).await
    }

    /// Sets the members and their addresses. This node itself may be included.
    pub(crate) fn set_members(&self, members: BTreeMap<NodeId, Vec<SocketAddr>>) {
        let others = members.keys().copied().filter(|node| *node != self.0.own).collect();
        self.0.watchdog().set_members(&others);
        self.0.dialer().set_members(members, wallclock::monotonic());
        self.0.dial_wanted.notify_one();
    }

    /// Replaces the hints: fallback addresses for members that are unreachable at those in their records.
    pub(crate) fn set_hints(&self, hints: BTreeMap<NodeId, Vec<SocketAddr>>) {
        self.0.dialer().set_hints(hints);
    }

    /// Sets the addresses that an operator has given in a token.
    pub(crate) fn set_seeds(&self, seeds: BTreeMap<NodeId, Vec<SocketAddr>>) {
        self.0.dialer().seeds = seeds;
    }

    /// Sets the removed nodes. New connections from them are refused, and existing ones are closed after a short grace
    /// period in which they can learn of the removal.
    pub(crate) fn set_removed(&self, nodes: BTreeSet<NodeId>) {
        let connections: Vec<Connection> = {
            let table = self.0.table();
            *self.0.removed() = nodes.clone();
            nodes.iter().filter_map(|node| table.connection(*node)).collect()
        };
        for connection in connections {
            self.0.tasks.spawn(async move {
                let _ended = timeout(REMOVAL_GRACE, connection.closed()).await;
                Close::Removed.close(&connection);
            });
        }
    }

    /// Sets the cluster's wire version. Peers that do not support it are disconnected and refused.
    pub(crate) fn set_cluster_version(&self, version: u16) {
        if self.0.cluster_version.swap(version, Ordering::Relaxed) == version {
            return;
        }
        let older = self.0.table().below_version(version);
        older.iter().for_each(|connection| Close::WireVersion.close(connection));
    }

    /// Queues a record frame of at most [`frame::FRAME_MAX`] bytes, without blocking. Drops it and returns false if
    /// there is no connection or the queue is full.
    pub(crate) fn send(&self, to: NodeId, frame: Bytes) -> bool {
        let queue = self.0.table().queues(to).map(|queues| queues.records.clone());
        let Some(queue) = queue else { return false };
        self.0.expect_answer(to);
        let queued = queue.offer(frame);
        if !queued {
            self.0.counters.add(Counter::FramesDropped);
        }
        queued
    }

    /// Queues a gossip message without blocking. If the peer is slow, the oldest queued messages are dropped.
    pub(crate) fn gossip(&self, to: NodeId, message: Bytes) {
        let queue = self.0.table().queues(to).map(|queues| queues.gossip.clone());
        if let Some(queue) = queue {
            self.0
                .counters
                .add_many(Counter::GossipDropped, queue.push_newest(message));
        }
    }

    /// The queue of received gossip messages, each with its authenticated sender.
    pub(crate) fn gossip_inbox(&self) -> Arc<Queue<(NodeId, Bytes)>> {
        self.0.gossip.clone()
    }

    /// Makes an RPC to a connected node. The call is repeated if its connection is replaced, as when both nodes have
    /// dialled at once, so the node may handle it twice.
    pub(crate) async fn call(
        &self,
        to: NodeId,
        class: Class,
        request: Bytes,
        wait: Duration,
    ) -> Result<Bytes, CallError> {
        let attempts = async {
            loop {
                let entry = self.0.table().entry(to).ok_or(CallError::NotConnected(to))?;
                self.0.expect_answer(to);
                let answer = call::invoke(&entry.connection, to, class, request.clone(), wait).await;
                if !matches!(answer, Err(CallError::NotConnected(_))) || !link::await_replacement(&entry).await {
                    return answer;
                }
            }
        };
        timeout(wait, attempts).await.unwrap_or(Err(CallError::Timeout(to)))
    }

    /// The peers that neither this node nor their neighbours have heard lately.
    pub(crate) fn silences(&self) -> BTreeMap<NodeId, Silence> {
        self.0.watchdog().silences()
    }

    /// Whether there is a connection to the peer.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.0.table().queues(peer).is_some()
    }

    /// Whether one of `nodes` refused this node as removed, and none of them is connected.
    pub(crate) fn is_refused_as_removed_by(&self, nodes: &[NodeId]) -> bool {
        !nodes.iter().any(|node| self.is_connected(*node))
            && nodes.iter().any(|node| self.0.refused_by().contains(node))
    }

    /// The connected peers, with their smoothed round-trip times.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, Duration> {
        self.0.table().peers()
    }

    /// The latest recent refusal for each reason, as (reason, message, age).
    pub(crate) fn refusals(&self) -> Vec<(&'static str, String, Duration)> {
        self.0.refusals.recent(wallclock::monotonic())
    }

    /// Records a refusal made outside the mesh.
    pub(crate) fn refuse(&self, counter: Counter, from: SocketAddr, words: &str) {
        self.0.refuse(counter, from, words);
    }

    /// Closes the endpoint without waiting.
    pub(crate) fn close_now(&self) {
        let shared = &self.0;
        shared.stop.cancel();
        shared
            .endpoint
            .close((Close::Shutdown as u32).into(), b"the node is shutting down");
    }

    /// Is cancelled if a task that accepts, dials or watches connections has failed.
    pub(crate) fn failed(&self) -> CancellationToken {
        self.0.failed.clone()
    }

    /// Notifies the peers and closes the endpoint, waiting at most 2 s.
    pub(crate) async fn close(&self) {
        self.close_now();
        let shared = &self.0;
        shared.tasks.close();
        let _late = timeout(CLOSE_DEADLINE, async {
            shared.tasks.wait().await;
            shared.endpoint.wait_idle().await;
        })
        .await;
    }
}
