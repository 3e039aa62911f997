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
use overlay::cluster::Cluster;
use overlay::name::{DomainName, EndpointName};
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use self::announce::Announcer;
use self::applied::{Force, InForce};
use self::directory::Directory;
use self::handle::{ANSWER_MAX, Question};
pub(crate) use self::handle::{FunctionFile, Handle};
use self::incremental::{Following, Order, Wanted};
use self::initial_sync::First;
use self::local_ids::LocalIds;
use self::paths::Wish;
use self::quarantine::{Quarantine, UnderWay};
use self::queue::{Agenda, Job};
use self::views::Sight;
use self::withdraw::{Outdated, Own};
use crate::config::resolve::Addresses;
use crate::metrics::Work;

pub(crate) mod announce;
pub(crate) mod applied;
pub(crate) mod directory;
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
const APPLY_MAX: Duration = Duration::from_secs(30);
/// Retry interval for a domain with a port whose interface or namespace is not ready.
const WAITING_AGAIN: Duration = Duration::from_secs(2);
/// Capacity of the query channel.
const QUESTIONS: usize = 64;
/// Limit on concurrent binding checks, which run in tasks of their own.
const CHECKS: usize = 8;
const APPLIANCE_PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Why a domain was not applied.
#[derive(Debug, thiserror::Error)]
enum Stopped {
    /// The datapath rejected an incremental change and needs the full state.
    #[error("it needs a full update")]
    Whole,
    #[error("the datapath took longer than {} s", APPLY_MAX.as_secs())]
    Late,
    /// Applying the domain would treat this object as deleted.
    #[error("cannot decode {0}: the installed state is kept until the node is upgraded or the object is applied again")]
    Undecodable(String),
    #[error(transparent)]
    Datapath(datapath::Error),
}

/// The state of a domain's ports after an update.
type Done = Result<BTreeMap<EndpointName, PortState>, Stopped>;

impl From<datapath::Error> for Stopped {
    fn from(error: datapath::Error) -> Self {
        match error {
            datapath::Error::Whole(_) => Self::Whole,
            other => Self::Datapath(other),
        }
    }
}

/// The task that keeps the datapath in sync with the replica.
pub(crate) struct Reconciler {
    membership: Membership,
    sight: Sight,
    datapath: Datapath,
    paths: Wish,
    addresses: Addresses,
    port: u16,
    agenda: Agenda,
    first: First,
    cluster: Arc<Cluster>,
    following: Following,
    questions: mpsc::Receiver<Question>,
    force: watch::Sender<Force>,
    begun: Arc<AtomicU64>,
    work: Work,
    checks: Arc<Semaphore>,
    quarantine: Quarantine,
    directory: Directory,
    announcer: Announcer,
    /// Hosts whose path is down.
    unreachable: health::Unreachable,
}

impl Reconciler {
    /// Creates the task for an open datapath. [`Self::run`] drives it.
    pub(crate) fn new(
        sight: Sight,
        membership: Membership,
        (datapath, paths, announcer): (Datapath, Wish, Announcer),
        addresses: Addresses,
        port: u16,
        (work, quarantine): (Work, Quarantine),
    ) -> (Self, Handle) {
        let (sender, questions) = mpsc::channel(QUESTIONS);
        let (force, seen) = watch::channel(Force::default());
        let begun = Arc::new(AtomicU64::new(0));
        let handle = Handle {
            questions: sender,
            force: seen,
            begun: begun.clone(),
            directory: Directory::default(),
        };
        let (agenda, first, cluster, following) = Default::default();
        (
            Self {
                membership,
                sight,
                datapath,
                paths,
                addresses,
                port,
                agenda,
                first,
                cluster,
                following,
                questions,
                force,
                begun,
                work,
                checks: Arc::new(Semaphore::new(CHECKS)),
                directory: handle.directory.clone(),
                announcer,
                quarantine,
                unreachable: health::Unreachable::default(),
            },
            handle,
        )
    }

    /// Runs until stopped, and leaves the datapath programmed. No source of work can starve another, and none
    /// interrupts another.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut changes = self.membership.changes();
        self.mark_everything();
        self.first = First::of(self.known_domains());
        let quarantine = self.quarantine.clone();
        let mut probes = tokio::time::interval(APPLIANCE_PROBE_INTERVAL);
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let next = self.agenda.next();
            tokio::select! {
                () = stop.cancelled() => return,
                change = changes.recv() => match change {
                    Ok(Scope::Domain(domain)) => self.agenda.mark(Job::Domain(domain), Instant::now()),
                    Ok(Scope::System) | Err(broadcast::error::RecvError::Lagged(_)) => self.mark_everything(),
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                Some(question) = self.questions.recv() => self.answer(question),
                () = sleep_until(next) => self.work().await,
                () = self.datapath.events_pending() => {
                    if self.datapath.handle_events().await {
                        self.mark_everything();
                    }
                }
                _ = probes.tick(), if self.datapath.has_appliances() => {
                    if let Err(error) = self.datapath.probe_appliances() {
                        tracing::warn!(%error, "cannot probe appliances");
                    }
                }
                released = quarantine.released() => for domain in released {
                    self.agenda.mark(Job::Domain(domain), Instant::now());
                },
            }
        }
    }

    fn mark_everything(&mut self) {
        let now = Instant::now();
        self.agenda.mark(Job::Vtep, now);
        self.following.invalidate();
        for domain in self.known_domains() {
            self.agenda.mark(Job::Domain(domain), now);
        }
    }

    /// The domains in the replica, and those still installed in the datapath.
    fn known_domains(&self) -> BTreeSet<DomainName> {
        let mut domains = self.sight.domains();
        domains.extend(self.datapath.domains());
        domains
    }

    fn answer(&mut self, question: Question) {
        // Send errors are ignored: the caller may have timed out.
        match question {
            Question::Unreachable(hosts) => self.set_unreachable(hosts),
            Question::Run(run) => run(&mut self.datapath),
            Question::Status(to) => drop(to.send(self.datapath.status())),
            Question::Check(domain, endpoint, binding, to) => {
                // Without a permit the reply channel is dropped, which the caller reports as "busy".
                if let Ok(permit) = self.checks.clone().try_acquire_owned() {
                    let check = tokio::time::timeout(ANSWER_MAX, self.datapath.check(&domain, &endpoint, &binding));
                    tokio::spawn(async move {
                        let told = match check.await {
                            Ok(told) => told.map_err(|error| error.to_string()),
                            Err(_) => Err("the kernel does not answer".to_owned()),
                        };
                        drop((to.send(told), permit));
                    });
                }
            }
            Question::Functions(to) => drop(to.send(self.datapath.functions())),
            Question::LoadFunction(file, to) => {
                let datapath = &mut self.datapath;
                let loaded = datapath.load_function(&file.domain, &file.name, file.hook, &file.path, file.fail);
                drop(to.send(loaded));
            }
            Question::RemoveFunction(domain, name, to) => {
                drop(to.send(self.datapath.remove_function(&domain, &name)));
            }
        }
    }

    /// Runs one job that is due.
    async fn work(&mut self) {
        let Some(job) = self.agenda.take(Instant::now()) else {
            return;
        };
        let result = match &job {
            Job::Vtep => self.publish_vtep().await,
            Job::TakeOver => self.take_over(),
            Job::Domain(domain) => self.bring_into_force(domain).await,
        };
        self.note(&job, result.as_ref().err());
        let waits = self.datapath.upgrade_pending_for();
        if job != Job::TakeOver && waits.is_some_and(|waits| self.first.may_take_over(waits)) {
            self.agenda.mark(Job::TakeOver, Instant::now());
        }
        match result {
            Ok(()) => self.agenda.done(&job),
            Err(error) => {
                let again = self.agenda.failed(job.clone(), Instant::now());
                tracing::warn!(?job, %error, ?again, "failed and will be tried again");
            }
        }
    }

    fn take_over(&mut self) -> Result<(), String> {
        let without = self.first.unapplied();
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
            &self.sight,
            &self.datapath,
            &self.addresses,
            self.port,
        )
        .await;
        if let Some(rest) = published.map_err(|error| error.to_string())? {
            self.agenda.later(Job::Vtep, Instant::now() + rest);
        }
        Ok(())
    }

    /// Compiles and applies a domain, unless it is quarantined because of earlier crashes.
    async fn bring_into_force(&mut self, domain: &DomainName) -> Result<(), String> {
        let root = self.sight.root(&Scope::Domain(domain.clone()));
        let begun = self.quarantine.begin(domain, root);
        let mut under_way = begun.map_err(|held| held.to_string())?;
        let brought = self.bring(domain, &mut under_way).await;
        under_way.over(brought.is_ok());
        brought
    }

    async fn bring(&mut self, domain: &DomainName, under_way: &mut UnderWay) -> Result<(), String> {
        let pass = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        if self.health_pass(domain, pass).is_some() {
            return Ok(());
        }
        let (mut wanted, mut done) = self.pass(domain, under_way).await?;
        if matches!(done, Err(Stopped::Whole)) {
            self.following.forget(domain);
            (wanted, done) = self.pass(domain, under_way).await?;
        }
        let ports = match done {
            Ok(ports) => ports,
            Err(stopped) => {
                self.following.forget(domain);
                return Err(stopped.to_string());
            }
        };
        if ports.values().any(is_waiting) {
            // There is no notification when a namespace appears, so poll.
            self.agenda
                .later(Job::Domain(domain.clone()), Instant::now() + WAITING_AGAIN);
        }
        let gone = matches!(wanted.order, Order::Remove);
        self.force.send_modify(|force| {
            let in_force = force.domains.entry(domain.clone()).or_default();
            (in_force.pass, in_force.root, in_force.ports) = (pass, wanted.root, ports);
            match wanted.order {
                Order::Remove => in_force.conditions.clear(),
                Order::Whole(wanted) => in_force.conditions = wanted.conditions,
                Order::Change(change) => change.update_conditions(&mut in_force.conditions),
            }
        });
        if gone {
            self.forget_if_nothing_is_left(domain);
        }
        let corrected = self.correct(domain, wanted.outdated).await;
        // Only a full compilation would find the outdated facts again.
        corrected.inspect_err(|_| self.following.forget(domain))
    }

    /// Compiles a domain and applies the result. A panic in the compiler is returned as an error.
    async fn pass(&mut self, domain: &DomainName, under_way: &mut UnderWay) -> Result<(Wanted, Done), String> {
        let here = self.membership.id();
        let found = under_way.contain(|| self.following.find(&self.sight, domain, here, &self.work));
        let mut wanted = found.map_err(|panicked| {
            self.following.forget(domain);
            panicked.to_string()
        })?;
        if wanted.cluster != self.cluster {
            // VTEPs, node names and VNIs affect every domain.
            self.cluster = wanted.cluster.clone();
            self.mark_everything();
        }
        // With nothing installed, as after a reboot, the readable objects are applied once.
        if let Some(object) = wanted.undecodable.clone()
            && self.datapath.domains().contains(domain)
        {
            return Ok((wanted, Err(Stopped::Undecodable(object))));
        }
        self.add_health(&mut wanted.order);
        let done = tokio::time::timeout(APPLY_MAX, self.obey(domain, &wanted.order)).await;
        let done = match done {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(ports)) => wanted
                .undecodable
                .clone()
                .map(Stopped::Undecodable)
                .map_or(Ok(ports), Err),
            Err(_) => Err(Stopped::Late),
        };
        Ok((wanted, done))
    }

    /// Applies an update to the datapath and returns the state of the domain's ports.
    async fn obey(
        &mut self,
        domain: &DomainName,
        order: &Order,
    ) -> Result<BTreeMap<EndpointName, PortState>, datapath::Error> {
        let begun = Instant::now();
        let applied = match order {
            Order::Remove => {
                self.paths.want(domain, &BTreeMap::new());
                self.directory.update(domain, order, |_| None);
                LocalIds::update(&self.directory, &self.datapath, domain, order);
                self.announcer.applied(domain, order, &self.directory);
                return self.datapath.remove(domain).await.map(|()| BTreeMap::new());
            }
            Order::Whole(wanted) => {
                self.paths.want(domain, &wanted.hosts);
                self.datapath.apply(wanted).await?
            }
            Order::Change(change) => {
                self.paths.want(domain, &change.forwarding.hosts);
                self.datapath.apply_change(change).await?
            }
        };
        self.directory
            .update(domain, order, |endpoint| match applied.ports.get(endpoint)? {
                PortState::Programmed { ifindex, .. } => self.datapath.port_id(*ifindex),
                PortState::Waiting(_) => None,
            });
        self.announcer.applied(domain, order, &self.directory);
        LocalIds::update(&self.directory, &self.datapath, domain, order);
        self.work.applied(begun.elapsed(), applied.operations);
        if applied.operations > 0 {
            tracing::debug!(%domain, operations = applied.operations, "applied");
        }
        Ok(applied.ports)
    }

    /// A deleted domain stays in the applied state while it has records, so that callers can wait for its deletion.
    fn forget_if_nothing_is_left(&self, domain: &DomainName) {
        if !self.sight.domains().contains(domain) {
            self.force.send_modify(|force| {
                force.domains.remove(domain);
            });
        }
    }

    /// Withdraws this host's facts about endpoints that moved to another host, were deleted or were detached. Each fact
    /// is checked again first: the endpoint may have been recreated or reattached while the datapath removed its port.
    async fn correct(&self, domain: &DomainName, outdated: Vec<Outdated>) -> Result<(), String> {
        let (scope, here) = (Scope::Domain(domain.clone()), self.membership.id());
        let stands = |word: &Outdated| {
            self.membership.read(|replica| {
                let own = Own {
                    replica,
                    scope: &scope,
                    here,
                };
                own.is_still(word)
            })
        };
        let outdated = outdated.into_iter().filter(stands);
        let writes: Vec<_> = outdated.map(|word| (word.write, word.said)).collect();
        if writes.is_empty() {
            return Ok(());
        }
        for (write, _) in &writes {
            tracing::info!(%domain, endpoint = %write.key.name, "attached elsewhere, deleted or detached: withdrawing the local attachment");
        }
        let written = self.membership.replace_facts(scope, writes).await;
        written.map(drop).map_err(|error| error.to_string())
    }

    fn note(&mut self, job: &Job, error: Option<&String>) {
        self.first.note(job, error.is_none());
        let (started, unapplied) = (self.first.is_tried(), self.first.unapplied().clone());
        self.force.send_modify(|force| {
            match (job, error) {
                (Job::Vtep, error) => force.vtep = error.cloned(),
                (Job::TakeOver, error) => force.take_over = error.cloned(),
                (Job::Domain(domain), Some(error)) => drop(force.failures.insert(domain.clone(), error.clone())),
                (Job::Domain(domain), None) => drop(force.failures.remove(domain)),
            }
            force.started |= started;
            force.unapplied = unapplied;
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
pub(crate) fn waiting(in_force: &InForce) -> BTreeMap<String, String> {
    let waits = in_force.ports.iter().filter_map(|(endpoint, port)| match port {
        PortState::Waiting(why) => Some((endpoint.to_string(), why.clone())),
        PortState::Programmed { .. } => None,
    });
    waits.collect()
}
