//! The event loop that drives replication and liveness. It consumes mesh events, local batches and ticks. A single task
//! executes all effects, which preserves their order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};
use tokio_util::task::TaskTracker;

use super::ca::renewal;
use super::cluster::{reconfigure, removal};
use super::inbox::Inbox;
use super::records::{clocks, releasing, writing};
use super::shared::state::{Command, State};
use crate::id::Scope;
use crate::liveness::LivenessTracker;
use crate::liveness::gossip::Gossip;
use crate::mesh::{self, Mesh, ring};
use crate::record::batch::Batch;
use crate::sync::{Effect, Event, TICK};
use crate::timer::interval;
use crate::wallclock;

/// Ticks after which remote records are synced to disk.
const FLUSH_TICKS: u32 = 8;

/// State of the event loop.
#[derive(Debug)]
pub(super) struct Engine {
    state: Arc<State>,
    mesh: Mesh,
    gossip: Gossip,
    watch: LivenessTracker,
    /// Whether `watch` has changed since it was published.
    is_liveness_stale: bool,
    was_certain: bool,
    inbox: Inbox,
    started: Instant,
    /// Tasks that republish this node's own facts after peers returned them.
    reclaims: TaskTracker,
    /// Tasks that write confirmations for tombstone collection.
    confirms: TaskTracker,
    /// Ticks since the oldest unsynced commit, if any.
    unflushed: Option<u32>,
    /// Changed scopes whose readers have not been notified yet.
    changed: BTreeSet<Scope>,
}

impl Engine {
    pub(super) async fn new(state: Arc<State>, mesh: Mesh, gossip: Gossip) -> Self {
        let started = wallclock::monotonic();
        let mut engine = Self {
            state,
            mesh,
            gossip,
            watch: LivenessTracker::default(),
            is_liveness_stale: true,
            was_certain: true,
            inbox: Inbox::default(),
            started,
            reclaims: TaskTracker::new(),
            confirms: TaskTracker::new(),
            unflushed: None,
            changed: BTreeSet::new(),
        };
        engine.refresh_members().await;
        engine
    }

    /// Runs until the peer stops. If this task ends for any other reason, it stops the peer.
    pub(super) async fn run(mut self, mut events: mpsc::Receiver<mesh::Event>, mut commands: mpsc::Receiver<Command>) {
        let mut ticks = interval(TICK);
        let mut live = self.gossip.live();
        let stop = self.state.stop.clone();
        let _ended = stop.clone().drop_guard();
        let mesh_failed = self.mesh.failed();
        loop {
            let has_room = self.inbox.has_room();
            tokio::select! {
                () = stop.cancelled() => return,
                () = mesh_failed.cancelled() => return,
                _ = ticks.tick() => self.tick().await,
                Ok(()) = live.changed() => {
                    let live = live.borrow_and_update().clone();
                    self.watch.set_gossip_live(live);
                    self.is_liveness_stale = true;
                }
                Some(command) = commands.recv() => self.command(command).await,
                Some(event) = events.recv(), if has_room => self.mesh_event(event).await,
                Some((queued, verified)) = self.inbox.next(&self.state) => {
                    self.handle(Event::VerifiedFrame(queued.from, queued.frame, verified)).await;
                }
            }
        }
    }

    async fn tick(&mut self) {
        self.handle(Event::Tick).await;
        self.report_divergence();
        self.update_liveness();
        self.flush().await;
    }

    fn report_divergence(&self) {
        let differing: Vec<Scope> = self.state.core().differing().cloned().collect();
        for scope in differing {
            let message = format!(
                "replicas of scope {scope} still differ after a full sync: a node's disk was restored from an old \
                 copy, or a member forges records; comparing them record by record"
            );
            self.state.raise_alarm("replicas-differ", message);
        }
    }

    async fn command(&mut self, command: Command) {
        match command {
            Command::Local(batches, done) => self.merge_local(batches, done).await,
            Command::Stored(scope, versions, done) => {
                self.handle(Event::Stored(scope, versions)).await;
                // The caller may have stopped waiting.
                let _gone = done.send(());
            }
            Command::RefreshMembers => self.refresh_members().await,
        }
    }

    async fn merge_local(&mut self, batches: Vec<Batch>, done: oneshot::Sender<()>) {
        for batch in batches {
            self.process(Event::LocalBatch(batch)).await;
        }
        self.notify_readers().await;
        // The peer may be stopping.
        let _gone = done.send(());
    }

    async fn mesh_event(&mut self, event: mesh::Event) {
        match event {
            // Ignore stale events: the connection state has changed again, and another event follows.
            mesh::Event::Up(peer, _) if !self.mesh.is_connected(peer) => {}
            mesh::Event::Down(peer) if self.mesh.is_connected(peer) => {}
            mesh::Event::Up(peer, wire) => {
                self.state.core().set_peer_version(peer, wire);
                self.watch.connected(peer, wallclock::monotonic());
                self.gossip.connected(peer);
                self.handle(Event::PeerUp(peer)).await;
                self.is_liveness_stale = true;
            }
            mesh::Event::Down(peer) => {
                self.watch.disconnected(peer);
                self.gossip.disconnected(peer);
                self.handle(Event::PeerDown(peer)).await;
                self.is_liveness_stale = true;
                self.update_liveness();
            }
            mesh::Event::Frame(peer, frame) => {
                if let Some(frame) = self.inbox.admit(peer, frame) {
                    self.handle(Event::Frame(peer, frame)).await;
                }
            }
        }
    }

    async fn handle(&mut self, event: Event) {
        self.process(event).await;
        self.notify_readers().await;
    }

    /// Notifies readers once per changed scope. The channel has room for all scopes of one group commit.
    async fn notify_readers(&mut self) {
        let changed = std::mem::take(&mut self.changed);
        if changed.contains(&Scope::System) {
            self.refresh_members().await;
        }
        for scope in changed {
            // There may be no subscribers.
            let _unheard = self.state.changes.send(scope);
        }
    }

    async fn process(&mut self, event: Event) {
        let effects = self.state.core().handle(event, self.now(), &mut rand::rng());
        for effect in effects {
            self.apply(effect).await;
        }
        if !self.state.is_initial_sync_done() && self.reclaims.is_empty() && self.state.core().is_initial_sync_done() {
            self.state.finish_initial_sync();
        }
    }

    fn now(&self) -> Duration {
        wallclock::monotonic().duration_since(self.started)
    }

    async fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, frame } => {
                // Anti-entropy repair makes up for dropped frames.
                let _queued = self.mesh.send(to, frame);
            }
            Effect::Persist(change) => {
                self.unflushed.get_or_insert(0);
                clocks::report_future_stamps(&self.state, &change);
                // Fails only during shutdown.
                let _closed = self.state.disk.commit_later(change).await;
            }
            Effect::ScopeChanged(scope) => drop(self.changed.insert(scope)),
            Effect::Reclaim(theirs) => {
                let state = self.state.clone();
                self.reclaims.spawn(async move {
                    if let Err(error) = releasing::discard_proofs(&state).await {
                        state.raise_alarm("store-failed", error.to_string());
                    }
                    writing::reclaim(&state, theirs).await
                });
            }
            Effect::Confirm(scope, body) => {
                let state = self.state.clone();
                self.confirms
                    .spawn(async move { writing::confirm(&state, scope, body).await });
            }
            Effect::Alarm(alarm) => self.state.raise_alarm(alarm.name(), alarm.to_string()),
            Effect::Void(version) => removal::store_invalidated(&self.state, version),
            Effect::Count(name, n) => self.state.count(name, n),
        }
    }

    async fn refresh_members(&mut self) {
        let refreshed = {
            let core = self.state.core();
            self.state.roster().refresh(core.replica())
        };
        reconfigure::report_fork(&self.state, refreshed.config);
        for scope in removal::apply(&self.state, self.now()).await {
            // There may be no subscribers.
            let _unheard = self.state.changes.send(scope);
        }
        self.mesh.set_removed(self.state.roster().removed_nodes());
        renewal::apply_roots(&self.state, &self.mesh);
        let agreed = self.state.roster().config().wire();
        self.state.core().set_cluster_version(agreed);
        self.mesh.set_cluster_version(agreed);
        let (others, addresses) = {
            let roster = self.state.roster();
            (roster.others(), roster.addresses())
        };
        let neighbours = match agreed {
            ring::SINCE.. => ring::neighbours(&others, self.state.id()),
            _ => others.clone(),
        };
        self.watch
            .set_members(others.clone(), &neighbours, wallclock::monotonic());
        self.is_liveness_stale = true;
        self.gossip.set_members(others, neighbours);
        self.mesh.set_members(addresses);
        if refreshed.members || refreshed.config.changed {
            self.state.members_changed();
        }
        self.update_liveness();
    }

    /// Publishes the members' liveness and whether it is reliable, if either changed.
    fn update_liveness(&mut self) {
        let now = wallclock::monotonic();
        let has_changed = self.watch.update(self.mesh.silences(), now) | std::mem::take(&mut self.is_liveness_stale);
        if has_changed {
            self.state
                .health()
                .set_live(self.watch.heard(), |id| self.watch.is_member(id), now);
        }
        let certain = self.state.may_act_on_liveness();
        if (std::mem::replace(&mut self.was_certain, certain) != certain || has_changed)
            && self.state.roster().set_liveness(self.watch.all(), certain, now)
        {
            self.state.members_changed();
        }
    }

    async fn flush(&mut self) {
        self.unflushed = match self.unflushed {
            Some(FLUSH_TICKS) => {
                let flushed = tokio::time::timeout(Duration::from_secs(5), self.state.disk.run(|store| store.flush()));
                if let Ok(Err(error)) = flushed.await {
                    self.state.raise_alarm("store-failed", error.to_string());
                }
                None
            }
            ticks => ticks.map(|ticks| ticks + 1),
        };
    }
}
