//! The task that owns the datapath: it compiles each changed domain and applies the result.
//!
//! Other tasks read the applied state through [`Handle`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use datapath::{Datapath, PortState};
use membership::id::Scope;
use membership::service::Membership;
use overlay::forwarding::Change;
use overlay::name::{DomainName, EndpointName};
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use self::announce::Announcer;
use self::applied::{AppliedDomain, AppliedState};
use self::directory::Directory;
use self::encryption::Encryptor;
pub(crate) use self::handle::{FunctionFile, Handle};
use self::handle::{QUERY_TIMEOUT, Query};
use self::incremental::{Desired, IncrementalCompiler, Inputs, Update};
use self::initial_sync::InitialSync;
use self::local_ids::LocalIds;
use self::paths::ProbeTargets;
use self::quarantine::{Attempt, Quarantine};
use self::queue::{Job, WorkQueue};
use self::views::ViewReader;
use self::withdraw::{LocalFacts, OutdatedFact};
use crate::config::resolve::Addresses;
use crate::metrics::WorkMetrics;

pub(crate) mod announce;
pub(crate) mod applied;
mod caches;
pub(crate) mod directory;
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

/// Timeout for applying one domain to the datapath.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Retry interval for a domain with a port whose interface or namespace is not ready.
const WAITING_PORT_RETRY: Duration = Duration::from_secs(2);
/// Capacity of the query channel.
const QUERY_QUEUE_LEN: usize = 64;
/// Limit on concurrent binding checks, which run in tasks of their own.
const CONCURRENT_CHECKS_MAX: usize = 8;
/// Minimum time between two compilations for changed EVPN routes.
const EVPN_INTERVAL: Duration = Duration::from_millis(200);
const APPLIANCE_PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Why a domain was not applied.
#[derive(Debug, thiserror::Error)]
enum ApplyError {
    /// The datapath rejected an incremental change and needs the full state.
    #[error("it needs a full update")]
    NeedsFullState,
    #[error("the datapath took longer than {} s", APPLY_TIMEOUT.as_secs())]
    Timeout,
    /// Applying the domain would treat this object as deleted.
    #[error("cannot decode {0}: the installed state is kept until the node is upgraded or the object is applied again")]
    Undecodable(String),
    #[error(transparent)]
    Datapath(datapath::Error),
}

/// The state of a domain's ports after an update.
type ApplyResult = Result<BTreeMap<EndpointName, PortState>, ApplyError>;

impl From<datapath::Error> for ApplyError {
    fn from(error: datapath::Error) -> Self {
        match error {
            datapath::Error::Whole(_) => Self::NeedsFullState,
            other => Self::Datapath(other),
        }
    }
}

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

impl Reconciler {
    /// Creates the task for an open datapath. [`Self::run`] drives it.
    pub(crate) fn new(
        sight: ViewReader,
        membership: Membership,
        (datapath, paths, announcer, encryptor): (Datapath, ProbeTargets, Announcer, Encryptor),
        addresses: Addresses,
        port: u16,
        (work, quarantine): (WorkMetrics, Quarantine),
    ) -> (Self, Handle) {
        let (sender, questions) = mpsc::channel(QUERY_QUEUE_LEN);
        let (force, seen) = watch::channel(AppliedState::default());
        let begun = Arc::new(AtomicU64::new(0));
        let handle = Handle {
            queries: sender,
            applied: seen,
            encryption: encryptor.applied.subscribe(),
            passes_started: begun.clone(),
            directory: Directory::default(),
        };
        let (agenda, first, following) = Default::default();
        (
            Self {
                membership,
                views: sight,
                datapath,
                paths,
                addresses,
                port,
                queue: agenda,
                initial_sync: first,
                inputs: Inputs::default(),
                change_count: 0,
                idle: BTreeSet::new(),
                compiler: following,
                queries: questions,
                applied: force,
                passes_started: begun,
                metrics: work,
                checks: Arc::new(Semaphore::new(CONCURRENT_CHECKS_MAX)),
                directory: handle.directory.clone(),
                announcer,
                encryptor,
                quarantine,
                unreachable: health::Unreachable::default(),
                evpn_due: Instant::now(),
            },
            handle,
        )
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
                Some(question) = self.queries.recv() => self.handle_query(question).await,
                () = sleep_until(next) => self.run_next_job().await,
                () = self.datapath.events_pending() => {
                    if self.datapath.handle_events().await {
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

    async fn handle_query(&mut self, question: Query) {
        // Send errors are ignored: the caller may have timed out.
        match question {
            Query::Unreachable(hosts) => self.set_unreachable(hosts),
            Query::RotateKeys(to) => drop(to.send(self.rotate_keys().await)),
            Query::Run(run) => run(&mut self.datapath),
            Query::Status(to) => drop(to.send(self.datapath.status())),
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

    /// Runs one job that is due.
    async fn run_next_job(&mut self) {
        let Some(job) = self.queue.take(Instant::now()) else {
            return;
        };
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

    /// Compiles and applies a domain, unless it is quarantined because of earlier crashes.
    async fn reconcile_domain(&mut self, domain: &DomainName) -> Result<(), String> {
        let root = self.views.root(&Scope::Domain(domain.clone()));
        let begun = self.quarantine.begin(domain, root);
        let mut under_way = begun.map_err(|held| held.to_string())?;
        let brought = self.compile_and_apply(domain, &mut under_way).await;
        under_way.finish(brought.is_ok());
        brought
    }

    async fn compile_and_apply(&mut self, domain: &DomainName, under_way: &mut Attempt) -> Result<(), String> {
        let pass = self.passes_started.fetch_add(1, Ordering::SeqCst) + 1;
        if self.health_pass(domain, pass).is_some() {
            return Ok(());
        }
        let (mut wanted, mut done) = self.try_pass(domain, under_way).await?;
        if matches!(done, Err(ApplyError::NeedsFullState)) {
            self.compiler.reset(domain);
            (wanted, done) = self.try_pass(domain, under_way).await?;
        }
        self.applied.send_if_modified(|applied| {
            match &done {
                Err(ApplyError::Datapath(full @ datapath::Error::Full { .. })) => {
                    applied.excess.insert(domain.clone(), full.to_string())
                }
                _ => applied.excess.remove(domain),
            };
            // Watchers are notified of the pass's result anyway.
            false
        });
        let ports = match done {
            Ok(ports) => ports,
            Err(stopped) => {
                self.compiler.reset(domain);
                return Err(stopped.to_string());
            }
        };
        if ports.values().any(is_waiting) {
            // There is no notification when a namespace appears, so poll.
            self.queue
                .schedule_at(Job::Domain(domain.clone()), Instant::now() + WAITING_PORT_RETRY);
        }
        let gone = matches!(wanted.update, Update::Remove);
        self.applied.send_modify(|applied| {
            let applied_domain = applied.domains.entry(domain.clone()).or_default();
            (applied_domain.pass, applied_domain.root, applied_domain.ports) = (pass, wanted.root, ports);
            match wanted.update {
                Update::Remove => applied_domain.conditions.clear(),
                Update::Replace(wanted) => applied_domain.conditions = wanted.conditions,
                Update::Change(change) => change.update_conditions(&mut applied_domain.conditions),
            }
        });
        if gone {
            self.forget_if_collected(domain);
        }
        let corrected = self.withdraw_outdated(domain, wanted.outdated).await;
        // Only a full compilation would find the outdated facts again.
        corrected.inspect_err(|_| self.compiler.reset(domain))
    }

    /// Compiles a domain and applies the result. A panic in the compiler is returned as an error.
    async fn try_pass(
        &mut self,
        domain: &DomainName,
        under_way: &mut Attempt,
    ) -> Result<(Desired, ApplyResult), String> {
        let here = self.membership.id();
        let evpn = || self.datapath.evpn_routes(domain);
        let found = under_way.catch_panic(|| self.compiler.compile(&self.views, domain, here, evpn, &self.metrics));
        let mut wanted = found.map_err(|panicked| {
            self.compiler.reset(domain);
            panicked.to_string()
        })?;
        self.follow_inputs(wanted.inputs.clone());
        // With nothing installed, as after a reboot, the readable objects are applied once.
        if let Some(object) = wanted.undecodable.clone()
            && self.datapath.domains().contains(domain)
        {
            return Ok((wanted, Err(ApplyError::Undecodable(object))));
        }
        self.add_health(&mut wanted.update);
        let done = tokio::time::timeout(APPLY_TIMEOUT, self.apply(domain, &wanted.update)).await;
        let done = match done {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(ports)) => wanted
                .undecodable
                .clone()
                .map(ApplyError::Undecodable)
                .map_or(Ok(ports), Err),
            Err(_) => Err(ApplyError::Timeout),
        };
        Ok((wanted, done))
    }

    /// Applies an update to the datapath and returns the state of the domain's ports.
    async fn apply(
        &mut self,
        domain: &DomainName,
        order: &Update,
    ) -> Result<BTreeMap<EndpointName, PortState>, datapath::Error> {
        let encryption = match order {
            Update::Replace(forwarding) | Update::Change(Change { forwarding, .. }) => forwarding.encryption,
            Update::Remove => Default::default(),
        };
        self.note_encryption(domain, encryption).await;
        let begun = Instant::now();
        let applied = match order {
            Update::Remove => return self.uninstall(domain).await,
            // A domain that was installed may still have connections, which an endpoint's next host fetches.
            Update::Replace(forwarding) | Update::Change(Change { forwarding, .. })
                if forwarding.networks.is_empty()
                    && (self.idle.contains(domain) || !self.datapath.may_have(domain)) =>
            {
                return self.uninstall(domain).await;
            }
            Update::Replace(wanted) => {
                self.idle.remove(domain);
                self.paths.set(domain, &wanted.hosts, encryption);
                self.datapath.apply(wanted).await?
            }
            Update::Change(change) => {
                self.paths.set(domain, &change.forwarding.hosts, encryption);
                self.datapath.apply_change(change).await?
            }
        };
        self.directory
            .update(domain, order, |endpoint| match applied.ports.get(endpoint)? {
                PortState::Programmed { ifindex, .. } => self.datapath.port_id(*ifindex),
                PortState::Waiting(_) => None,
            });
        self.announcer.announce_changes(domain, order, &self.directory);
        LocalIds::update(&self.directory, &self.datapath, domain, order);
        self.metrics.record_apply(begun.elapsed(), applied.operations);
        if applied.operations > 0 {
            tracing::debug!(%domain, operations = applied.operations, "applied");
        }
        Ok(applied.ports)
    }

    /// Prepares for a function in a domain in which this host has had neither a port nor a gateway.
    fn install_if_idle(&mut self, domain: &DomainName) -> Result<(), datapath::Error> {
        if self.compiler.is_compiled(domain) && self.idle.remove(domain) {
            self.compiler.reset(domain);
            self.queue.mark(Job::Domain(domain.clone()), Instant::now());
            self.datapath.reserve_domain(domain)?;
        }
        Ok(())
    }

    async fn uninstall(&mut self, domain: &DomainName) -> Result<BTreeMap<EndpointName, PortState>, datapath::Error> {
        if !self.idle.contains(domain) {
            self.paths.set(domain, &BTreeMap::new(), Default::default());
            self.directory.update(domain, &Update::Remove, |_| None);
            LocalIds::update(&self.directory, &self.datapath, domain, &Update::Remove);
            self.announcer
                .announce_changes(domain, &Update::Remove, &self.directory);
            self.datapath.remove(domain).await?;
            self.idle.insert(domain.clone());
        }
        Ok(BTreeMap::new())
    }

    /// A deleted domain stays in the applied state while it has records, so that callers can wait for its deletion.
    fn forget_if_collected(&self, domain: &DomainName) {
        if !self.views.has_records(domain) {
            self.applied.send_modify(|applied| {
                applied.domains.remove(domain);
            });
        }
    }

    /// Withdraws this host's facts about endpoints that moved to another host, were deleted or were detached. Each fact
    /// is checked again first: the endpoint may have been recreated or reattached while the datapath removed its port.
    async fn withdraw_outdated(&self, domain: &DomainName, outdated: Vec<OutdatedFact>) -> Result<(), String> {
        let (scope, here) = (Scope::Domain(domain.clone()), self.membership.id());
        let is_current = |word: &OutdatedFact| {
            self.membership.read(|replica| {
                let own = LocalFacts {
                    replica,
                    scope: &scope,
                    here,
                };
                own.is_still_outdated(word)
            })
        };
        let outdated = outdated.into_iter().filter(is_current);
        let writes: Vec<_> = outdated.map(|word| (word.write, word.version)).collect();
        if writes.is_empty() {
            return Ok(());
        }
        for (write, _) in &writes {
            tracing::info!(%domain, endpoint = %write.key.name, "attached elsewhere, deleted or detached: withdrawing the local attachment");
        }
        let written = self.membership.replace_facts(scope, writes).await;
        written.map(drop).map_err(|error| error.to_string())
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

async fn sleep_until(when: Option<Instant>) {
    match when {
        Some(when) => tokio::time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}

fn is_waiting(port: &PortState) -> bool {
    matches!(port, PortState::Waiting(_))
}

/// The reason why each waiting port is not programmed, by endpoint.
pub(crate) fn waiting_ports(applied_domain: &AppliedDomain) -> BTreeMap<String, String> {
    let waits = applied_domain.ports.iter().filter_map(|(endpoint, port)| match port {
        PortState::Waiting(why) => Some((endpoint.to_string(), why.clone())),
        PortState::Programmed { .. } => None,
    });
    waits.collect()
}
