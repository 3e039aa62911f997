//! Failure detection with chitchat over the mesh.
//!
//! Gossip carries only liveness, and never changes replicated state. `heartbeats` and `filter` drop forged entries that
//! contradict a node's own heartbeats. Any others can mislead only gossip's view of which nodes are alive.
//!
//! chitchat's task exits on contradictory input from a peer. It is then restarted with a higher generation after a
//! delay, and the sender of the last message is muted for a while.

mod address;
mod backoff;
mod codec;
mod config;
mod filter;
mod heartbeats;
mod socket;
mod view;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use chitchat::{Chitchat, ChitchatHandle, spawn_chitchat};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use self::backoff::Backoff;
use self::heartbeats::{HeartbeatValidator, Offence};
use self::socket::MeshTransport;
use crate::counter::{Counter, Counters};
use crate::id::{ClusterId, NodeId};
use crate::mesh::queue::Queue;
use crate::store::data_dir::DataDir;
use crate::timer::interval;
use crate::wallclock;

/// How often to gossip with members that are not live, so that long partitions heal.
const POKE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the peer whose message crashed the task stays muted.
const MUTE_DURATION: Duration = Duration::from_secs(600);
/// Capacity of the queue of pokes: requests to gossip with a node immediately.
const POKE_QUEUE_LEN: usize = 64;

/// The identity and transport of the gossip task.
pub(crate) struct Settings {
    pub(crate) own: NodeId,
    pub(crate) cluster: ClusterId,
    /// The data directory, which persists the generation.
    pub(crate) data_dir: DataDir,
    /// Messages received from peers.
    pub(crate) inbox: Arc<Queue<(NodeId, Bytes)>>,
    /// Sends a message to a peer.
    pub(crate) send: Arc<socket::Send>,
    pub(crate) counters: Arc<Counters>,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings")
            .field("own", &self.own)
            .finish_non_exhaustive()
    }
}

/// A running gossip task. Clones are handles to the same one.
#[derive(Debug, Clone)]
pub(crate) struct Gossip {
    transport: MeshTransport,
    live: watch::Receiver<BTreeSet<NodeId>>,
    pokes: mpsc::Sender<NodeId>,
    ended: watch::Receiver<Option<String>>,
}

impl Gossip {
    /// Starts the gossip task, which runs until `stop` is cancelled.
    pub(crate) fn start(settings: Settings, stop: CancellationToken) -> Self {
        let Settings {
            own,
            cluster,
            data_dir: home,
            inbox,
            send,
            counters,
        } = settings;
        let hearing = Arc::new(Mutex::new(HeartbeatValidator::default()));
        let wire = MeshTransport {
            own,
            cluster,
            inbox,
            send,
            validator: hearing,
            counters,
        };
        let (live_tx, live) = watch::channel(BTreeSet::new());
        let (ended_tx, ended) = watch::channel(None);
        let (pokes, pokes_rx) = mpsc::channel(POKE_QUEUE_LEN);
        let gossip = Self {
            transport: wire.clone(),
            live,
            pokes,
            ended,
        };
        let task = Task {
            transport: wire,
            data_dir: home,
            live: live_tx,
            ended: ended_tx,
            pokes: pokes_rx,
            stop,
        };
        tokio::spawn(task.supervise());
        gossip
    }

    /// Sets the members, whose messages are accepted, and the neighbours, whose heartbeats are tracked.
    pub(crate) fn set_members(&self, mut members: BTreeSet<NodeId>, neighbours: BTreeSet<NodeId>) {
        members.remove(&self.transport.own);
        let neighbours = &neighbours & &members;
        let added = self.transport.validator().set_members(members, neighbours);
        added.into_iter().for_each(|node| self.poke(node));
    }

    /// Records a new connection to a node, and schedules an exchange with it.
    pub(crate) fn connected(&self, node: NodeId) {
        self.transport.validator().set_connected(node, true);
        if self.transport.validator().is_neighbour(node) {
            self.poke(node);
        }
    }

    fn poke(&self, node: NodeId) {
        // If the queue is full, the periodic retry reaches the node soon enough.
        let _full = self.pokes.try_send(node);
    }

    /// Records that the connection to a node was lost.
    pub(crate) fn disconnected(&self, node: NodeId) {
        self.transport.validator().set_connected(node, false);
    }

    /// The nodes that gossip considers alive, excluding this one.
    pub(crate) fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.live.clone()
    }

    /// Why the task ended; `None` while it is running.
    pub(crate) fn ended(&self) -> Option<String> {
        self.ended.borrow().clone()
    }

    /// The peers' recent gossip offences.
    pub(crate) fn offences(&self) -> Vec<(NodeId, Offence)> {
        self.transport.validator().offences(wallclock::monotonic())
    }

    /// The peers whose gossip is being ignored.
    pub(crate) fn muted(&self) -> BTreeSet<NodeId> {
        self.transport.validator().muted(wallclock::monotonic())
    }
}

struct Task {
    transport: MeshTransport,
    data_dir: DataDir,
    live: watch::Sender<BTreeSet<NodeId>>,
    ended: watch::Sender<Option<String>>,
    pokes: mpsc::Receiver<NodeId>,
    stop: CancellationToken,
}

impl Task {
    async fn supervise(mut self) {
        let mut backoff = Backoff::default();
        while !self.stop.is_cancelled() {
            let started = wallclock::monotonic();
            let why = match self.spawn().await {
                Ok(handle) => {
                    self.ended.send_replace(None);
                    let why = self.watch(&handle).await;
                    handle.abort();
                    why
                }
                Err(error) => format!("{error:#}"),
            };
            if self.stop.is_cancelled() {
                return;
            }
            let ran = wallclock::monotonic().duration_since(started);
            self.handle_exit(&why, ran);
            tokio::select! {
                () = sleep(backoff.after(ran)) => {}
                () = self.stop.cancelled() => return,
            }
        }
    }

    fn handle_exit(&self, why: &str, ran: Duration) {
        self.transport.counters.add(Counter::GossipRestarts);
        self.live.send_replace(BTreeSet::new());
        self.transport.inbox.clear();
        let last = self.transport.validator().take_last_sender();
        if let Some(node) = last {
            self.transport
                .validator()
                .mute(node, wallclock::monotonic() + MUTE_DURATION);
        }
        tracing::error!(muted = ?last, ?ran, "gossip ended, it is started again: {why}");
        self.ended.send_replace(Some(why.to_owned()));
    }

    async fn spawn(&self) -> anyhow::Result<ChitchatHandle> {
        let nanos = u64::try_from(wallclock::since_epoch().as_nanos()).unwrap_or(u64::MAX);
        let data_dir = self.data_dir.clone();
        let kept = tokio::task::spawn_blocking(move || data_dir.next_generation(nanos)).await?;
        // A full disk must not make the node look dead, and the clock is normally above the last generation.
        let generation = kept.unwrap_or_else(|error| {
            tracing::warn!("cannot save the restart counter: {error}");
            nanos
        });
        let config = config::of(self.transport.own, self.transport.cluster, generation);
        spawn_chitchat(config, Vec::new(), &self.transport).await
    }

    /// Publishes the running task's live set until the task ends or gossip is stopped. Returns the reason.
    async fn watch(&mut self, handle: &ChitchatHandle) -> String {
        let chitchat = handle.chitchat();
        let mut changes = chitchat.lock().await.live_nodes_watcher();
        let mut ended = std::pin::pin!(handle.termination_watcher());
        let mut ticks = interval(POKE_INTERVAL);
        loop {
            tokio::select! {
                end = &mut ended => return end.map_or_else(|error| error.to_string(), |()| "it was stopped".to_owned()),
                () = self.stop.cancelled() => return "the node is shutting down".to_owned(),
                changed = changes.changed() => {
                    if changed.is_err() {
                        return "its state is gone".to_owned();
                    }
                    changes.mark_unchanged();
                    self.publish_live(&*chitchat.lock().await);
                }
                Some(node) = self.pokes.recv() => self.poke(handle, node),
                _ = ticks.tick() => {
                    self.publish_live(&*chitchat.lock().await);
                    self.poke_missing(handle);
                }
            }
        }
    }

    fn publish_live(&self, chitchat: &Chitchat) {
        let heartbeat_validator = self.transport.validator();
        let live = view::live(
            chitchat.node_states().keys(),
            chitchat.live_nodes(),
            self.transport.own,
            |node| heartbeat_validator.generation(node),
        );
        drop(heartbeat_validator);
        self.live
            .send_if_modified(|before| std::mem::replace(before, live.clone()) != live);
    }

    fn poke_missing(&self, handle: &ChitchatHandle) {
        let missing = self.transport.validator().missing(&self.live.borrow());
        missing.into_iter().for_each(|node| self.poke(handle, node));
    }

    fn poke(&self, handle: &ChitchatHandle, node: NodeId) {
        // This fails only if the task has ended, which `watch` detects.
        let _ended = handle.gossip(address::of(node));
    }
}

/// Asserts that filtering is idempotent, and that its output fits in a gossip message.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn check_filter(bytes: &[u8]) {
    let sift = |bytes: &[u8]| filter::filter_message(bytes, "cluster", |_, heartbeat| Some(heartbeat));
    if let Ok(first) = sift(bytes) {
        assert!(first.message.len() <= crate::mesh::frame::GOSSIP_MAX);
        let again = sift(&first.message);
        assert_eq!(
            again.map(|again| (again.dropped, again.message)),
            Ok((0, first.message))
        );
    }
}

#[cfg(test)]
pub(crate) use self::filter::tests::{syn_of, valid_messages};
#[cfg(test)]
mod tests;
