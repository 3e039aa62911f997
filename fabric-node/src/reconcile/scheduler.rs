//! Decides which jobs must run, and runs each on a thread of its own. It never waits for the datapath.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use membership::id::Scope;
use overlay::name::DomainName;
use tokio::sync::{broadcast, mpsc};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::domain::DomainState;
use super::host::{Host, JobResult, Request};
use super::initial_sync::InitialSync;
use super::inputs::{InputChange, Inputs};
use super::queue::{Job, WorkQueue};

/// The number of jobs that run at the same time.
const WORKERS: usize = 8;
/// Minimum time between two requested compilations, as for changed EVPN routes.
const RECOMPILE_INTERVAL: Duration = Duration::from_millis(200);
/// A job that takes longer than this is logged.
const SLOW_JOB: Duration = Duration::from_secs(2);
/// A job that takes longer than this stops the watchdog's heartbeat.
const HUNG_JOB: Duration = Duration::from_secs(120);

/// The task that keeps the datapath in sync with the replica.
pub(crate) struct Reconciler {
    pub(super) host: Arc<Host>,
    requests: mpsc::UnboundedReceiver<Request>,
    queue: WorkQueue,
    running: BTreeMap<Job, Running>,
    workers: JoinSet<Option<Finished>>,
    /// Cancels the workers if this task is dropped.
    abort: CancellationToken,
    /// The state of the domains whose job is not running. Each basis has `inputs`.
    domains: BTreeMap<DomainName, DomainState>,
    needs: BTreeMap<DomainName, Need>,
    inputs: Inputs,
    /// The replica's change count when changed domains were last queued.
    change_count: u64,
    initial_sync: InitialSync,
    /// When a hitless upgrade began to wait for its cutover.
    upgrading_since: Option<Instant>,
    /// When the last requested compilation was, or will be, due.
    recompile_due: Instant,
}

struct Running {
    since: Instant,
    is_due_again: bool,
}

struct Finished {
    job: Job,
    state: DomainState,
    result: JobResult,
}

/// What a domain's next pass must do although its records may be unchanged.
enum Need {
    Check,
    Compile,
}

impl Reconciler {
    pub(super) fn new(host: Arc<Host>, requests: mpsc::UnboundedReceiver<Request>) -> Self {
        Self {
            host,
            requests,
            queue: WorkQueue::default(),
            running: BTreeMap::new(),
            workers: JoinSet::new(),
            abort: CancellationToken::new(),
            domains: BTreeMap::new(),
            needs: BTreeMap::new(),
            inputs: Inputs::default(),
            change_count: 0,
            initial_sync: InitialSync::default(),
            upgrading_since: None,
            recompile_due: Instant::now(),
        }
    }

    /// Runs until stopped, completes the running jobs, and leaves the datapath programmed.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let _abort = self.abort.clone().drop_guard();
        let (mut changes, quarantine) = (self.host.membership.changes(), self.host.quarantine.clone());
        self.begin().await;
        let (host, until) = (self.host.clone(), stop.clone());
        self.spawn(async move { until.run_until_cancelled(host.follow_kernel()).await.and(None) });
        loop {
            let next = self.queue.next_due().filter(|_| self.running.len() < WORKERS);
            tokio::select! {
                () = stop.cancelled() => break,
                change = changes.recv() => match change {
                    Ok(Scope::Domain(_)) => self.mark_changed(),
                    Ok(Scope::System) | Err(broadcast::error::RecvError::Lagged(_)) => {
                        self.mark_changed();
                        self.mark_host_jobs();
                        self.follow_inputs();
                    }
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                Some(request) = self.requests.recv() => self.handle(request),
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                    if let Some(job) = self.queue.take(Instant::now()) {
                        self.start(job);
                    }
                }
                Some(ended) = self.workers.join_next() => self.finish(ended),
                released = quarantine.released() => released.into_iter().for_each(|domain| self.mark(domain)),
            }
        }
        self.workers.join_all().await;
    }

    /// Queues all domains, after the jobs on whose results they depend.
    async fn begin(&mut self) {
        self.change_count = self.host.membership.read(|replica| replica.change_count());
        let datapath = self.host.datapath.lock().await;
        self.upgrading_since = datapath.upgrade_pending_for().map(|waited| Instant::now() - waited);
        let mut domains = self.host.views.domains();
        domains.extend(datapath.domains());
        drop(datapath);
        self.initial_sync = InitialSync::new(domains.clone());
        for job in [Job::Vtep, Job::Encryption] {
            self.start(job);
            if let Some(ended) = self.workers.join_next().await {
                self.finish(ended);
            }
        }
        domains.into_iter().for_each(|domain| self.mark(domain));
    }

    fn handle(&mut self, request: Request) {
        let now = Instant::now();
        match request {
            Request::Run(job) => self.start(job),
            Request::CheckAll(installed) => self.check_all(installed),
            Request::Recompile(domain) => {
                if self.recompile_due < now {
                    self.recompile_due = now.max(self.recompile_due + RECOMPILE_INTERVAL);
                }
                self.needs.insert(domain.clone(), Need::Compile);
                self.queue.mark(Job::Domain(domain), self.recompile_due);
            }
            Request::Ping(reply) => match self.running.iter().find(|(_, running)| running.since + HUNG_JOB < now) {
                Some((job, _)) => tracing::error!(?job, "a job hangs"),
                None => _ = reply.send(()),
            },
        }
    }

    fn mark(&mut self, domain: DomainName) {
        self.queue.mark(Job::Domain(domain), Instant::now());
    }

    fn mark_host_jobs(&mut self) {
        self.queue.mark(Job::Vtep, Instant::now());
        self.queue.mark(Job::Encryption, Instant::now());
    }

    /// Queues the domains whose records have changed.
    fn mark_changed(&mut self) {
        let now = Instant::now();
        self.host.membership.read(|replica| {
            for scope in replica.changed_scopes(self.change_count) {
                if let Scope::Domain(domain) = scope {
                    self.queue.mark(Job::Domain(domain.clone()), now);
                }
            }
            self.change_count = replica.change_count();
        });
    }

    /// Queues all domains that have, or may have, state in the datapath.
    fn check_all(&mut self, installed: Vec<DomainName>) {
        self.mark_host_jobs();
        for domain in self.host.views.domains().into_iter().chain(installed) {
            if !self.domains.get(&domain).is_some_and(|state| state.is_idle) {
                self.needs.entry(domain.clone()).or_insert(Need::Check);
                self.mark(domain);
            }
        }
    }

    /// Queues the domains that a change of the cluster-wide inputs concerns, and those that it may repair.
    fn follow_inputs(&mut self) {
        let before = std::mem::replace(&mut self.inputs, self.host.views.inputs());
        if before == self.inputs {
            return;
        }
        let change = InputChange::between(&before, &self.inputs, &self.host.membership);
        let mut concerned = Vec::from_iter(self.host.applied.borrow().failures.keys().cloned());
        for (domain, state) in &mut self.domains {
            let Some(basis) = state.basis.take() else { continue };
            state.basis = change.apply(domain, basis);
            concerned.extend(state.basis.is_none().then(|| domain.clone()));
        }
        concerned.into_iter().for_each(|domain| self.mark(domain));
    }

    fn start(&mut self, job: Job) {
        if let Some(running) = self.running.get_mut(&job) {
            running.is_due_again = true;
            return;
        }
        let running = Running {
            since: Instant::now(),
            is_due_again: false,
        };
        self.running.insert(job.clone(), running);
        let mut state = DomainState::default();
        if let Job::Domain(domain) = &job {
            state = self.domains.remove(domain).unwrap_or_default();
            match self.needs.remove(domain) {
                Some(Need::Check) => state.needs_check = true,
                Some(Need::Compile) => (state.basis, state.is_idle) = (None, false),
                None => {}
            }
        }
        let host = self.host.clone();
        self.spawn(async move {
            let result = host.run_job(&job, &mut state).await;
            Some(Finished { job, state, result })
        });
    }

    fn spawn(&mut self, work: impl Future<Output = Option<Finished>> + Send + 'static) {
        let (runtime, abort, work) = (tokio::runtime::Handle::current(), self.abort.clone(), Box::pin(work));
        self.workers
            .spawn_blocking(move || runtime.block_on(abort.run_until_cancelled(work))?);
    }

    fn finish(&mut self, ended: Result<Option<Finished>, JoinError>) {
        let Finished { job, state, result } = match ended {
            Ok(Some(finished)) => finished,
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Ok(None) | Err(_) => return,
        };
        let now = Instant::now();
        if let Some(Running { since, is_due_again }) = self.running.remove(&job) {
            if now - since > SLOW_JOB {
                tracing::warn!(?job, took = ?(now - since), "a slow job delayed updates of the datapath");
            }
            if is_due_again {
                self.queue.schedule_by(job.clone(), now);
            }
        }
        if let Job::Domain(domain) = &job {
            self.keep_state(domain, state);
        }
        // Encryption reports its own result, and repeats too often to wake the watchers of the applied state.
        if job != Job::Encryption {
            self.record_result(&job, result.as_ref().err());
        }
        match result {
            Ok(again) => {
                self.queue.done(&job);
                again.inspect(|delay| self.queue.schedule_at(job, now + *delay));
            }
            Err(error) => {
                let again = self.queue.failed(job.clone(), now);
                tracing::warn!(?job, %error, ?again, "failed and will be tried again");
            }
        }
    }

    /// Takes a domain's state back, and repeats its pass if the inputs have outdated it meanwhile.
    fn keep_state(&mut self, domain: &DomainName, mut state: DomainState) {
        self.follow_inputs();
        if let Some(basis) = state.basis.take() {
            state.basis = basis.advance(domain, &self.inputs, &self.host.membership);
            if state.basis.is_none() {
                // It may also have overwritten the new owner of a VNI or an external address.
                self.check_all(vec![domain.clone()]);
            }
        }
        self.domains.insert(domain.clone(), state);
    }

    fn record_result(&mut self, job: &Job, error: Option<&String>) {
        self.initial_sync.record(job, error.is_none());
        let (started, unapplied) = (self.initial_sync.all_attempted(), self.initial_sync.unapplied());
        let may_cut_over = |since: Instant| self.initial_sync.may_cut_over(since.elapsed());
        let is_cutover_due = *job != Job::Cutover && self.upgrading_since.is_some_and(may_cut_over);
        self.host.applied.send_modify(|applied| {
            match (job, error) {
                (Job::Vtep, error) => applied.vtep_error = error.cloned(),
                (Job::Encryption | Job::Health, _) => {}
                (Job::Cutover, error) => applied.cutover_error = error.cloned(),
                (Job::Domain(domain), Some(error)) => drop(applied.failures.insert(domain.clone(), error.clone())),
                (Job::Domain(domain), None) => {
                    drop((applied.failures.remove(domain), applied.unapplied.remove(domain)))
                }
            }
            applied.started |= started;
            applied.is_cutting_over = is_cutover_due;
            if applied.unapplied.len() != unapplied.len() {
                applied.unapplied.clone_from(unapplied);
            }
        });
        if *job == Job::Cutover {
            self.upgrading_since.take_if(|_| error.is_none());
        } else if is_cutover_due {
            self.queue.mark(Job::Cutover, Instant::now());
        }
    }
}
