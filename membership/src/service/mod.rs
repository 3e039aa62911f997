//! The I/O layer of a running peer. It owns the store, the mesh, the gossip task and the clock, and drives the sans-I/O
//! cores. The rest of the process uses it through [`Membership`].
//!
//! Start at `start`, then `engine`, the event loop.

mod alarms;
pub(crate) mod ca;
pub(crate) mod cluster;
mod engine;
mod handlers;
mod inbox;
mod network_runtime;
mod offline;
pub(crate) mod records;
pub(crate) mod recovery;
mod restore;
pub(crate) mod rpc;
mod setup;
pub(crate) mod shared;
mod start;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use rustls::ServerConfig;
use serde::{Deserialize, Serialize};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;

pub use self::ca::certificates::{Ca, Root};
pub use self::ca::rotation::RotateError;
pub use self::ca::users::{UserCertificate, UserError};
use self::ca::{enrollment, users};
pub use self::cluster::anchors::{Anchor, AnchorList};
pub use self::cluster::reconfigure::ConfigChangeError;
pub use self::cluster::removal::InvalidatedWrite;
pub use self::cluster::upgrade::{Upgrade, UpgradeNode};
pub use self::offline::{
    DataDirLock, check_files, delete_node, is_store_incomplete, lock_data_dir, node_of, store_damage,
};
use self::records::claiming::{self, Wanted};
pub use self::records::history::HistoryError;
pub use self::records::replicas::ReplicaPeers;
use self::records::writing;
pub use self::records::writing::ExpectedVersions;
pub use self::recovery::quorum::{RecoveryError, RecoveryPlan};
pub use self::restore::Restored;
#[cfg(test)]
pub(crate) use self::setup::init as set_up;
pub use self::setup::{Outcome, SetupError};
use self::shared::state::{self, State};
pub use crate::compat::service::*;
use crate::consensus::claim::{Claim, ClaimError};
use crate::id::{Label, NodeId, Scope};
pub use crate::liveness::Liveness;
use crate::liveness::gossip::Gossip;
pub use crate::mesh::call::CallError;
use crate::mesh::{Class, Mesh};
use crate::pki::{PkiError, Roots};
use crate::record::hlc::Stamp;
use crate::record::node::{Cluster, NodeRecord};
use crate::record::{Body, Dot, Key};
use crate::replica::Replica;
use crate::sync::Tombstones;
use crate::wire::Versions;

/// Settings of a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory with the key, certificate and store. Created by `init` or `join`.
    pub data: PathBuf,
    /// UDP address of the mesh endpoint.
    pub listen: SocketAddr,
    /// Addresses at which peers reach this node. Defaults to `listen` if empty.
    pub advertise: Vec<SocketAddr>,
    /// Lifetime of the node certificates that this node issues as an anchor: [`pki::LEAF_LIFETIME`], except in renewal
    /// tests.
    ///
    /// [`pki::LEAF_LIFETIME`]: crate::pki::LEAF_LIFE
    pub certificate_life: Duration,
    /// The wire versions to offer: [`Versions::SUPPORTED`], or fewer during a cluster upgrade.
    pub wire: Versions,
    /// Whether this node accepts object writes.
    pub intent: bool,
}

/// A cluster member, possibly this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node ID.
    pub id: NodeId,
    /// The record that the node publishes about itself.
    pub record: NodeRecord,
    /// Liveness as seen by this node, which always sees itself as live.
    pub liveness: Liveness,
    /// Whether `liveness` is reliable enough to act on. False for all other members while this node may be stalled or
    /// partitioned; always true for this node.
    pub certain: bool,
    /// Smoothed round-trip time of the mesh connection, if there is one.
    pub rtt: Option<Duration>,
}

/// A write of a shared object.
#[derive(Debug, Clone)]
pub struct IntentWrite {
    /// The object's key.
    pub key: Key,
    /// `None` deletes it.
    pub body: Option<Body>,
}

/// A write of one of this node's facts.
#[derive(Debug, Clone)]
pub struct FactWrite {
    /// The fact's key.
    pub key: Key,
    /// `None` withdraws it.
    pub body: Option<Body>,
}

/// Identifies a write, so that another node can be asked whether it has received it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// A node's facts up to a sequence number.
    Facts {
        /// The node that published the facts.
        origin: NodeId,
        /// The scope of the facts.
        scope: Scope,
        /// The origin's epoch.
        epoch: u64,
        /// The last sequence number included.
        seq: u64,
    },
    /// These object versions, or later ones that supersede them.
    Intents {
        /// The scope of the objects.
        scope: Scope,
        /// Key and version.
        versions: Vec<(Key, Dot)>,
    },
}

/// A rejected write. No part of it is stored.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The write exceeds a limit on the size or number of records.
    #[error("{0}")]
    TooLarge(String),
    /// Writing to the store failed.
    #[error("the store could not be written: {0}")]
    Store(String),
    /// This node does not accept object writes (`intent = false`).
    #[error("this node takes no changes (`intent = false` under [node] of its configuration); {0}")]
    NotHere(String),
    /// This node was removed.
    #[error(
        "this node was removed from the cluster, so its changes would not replicate: use another node; \
         `fabricctl status` says how this host can join again"
    )]
    Removed,
    /// A recovery of the cluster has removed this node.
    #[error("{0}")]
    Superseded(String),
    /// This node is being removed.
    #[error("this node is being removed from the cluster and takes no changes: make them on another one")]
    Leaving,
    /// The object has changed since the caller read it.
    #[error("{0} was changed meanwhile")]
    Changed(Key),
    /// This node's clock disagrees with most of its peers.
    #[error("{0}")]
    Clock(String),
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Closed,
}

/// A problem that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// Stable name, such as `peer-refused`.
    pub name: String,
    /// What happened and what to do.
    pub message: String,
}

/// Handles application RPCs from other nodes. An `Err` is returned to the caller as the reason for refusal.
pub type CallHandler = Arc<dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Result<Bytes, String>> + Send + Sync>;

/// A handle to a running peer; clones share it. The peer stops when the last handle is dropped, or gracefully with
/// [`Membership::shutdown`].
#[derive(Debug, Clone)]
pub struct Membership(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state: Arc<State>,
    mesh: Mesh,
    gossip: Gossip,
    engine: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.state.stop.cancel();
        self.mesh.close_now();
    }
}

impl Membership {
    /// Opens the data directory, binds the mesh endpoint and starts the peer. Returns once the endpoint listens and
    /// this node's record is on disk; peers are dialled in the background. `handler` serves RPCs from other nodes, and
    /// may be cancelled at any await point if the caller disconnects.
    pub async fn start(config: Config, handler: CallHandler) -> Result<Self, StartError> {
        start::start(config, handler).await
    }

    /// This node's ID.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.0.state.id()
    }

    /// This node's view of the cluster configuration.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        self.0.state.roster().cluster().clone()
    }

    /// All members, sorted by ID.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let round_trips = self.0.mesh.peers();
        self.0.state.roster().members(&round_trips)
    }

    /// How long ago a peer was last live. `None` if it has not been since this node started.
    #[must_use]
    pub fn last_contact(&self, node: NodeId) -> Option<Duration> {
        let roster = self.0.state.roster();
        let last = *roster.last_live.get(&node)?;
        Some(match roster.liveness(node) {
            Liveness::Live => Duration::ZERO,
            _ => crate::wallclock::monotonic().duration_since(last),
        })
    }

    /// Replaces the address hints. Up to four hints per member are tried when it does not answer at its published
    /// addresses. Hints need not be trusted: the responder must authenticate as that member, and no record changes.
    pub fn hint(&self, hints: BTreeMap<NodeId, Vec<SocketAddr>>) {
        self.0.mesh.set_hints(hints);
    }

    /// Notifies when `members` (except for round-trip times) or [`Membership::may_act_on_liveness`] changes.
    #[must_use]
    pub fn members_changed(&self) -> watch::Receiver<u64> {
        self.0.state.members_changed.subscribe()
    }

    /// Whether liveness is reliable enough for decisions such as moving a gateway or excluding a backend. False, with
    /// an alarm, while this node's timers fire late or after it lost so many peers at once that it may be partitioned
    /// itself. Reachability is determined by datapath probes, never by liveness.
    #[must_use]
    pub fn may_act_on_liveness(&self) -> bool {
        self.0.state.may_act_on_liveness()
    }

    /// Reads the replica. The closure must be short, because it blocks merges.
    pub fn read<R>(&self, f: impl FnOnce(&Replica) -> R) -> R {
        f(self.0.state.core().replica())
    }

    /// Notifies of changed scopes. A receiver that lags must reread all scopes.
    #[must_use]
    pub fn changes(&self) -> broadcast::Receiver<Scope> {
        self.0.state.changes.subscribe()
    }

    /// A timestamp from this node's hybrid logical clock.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.0.state.stamp()
    }

    /// Atomically writes objects of one scope, and returns once they are on this node's disk. Each version replaces all
    /// versions of its key that the replica holds. A started write completes even if the caller stops waiting.
    ///
    /// Fails if this node's clock differs from most peers' by more than 5 s. After startup it waits like `write_facts`,
    /// because a restored disk may hold deleted objects.
    pub async fn write_intent(&self, scope: Scope, author: &str, writes: Vec<IntentWrite>) -> Result<Mark, WriteError> {
        self.write_intent_if(scope, author, writes, Vec::new()).await
    }

    /// Atomically writes this node's facts in one scope, and returns once they are on disk. After startup, a node with
    /// peers first waits up to 3 s to compare state with one, so that a restored disk does not contradict facts that it
    /// published earlier.
    pub async fn write_facts(&self, scope: Scope, writes: Vec<FactWrite>) -> Result<Mark, WriteError> {
        writing::facts(&self.0.state, scope, writes).await
    }

    /// Whether the replica contains the write that the mark identifies.
    #[must_use]
    pub fn holds(&self, mark: &Mark) -> bool {
        self.read(|replica| mark.is_held(replica))
    }

    /// Claims an exclusive key for this node. If it already holds the key, returns the existing claim, with more
    /// acknowledgements if the claim would not survive an anchor's removal.
    pub async fn claim(&self, scope: Scope, key: &str) -> Result<Claim, ClaimError> {
        self.take_over(scope, key, &BTreeSet::new()).await
    }

    /// Like [`Self::claim`], but also succeeds if one of the nodes in `from` holds the key. That node's proof still
    /// verifies, so readers must prefer the newer claim. Works only in domains, and from cluster version 7 on.
    pub async fn take_over(&self, scope: Scope, key: &str, from: &BTreeSet<NodeId>) -> Result<Claim, ClaimError> {
        claiming::claim(
            &self.0.state,
            &self.0.mesh,
            Wanted {
                scope: &scope,
                key,
                from,
            },
        )
        .await
    }

    /// The members that have been dead for 20 s or more, while a quorum of the anchors was not. Empty unless
    /// [`Self::may_act_on_liveness`].
    #[must_use]
    pub fn absent_members(&self) -> BTreeSet<NodeId> {
        self.0.state.roster().absent(crate::wallclock::monotonic())
    }

    /// Whether removing an anchor could invalidate this claim, and reachable anchors could add the acknowledgements to
    /// prevent that ([`Self::witness_again`]).
    #[must_use]
    pub fn lacks_witnesses(&self, claim: &Claim) -> bool {
        claiming::lacks_witnesses(&self.0.state, &self.0.mesh, claim)
    }

    /// Adds acknowledgements from more anchors to one of this node's claims. Returns it unchanged if there are none.
    pub async fn witness_again(&self, claim: Claim) -> Claim {
        claiming::collect_acknowledgements(&self.0.state, &self.0.mesh, claim).await
    }

    /// Sends an RPC to a node, possibly this one. Both sides limit the size to 1 MiB, and the time to `timeout` or at
    /// most a minute. The node may handle it twice if the connection is replaced meanwhile.
    pub async fn call(&self, to: NodeId, request: Bytes, timeout: Duration) -> Result<Bytes, CallError> {
        if to != self.id() {
            return self.0.mesh.call(to, Class::Application, request, timeout).await;
        }
        match tokio::time::timeout(timeout, (self.0.state.handler)(to, request)).await {
            Ok(answer) => answer.map_err(|why| CallError::Refused(to, why)),
            Err(_) => Err(CallError::Timeout(to)),
        }
    }

    /// Creates a token that admits `uses` nodes within `ttl`. Anchors only.
    pub async fn create_token(&self, uses: u32, ttl: Duration) -> Result<String, TokenError> {
        enrollment::create(&self.0.state, uses, ttl).await
    }

    /// Issues a certificate for `request` (PKCS #10, PEM) that lets user `name` access every node's API for `life`.
    /// Anchors only.
    pub fn issue_user(&self, name: &Label, request: &str, life: Duration) -> Result<UserCertificate, UserError> {
        self.issue_with_role((name, None), request, life)
    }

    /// Like [`Self::issue_user`], with an optional role that restricts access.
    pub fn issue_with_role(
        &self,
        user: (&Label, Option<&crate::pki::Role>),
        request: &str,
        life: Duration,
    ) -> Result<UserCertificate, UserError> {
        users::issue(&self.0.state, user, request, life)
    }

    /// The API server's TLS configuration and the trusted roots.
    pub fn api_tls(&self) -> Result<(ServerConfig, Roots), PkiError> {
        users::api_tls(&self.0.state)
    }

    /// The active alarms.
    #[must_use]
    pub fn alarms(&self) -> Vec<Alarm> {
        alarms::all(&self.0.state, &self.0.mesh, &self.0.gossip)
    }

    /// Named counters, for `status` and metrics: refused connections by reason, records merged, rejected, …
    #[must_use]
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        self.0.state.all_counters()
    }

    /// Tombstone statistics, and the members that block their collection.
    #[must_use]
    pub fn tombstones(&self) -> Tombstones {
        self.0.state.core().tombstones()
    }

    /// Waits until the peer stops, through [`Self::shutdown`] or because one of its tasks failed.
    pub async fn stopped(&self) {
        self.0.state.stop.cancelled().await;
    }

    /// Stops gossip, and closes the connections and the store. Takes at most 5 s.
    pub async fn shutdown(&self) {
        let inner = &self.0;
        inner.state.stop.cancel();
        let engine = state::lock(&inner.engine).take();
        let all = async {
            inner.mesh.close().await;
            if let Some(engine) = engine {
                // The engine exits on its next iteration. A panic in it has already been reported.
                let _ended = engine.await;
            }
            inner.state.disk.close().await;
        };
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, all).await.is_err() {
            tracing::warn!("shutdown timed out; the data on disk is consistent");
        }
    }
}

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Failure to start a node.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The directory holds no node.
    #[error("{0} holds no node: make a cluster with `fabric-node init` or join one with `fabric-node join TOKEN`")]
    NoNode(PathBuf),
    /// Another process has locked the store.
    #[error("the store in {0} is in use by another process")]
    InUse(PathBuf),
    /// The directory was copied from another machine. Two nodes with one key would publish conflicting records.
    #[error(
        "{0} belongs to another machine (its machine id is not this one's): a copied node must not run. If this machine \
         just got another id, and the node runs nowhere else, remove the line \"machine\" from node.json. On a copy, run \
         `fabric-node reset --yes` and join with another --name"
    )]
    Cloned(PathBuf),
    /// The store is missing or damaged, and the node knows no peer that has its records.
    #[error(
        "the store {0} is missing or damaged, and this node knows no peer to rebuild it from: restore the file, or run \
         `fabric-node reset --yes`, then `fabric-node init --restore BACKUP` or `fabric-node join TOKEN`"
    )]
    NoStore(PathBuf),
    /// The store belongs to another node.
    #[error("the store {0} is node {1}'s, not this one's: put this node's own file back")]
    ForeignStore(PathBuf, NodeId),
    /// A file in the data directory cannot be read or written.
    #[error("{0}: {1}")]
    Io(PathBuf, #[source] std::io::Error),
    /// The endpoint could not be bound, the store is broken, …
    #[error("{0}")]
    Other(String),
}

/// Failure to create a join token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// This node is not an anchor. Lists the anchors, which can create and redeem tokens.
    #[error("only an anchor can make tokens")]
    NotAnchor(Vec<NodeId>),
    /// This node has just become an anchor and lacks the CA key.
    #[error("this anchor does not hold the cluster's CA key yet; try again in a moment")]
    NoKey,
    /// Writing to the store failed.
    #[error("the token could not be stored: {0}")]
    Store(String),
    /// The cluster was recovered without this node.
    #[error("{0}")]
    Superseded(String),
    /// Zero uses, or a lifetime of zero or more than 30 days.
    #[error("{0}")]
    Invalid(String),
}

/// Creates a single-node cluster in `config.data`.
#[expect(clippy::unused_async, reason = "async for symmetry with `join`")]
pub async fn init(config: &Config, node_name: Label, cluster_name: Label) -> Result<Outcome, SetupError> {
    setup::init(config, node_name, cluster_name, None)
}

/// Like [`init`], restoring objects from a backup. They become this node's writes and keep their authors and
/// timestamps.
#[expect(clippy::unused_async, reason = "async for symmetry with `join`")]
pub async fn init_from(
    config: &Config,
    node_name: Label,
    cluster_name: Label,
    objects: Vec<Restored>,
) -> Result<Outcome, SetupError> {
    setup::init(config, node_name, cluster_name, Some(objects))
}

/// Joins the cluster that issued the token. A retry after a lost reply receives the same certificate.
pub async fn join(config: &Config, node_name: Label, token: &str) -> Result<Outcome, SetupError> {
    setup::join(config, node_name, token).await
}
