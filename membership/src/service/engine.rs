//! The event loop that drives replication and liveness. It consumes mesh events, local batches and ticks. A single task
//! executes all effects, which preserves their order.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::task::TaskTracker;

use super::ca::renewal;
use super::cluster::{reconfigure, removal};
use super::records::{clocks, releasing, writing};
use super::shared::state::{Command, State};
use crate::counter::Counter;
use crate::id::Scope;
use crate::liveness::Watch;
use crate::liveness::gossip::Gossip;
use crate::mesh::{self, Mesh};
use crate::record::batch::Batch;
use crate::sync::{Effect, Event, TICK};
use crate::wallclock;

/// Ticks after which remote records are synced to disk.
const FLUSH_TICKS: u32 = 8;

/// State of the event loop.
#[derive(Debug)]
pub(super) struct Engine {
    state: Arc<State>,
    mesh: Mesh,
    gossip: Gossip,
    watch: Watch,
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
            watch: Watch::default(),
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
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut live = self.gossip.live();
        let stop = self.state.stop.clone();
        let _ended = stop.clone().drop_guard();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = ticks.tick() => self.tick().await,
                Ok(()) = live.changed() => {
                    let live = live.borrow_and_update().clone();
                    self.watch.gossip(live, wallclock::monotonic());
                    self.weigh();
                    self.look();
                }
                Some(command) = commands.recv() => self.command(command).await,
                Some(event) = events.recv() => self.mesh_event(event).await,
            }
        }
    }

    async fn tick(&mut self) {
        if self.state.health().beat(wallclock::monotonic()) {
            self.state.counters.add(Counter::TicksLate);
        }
        self.handle(Event::Tick).await;
        self.note_differences();
        self.look();
        self.flush().await;
    }

    fn note_differences(&self) {
        let differing: Vec<Scope> = self.state.core().differing().cloned().collect();
        for scope in differing {
            let message = format!(
                "replicas of scope {scope} still differ after a full sync: a node's disk was restored from an old \
                 copy, or a member forges records; comparing them record by record"
            );
            self.state.note("replicas-differ", message);
        }
    }

    async fn command(&mut self, command: Command) {
        match command {
            Command::Local(batches, done) => self.local(batches, done).await,
            Command::Look => self.refresh_members().await,
        }
    }

    async fn local(&mut self, batches: Vec<Batch>, done: oneshot::Sender<()>) {
        for batch in batches {
            self.take(Event::LocalBatch(batch)).await;
        }
        self.tell_readers().await;
        // The peer may be stopping.
        let _gone = done.send(());
    }

    async fn mesh_event(&mut self, event: mesh::Event) {
        match event {
            // Ignore stale events: the connection state has changed again, and another event follows.
            mesh::Event::Up(peer, _) if !self.mesh.has(peer) => {}
            mesh::Event::Down(peer) if self.mesh.has(peer) => {}
            mesh::Event::Up(peer, wire) => {
                self.state.core().speaks(peer, wire);
                self.watch.connected(peer);
                self.gossip.connected(peer);
                self.handle(Event::PeerUp(peer)).await;
                self.look();
            }
            mesh::Event::Down(peer) => {
                self.watch.disconnected(peer);
                self.gossip.disconnected(peer);
                self.handle(Event::PeerDown(peer)).await;
                self.look();
            }
            mesh::Event::Frame(peer, frame) => self.handle(Event::Frame(peer, frame)).await,
        }
    }

    async fn handle(&mut self, event: Event) {
        self.take(event).await;
        self.tell_readers().await;
    }

    /// Notifies readers once per changed scope. The channel has room for all scopes of one group commit.
    async fn tell_readers(&mut self) {
        let changed = std::mem::take(&mut self.changed);
        if changed.contains(&Scope::System) {
            self.refresh_members().await;
        }
        for scope in changed {
            // There may be no subscribers.
            let _unheard = self.state.changes.send(scope);
        }
    }

    async fn take(&mut self, event: Event) {
        let effects = self.state.core().handle(event, self.now(), &mut rand::rng());
        for effect in effects {
            self.obey(effect).await;
        }
        if !self.state.is_settled() && self.reclaims.is_empty() && self.state.core().has_met() {
            self.state.settle();
        }
    }

    fn now(&self) -> Duration {
        wallclock::monotonic().duration_since(self.started)
    }

    async fn obey(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, frame } => {
                // Anti-entropy repair makes up for dropped frames.
                let _queued = self.mesh.send(to, frame);
            }
            Effect::Persist(change) => {
                self.unflushed.get_or_insert(0);
                clocks::look_at_stamps(&self.state, &change);
                // Fails only during shutdown.
                let _closed = self.state.disk.commit_later(change).await;
            }
            Effect::ScopeChanged(scope) => drop(self.changed.insert(scope)),
            Effect::Reclaim(theirs) => {
                let state = self.state.clone();
                self.reclaims.spawn(async move {
                    if let Err(error) = releasing::doubt(&state).await {
                        state.note("store-failed", error.to_string());
                    }
                    writing::reclaim(&state, theirs).await
                });
            }
            Effect::Confirm(scope, body) => {
                let state = self.state.clone();
                self.confirms
                    .spawn(async move { writing::confirm(&state, scope, body).await });
            }
            Effect::Alarm(trouble) => self.state.note(trouble.name(), trouble.to_string()),
            Effect::Void(version) => removal::keep_void(&self.state, version),
            Effect::Count(name, n) => self.state.count(name, n),
        }
    }

    async fn refresh_members(&mut self) {
        let refreshed = {
            let core = self.state.core();
            self.state.roster().refresh(core.replica())
        };
        reconfigure::note(&self.state, refreshed.decrees);
        for scope in removal::apply(&self.state, self.now()).await {
            // There may be no subscribers.
            let _unheard = self.state.changes.send(scope);
        }
        self.mesh.banish(self.state.roster().banished());
        renewal::follow(&self.state, &self.mesh);
        let agreed = self.state.roster().standing().wire();
        self.state.core().agree(agreed);
        self.mesh.agree(agreed);
        let (others, addresses) = {
            let roster = self.state.roster();
            (roster.others(), roster.addresses())
        };
        self.watch.members(&others, wallclock::monotonic());
        self.weigh();
        self.gossip.members(others);
        self.mesh.members(addresses);
        if refreshed.members || refreshed.decrees.changed {
            self.state.members_changed();
        }
        self.look();
    }

    /// Updates the health check that distinguishes failed peers from this node being partitioned.
    fn weigh(&self) {
        let heard = self.watch.heard();
        self.state
            .health()
            .hears(heard, |id| self.watch.has(id), wallclock::monotonic());
    }

    /// Publishes the members' liveness and whether it is reliable, if either changed.
    fn look(&self) {
        let now = wallclock::monotonic();
        let (liveness, certain) = (self.watch.all(now), self.state.may_act_on_liveness());
        if self.state.roster().looks(liveness, certain) {
            self.state.members_changed();
        }
    }

    async fn flush(&mut self) {
        self.unflushed = match self.unflushed {
            Some(FLUSH_TICKS) => {
                let flushed = tokio::time::timeout(Duration::from_secs(5), self.state.disk.run(|store| store.flush()));
                if let Ok(Err(error)) = flushed.await {
                    self.state.note("store-failed", error.to_string());
                }
                None
            }
            ticks => ticks.map(|ticks| ticks + 1),
        };
    }
}
