//! The task that owns the datapath: it compiles each changed domain and applies the result.
//!
//! Other tasks read the applied state through [`Handle`].

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use datapath::Datapath;
use membership::id::Scope;
use membership::service::Membership;
use overlay::name::DomainName;
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use self::announce::Announcer;
use self::applied::AppliedState;
use self::directory::Directory;
pub(crate) use self::domain::waiting_ports;
use self::encryption::Encryptor;
pub(crate) use self::handle::{FunctionFile, Handle};
use self::handle::{QUERY_TIMEOUT, Query};
use self::incremental::{IncrementalCompiler, Inputs};
use self::initial_sync::InitialSync;
use self::paths::ProbeTargets;
use self::quarantine::Quarantine;
use self::queue::{Job, WorkQueue};
use self::views::ViewReader;
use crate::blocking::blocking;
use crate::config::resolve::Addresses;
use crate::metrics::WorkMetrics;

pub(crate) mod announce;
pub(crate) mod applied;
mod caches;
pub(crate) mod directory;
mod domain;
pub(crate) mod encryption;
pub(crate) mod gateways;
mod handle;
mod health;
pub(crate) mod incremental;
pub(crate) mod initial_sync;
mod local_ids;
pub(crate) mod paths;
pub(crate) mod quarantine;
pub(crate) mod queue;
#[cfg(test)]
mod tests;
pub(crate) mod views;
pub(crate) mod vtep;
pub(crate) mod withdraw;

/// Capacity of the query channel.
const QUERY_QUEUE_LEN: usize = 64;
/// Limit on concurrent binding checks, which run in tasks of their own.
const CONCURRENT_CHECKS_MAX: usize = 8;
/// Minimum time between two compilations for changed EVPN routes.
const EVPN_INTERVAL: Duration = Duration::from_millis(200);
/// Work that takes longer than this is logged, because all other changes wait for it.
const SLOW_WORK: Duration = Duration::from_secs(2);
const APPLIANCE_PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The task that keeps the datapath in sync with the replica.
pub(crate) struct Reconciler {
    membership: Membership,
    views: ViewReader,
    datapath: Datapath,
    paths: ProbeTargets,
    addresses: Addresses,
    port: u16,
    queue: WorkQueue,
    initial_sync: InitialSync,
    inputs: Inputs,
    /// The replica's change count when changed domains were last queued.
    change_count: u64,
    /// The domains that are known to have nothing in the datapath.
    idle: BTreeSet<DomainName>,
    compiler: IncrementalCompiler,
    queries: mpsc::Receiver<Query>,
    applied: watch::Sender<AppliedState>,
    passes_started: Arc<AtomicU64>,
    metrics: WorkMetrics,
    checks: Arc<Semaphore>,
    quarantine: Quarantine,
    directory: Directory,
    announcer: Announcer,
    encryptor: Encryptor,
    /// Hosts whose path is down.
    unreachable: health::Unreachable,
    /// When the last change of EVPN routes was, or will be, compiled.
    evpn_due: Instant,
}

/// What a [`Reconciler`] is built from.
pub(crate) struct Parts {
    pub(crate) membership: Membership,
    pub(crate) views: ViewReader,
    pub(crate) datapath: Datapath,
    pub(crate) paths: ProbeTargets,
    pub(crate) announcer: Announcer,
    pub(crate) encryptor: Encryptor,
    pub(crate) addresses: Addresses,
    pub(crate) tunnel_port: u16,
    pub(crate) metrics: WorkMetrics,
    pub(crate) quarantine: Quarantine,
}

impl Reconciler {
    /// Creates the task for an open datapath. [`Self::run`] drives it.
    pub(crate) fn new(parts: Parts) -> (Self, Handle) {
        let (sender, queries) = mpsc::channel(QUERY_QUEUE_LEN);
        let applied = watch::Sender::new(AppliedState::default());
        let handle = Handle {
            queries: sender,
            applied: applied.subscribe(),
            encryption: parts.encryptor.applied.subscribe(),
            passes_started: Arc::default(),
            directory: Directory::default(),
        };
        let reconciler = Self {
            membership: parts.membership,
            views: parts.views,
            datapath: parts.datapath,
            paths: parts.paths,
            addresses: parts.addresses,
            port: parts.tunnel_port,
            queue: WorkQueue::default(),
            initial_sync: InitialSync::default(),
            inputs: Inputs::default(),
            change_count: 0,
            idle: BTreeSet::new(),
            compiler: IncrementalCompiler::default(),
            queries,
            applied,
            passes_started: handle.passes_started.clone(),
            metrics: parts.metrics,
            checks: Arc::new(Semaphore::new(CONCURRENT_CHECKS_MAX)),
            directory: handle.directory.clone(),
            announcer: parts.announcer,
            encryptor: parts.encryptor,
            quarantine: parts.quarantine,
            unreachable: health::Unreachable::default(),
            evpn_due: Instant::now(),
        };
        (reconciler, handle)
    }

    /// Runs until stopped, and leaves the datapath programmed. No source of work can starve another, and none
    /// interrupts another.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut changes = self.membership.changes();
        self.change_count = self.membership.read(|replica| replica.change_count());
        self.mark_installed();
        self.initial_sync = InitialSync::new(self.known_domains());
        let quarantine = self.quarantine.clone();
        let mut probes = tokio::time::interval(APPLIANCE_PROBE_INTERVAL);
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.mark_evpn_changes();
            let next = self.queue.next_due();
            tokio::select! {
                () = stop.cancelled() => return,
                change = changes.recv() => match change {
                    Ok(Scope::Domain(_)) => self.mark_changed(),
                    Ok(Scope::System) | Err(broadcast::error::RecvError::Lagged(_)) => {
                        self.mark_changed();
                        self.queue.mark(Job::Vtep, Instant::now());
                        self.queue.mark(Job::Encryption, Instant::now());
                        self.follow_inputs(self.views.inputs());
                    }
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                Some(query) = self.queries.recv() => warn_if_slow(&"query", self.handle_query(query)).await,
                () = sleep_until(next) => if let Some(job) = self.queue.take(Instant::now()) {
                    warn_if_slow(&job, self.run_job(job.clone())).await;
                },
                () = self.datapath.events_pending() => {
                    if warn_if_slow(&"kernel events", self.datapath.handle_events()).await {
                        self.mark_installed();
                    }
                }
                _ = probes.tick(), if self.datapath.has_appliances() => {
                    if let Err(error) = self.datapath.probe_appliances() {
                        tracing::warn!(%error, "cannot probe appliances");
                    }
                }
                released = quarantine.released() => for domain in released {
                    self.queue.mark(Job::Domain(domain), Instant::now());
                },
            }
        }
    }

    /// Queues the domains whose records have changed.
    fn mark_changed(&mut self) {
        let now = Instant::now();
        self.membership.read(|replica| {
            for scope in replica.changed_scopes(self.change_count) {
                if let Scope::Domain(domain) = scope {
                    self.queue.mark(Job::Domain(domain.clone()), now);
                }
            }
            self.change_count = replica.change_count();
        });
    }

    /// Queues the domains whose learned routes have changed. They are compiled in full, so the rate is limited.
    fn mark_evpn_changes(&mut self) {
        let now = Instant::now();
        for domain in self.datapath.take_evpn_changes() {
            if self.evpn_due + EVPN_INTERVAL < now {
                self.evpn_due = now;
            } else if self.evpn_due < now {
                self.evpn_due += EVPN_INTERVAL;
            }
            self.compiler.reset(&domain);
            self.queue.mark(Job::Domain(domain), self.evpn_due);
        }
    }

    /// Queues all domains that have, or may have, state in the datapath.
    fn mark_installed(&mut self) {
        let now = Instant::now();
        self.queue.mark(Job::Vtep, now);
        self.queue.mark(Job::Encryption, now);
        self.compiler.invalidate();
        for domain in self.known_domains().difference(&self.idle) {
            self.queue.mark(Job::Domain(domain.clone()), now);
        }
    }

    /// Queues the domains that a change of the cluster-wide inputs concerns, and those that it may repair.
    fn follow_inputs(&mut self, inputs: Inputs) {
        if inputs == self.inputs {
            return;
        }
        let mut concerned = self.compiler.change_inputs(&self.views, &self.inputs, &inputs);
        concerned.extend(self.applied.borrow().failures.keys().cloned());
        self.inputs = inputs;
        for domain in concerned {
            self.queue.mark(Job::Domain(domain), Instant::now());
        }
    }

    /// The domains in the replica, and those still installed in the datapath.
    fn known_domains(&self) -> BTreeSet<DomainName> {
        let mut domains = self.views.domains();
        domains.extend(self.datapath.domains());
        domains
    }

    async fn handle_query(&mut self, query: Query) {
        // Send errors are ignored: the caller may have timed out.
        match query {
            Query::Unreachable(hosts) => self.set_unreachable(hosts),
            Query::RotateKeys(to) => drop(to.send(self.rotate_keys().await)),
            // These may read whole conntrack tables.
            Query::Run(run) => blocking(|| run(&mut self.datapath)),
            Query::Status(to) => blocking(|| drop(to.send(self.datapath.status()))),
            Query::Check(domain, endpoint, binding, to) => {
                // Without a permit the reply channel is dropped, which the caller reports as "busy".
                if let Ok(permit) = self.checks.clone().try_acquire_owned() {
                    let check = tokio::time::timeout(QUERY_TIMEOUT, self.datapath.check(&domain, &endpoint, &binding));
                    tokio::spawn(async move {
                        let result = match check.await {
                            Ok(result) => result.map_err(|error| error.to_string()),
                            Err(_) => Err("the kernel does not answer".to_owned()),
                        };
                        drop((to.send(result), permit));
                    });
                }
            }
            Query::Functions(to) => drop(to.send(self.datapath.functions())),
            Query::LoadFunction(file, to) => {
                let (reserved, datapath) = (self.install_if_idle(&file.domain), &mut self.datapath);
                let loaded = reserved
                    .map_err(Into::into)
                    .and_then(|()| datapath.load_function(&file.domain, &file.name, file.hook, &file.path, file.fail));
                drop(to.send(loaded));
            }
            Query::RemoveFunction(domain, name, to) => {
                drop(to.send(self.datapath.remove_function(&domain, &name)));
            }
        }
    }

    async fn run_job(&mut self, job: Job) {
        let result = match &job {
            Job::Vtep => self.publish_vtep().await,
            Job::Cutover => self.cut_over(),
            // It reports its own result, and repeats too often to wake the watchers of the applied state.
            Job::Encryption => return self.reconcile_encryption().await,
            Job::Domain(domain) => self.reconcile_domain(domain).await,
        };
        self.record_result(&job, result.as_ref().err());
        let waits = self.datapath.upgrade_pending_for();
        if job != Job::Cutover && waits.is_some_and(|waits| self.initial_sync.may_cut_over(waits)) {
            self.queue.mark(Job::Cutover, Instant::now());
        }
        match result {
            Ok(()) => self.queue.done(&job),
            Err(error) => {
                let again = self.queue.failed(job.clone(), Instant::now());
                tracing::warn!(?job, %error, ?again, "failed and will be tried again");
            }
        }
    }

    fn cut_over(&mut self) -> Result<(), String> {
        let without = self.initial_sync.unapplied();
        if !without.is_empty() {
            tracing::error!(
                ?without,
                "the datapath upgrade timed out waiting for these domains; their traffic is not forwarded here until \
                 they are programmed"
            );
        }
        self.datapath.take_over().map_err(|error| error.to_string())
    }

    async fn publish_vtep(&mut self) -> Result<(), String> {
        let published = vtep::publish(
            &self.membership,
            &self.views,
            &self.datapath,
            &self.addresses,
            self.port,
        )
        .await;
        if let Some(rest) = published.map_err(|error| error.to_string())? {
            self.queue.schedule_at(Job::Vtep, Instant::now() + rest);
        }
        Ok(())
    }

    fn record_result(&mut self, job: &Job, error: Option<&String>) {
        self.initial_sync.record(job, error.is_none());
        let (started, unapplied) = (self.initial_sync.all_attempted(), self.initial_sync.unapplied());
        self.applied.send_modify(|applied| {
            match (job, error) {
                (Job::Vtep, error) => applied.vtep_error = error.cloned(),
                (Job::Encryption, _) => {}
                (Job::Cutover, error) => applied.cutover_error = error.cloned(),
                (Job::Domain(domain), Some(error)) => drop(applied.failures.insert(domain.clone(), error.clone())),
                (Job::Domain(domain), None) => {
                    drop((applied.failures.remove(domain), applied.unapplied.remove(domain)))
                }
            }
            applied.started |= started;
            if applied.unapplied.len() != unapplied.len() {
                applied.unapplied.clone_from(unapplied);
            }
        });
    }
}

async fn warn_if_slow<T>(job: &(impl Debug + Sync), work: impl Future<Output = T>) -> T {
    let started = Instant::now();
    let result = work.await;
    let took = started.elapsed();
    if took > SLOW_WORK {
        tracing::warn!(?job, ?took, "a slow job delayed updates of the datapath");
    }
    result
}

async fn sleep_until(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}
