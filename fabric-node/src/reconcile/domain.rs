//! One pass over a domain: compiles it, applies the result and records what was applied.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use datapath::PortState;
use membership::id::Scope;
use overlay::name::{DomainName, EndpointName};
use tokio::time::Instant;

use super::announce::Announcer;
use super::applied::AppliedDomain;
use super::compile::{Compiler, Desired, Update};
use super::host::{Host, JobResult};
use super::inputs::Basis;
use super::local_ids::LocalIds;
use super::quarantine::{Attempt, Panicked};
use super::withdraw::{LocalFacts, OutdatedFact};
use crate::retained::Entry;

/// Timeout for applying one domain to the datapath.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Retry interval for a domain with a port whose interface or namespace is not ready.
const WAITING_PORT_RETRY: Duration = Duration::from_secs(2);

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
    Panicked(#[from] Panicked),
    #[error(transparent)]
    Datapath(datapath::Error),
}

/// The state of a domain's ports after an update.
type Ports = BTreeMap<EndpointName, PortState>;

impl From<datapath::Error> for ApplyError {
    fn from(error: datapath::Error) -> Self {
        match error {
            datapath::Error::Whole(_) => Self::NeedsFullState,
            other => Self::Datapath(other),
        }
    }
}

/// What one pass over a domain leaves for the next.
#[derive(Debug, Default)]
pub(super) struct DomainState {
    /// `None` if the next pass must compile the domain in full.
    pub(super) basis: Option<Basis>,
    /// Something other than the domain's records has changed, so the next pass must not be skipped.
    pub(super) needs_check: bool,
    /// It is known to have nothing in the datapath.
    pub(super) is_idle: bool,
    is_encrypted: bool,
    announcer: Announcer,
}

struct Pass<'a> {
    host: &'a Host,
    domain: &'a DomainName,
    state: &'a mut DomainState,
    number: u64,
    compiler: Compiler<'a>,
    attempt: Attempt,
}

impl Host {
    /// Compiles and applies a domain, unless it is quarantined because of earlier crashes.
    pub(super) async fn reconcile_domain(&self, domain: &DomainName, state: &mut DomainState) -> JobResult {
        let _alone = self.quarantine.isolate_suspect(domain).await;
        let root = self.views.root(&Scope::Domain(domain.clone()));
        let mut pass = Pass {
            host: self,
            domain,
            state,
            attempt: self.quarantine.begin(domain, root).map_err(|held| held.to_string())?,
            number: self.passes_started.fetch_add(1, Ordering::SeqCst) + 1,
            compiler: Compiler {
                views: &self.views,
                metrics: &self.metrics,
                domain,
            },
        };
        let result = pass.run().await;
        pass.attempt.finish(result.is_ok());
        result
    }
}

impl Pass<'_> {
    async fn run(&mut self) -> JobResult {
        if self.update_health_only().await.is_some() {
            return Ok(None);
        }
        let mut result = self.compile_and_apply().await;
        if matches!(result, Err(ApplyError::NeedsFullState)) {
            result = self.compile_and_apply().await;
        }
        self.host.applied.send_if_modified(|applied| {
            match &result {
                Err(ApplyError::Datapath(full @ datapath::Error::Full { .. })) => {
                    applied.excess.insert(self.domain.clone(), full.to_string())
                }
                _ => applied.excess.remove(self.domain),
            };
            // Watchers are notified of the pass's result anyway.
            false
        });
        let (mut desired, ports) = result.map_err(|error| error.to_string())?;
        self.state.needs_check = ports.values().any(|port| matches!(port, PortState::Waiting(_)));
        self.record(&mut desired, ports);
        // If this fails, only a full compilation finds the outdated facts again.
        self.withdraw_outdated(desired.outdated).await?;
        self.state.basis = self.compiler.finish(desired.update).and(desired.basis);
        // There is no notification when a namespace appears, so poll.
        Ok(self.state.needs_check.then_some(WAITING_PORT_RETRY))
    }

    /// Completes the pass without compiling if only health check results have changed.
    async fn update_health_only(&mut self) -> Option<()> {
        self.state.basis.as_ref().filter(|_| !self.state.needs_check)?;
        let root = self.compiler.skip_health_checks()?;
        self.host.program_health(self.domain).await.ok()?;
        self.host.applied.send_modify(|applied| {
            let applied = applied.domains.entry(self.domain.clone()).or_default();
            (applied.pass, applied.root) = (self.number, root);
        });
        Some(())
    }

    async fn compile_and_apply(&mut self) -> Result<(Desired, Ports), ApplyError> {
        let Self { host, domain, .. } = *self;
        let (basis, read_at) = (self.state.basis.take(), Instant::now());
        let mut desired = match self.attempt.catch_panic(|| self.compiler.compile_changes(basis?))? {
            Some(desired) => desired,
            None => {
                let evpn = host.datapath.lock().await.evpn_routes(domain);
                self.attempt.catch_panic(|| self.compiler.compile_all(evpn))?
            }
        };
        let is_decodable = desired
            .undecodable
            .take()
            .map(ApplyError::Undecodable)
            .map_or(Ok(()), Err);
        let mut ports = Ports::new();
        // With nothing installed, as after a reboot, the readable objects are applied once.
        if is_decodable.is_ok() || !host.datapath.lock().await.domains().contains(domain) {
            let applied = tokio::time::timeout(APPLY_TIMEOUT, self.apply(&mut desired.update, read_at)).await;
            ports = applied.map_err(|_| ApplyError::Timeout)??;
        }
        is_decodable.map(|()| (desired, ports))
    }

    async fn apply(&mut self, update: &mut Update, read_at: Instant) -> Result<Ports, datapath::Error> {
        let Self { host, domain, .. } = *self;
        let is_encrypted = update.forwarding().is_some_and(|wanted| !wanted.encryption.is_none());
        if is_encrypted != self.state.is_encrypted {
            host.encryptor.lock().await.set_domain(host, domain, is_encrypted).await;
            self.state.is_encrypted = is_encrypted;
        }
        host.rosters.update(domain, update);
        let health_version = host.add_health(update);
        let Some(wanted) = update.forwarding() else {
            return self.uninstall().await;
        };
        // A domain that was installed may still have connections, which an endpoint's next host fetches.
        if wanted.networks.is_empty() && (self.state.is_idle || !host.datapath.lock().await.may_have(domain)) {
            return self.uninstall().await;
        }
        self.state.is_idle = false;
        host.paths.set(domain, &wanted.hosts, &wanted.edge, wanted.encryption);
        let begun = Instant::now();
        let applied = match &*update {
            Update::Change(change) => host.datapath.apply_change(change, read_at).await?,
            _ => host.datapath.apply(wanted, read_at).await?,
        };
        self.publish(update, &applied.ports).await;
        host.metrics.record_apply(begun.elapsed(), applied.operations);
        if host.health_version() != health_version {
            host.program_health(domain).await?;
        }
        Ok(applied.ports)
    }

    async fn uninstall(&mut self) -> Result<Ports, datapath::Error> {
        if !self.state.is_idle {
            self.host
                .paths
                .set(self.domain, &BTreeMap::new(), &Default::default(), Default::default());
            self.publish(&Update::Remove, &Ports::new()).await;
            self.host.datapath.remove(self.domain).await?;
            self.state.is_idle = true;
        }
        Ok(Ports::new())
    }

    /// Tells the services and the local workloads of an update.
    async fn publish(&mut self, update: &Update, ports: &Ports) {
        let Self { host, domain, .. } = *self;
        let datapath = host.datapath.lock().await;
        let (domain_ids, edge) = (datapath.domain_ids(domain), datapath.edge(domain).unwrap_or_default());
        let port_ids = BTreeMap::from_iter(ports.iter().filter_map(|(endpoint, port)| match port {
            PortState::Programmed { ifindex, .. } => Some((endpoint, datapath.port_id(*ifindex)?)),
            PortState::Waiting(_) => None,
        }));
        drop(datapath);
        host.directory
            .update(domain, update, edge, |endpoint| port_ids.get(endpoint).copied());
        self.state
            .announcer
            .announce_changes(update, &host.directory, &host.sender);
        LocalIds::update(&host.local_ids, domain, domain_ids, update);
    }

    /// A deleted domain stays in the applied state while it has records, so that callers can wait for its deletion.
    fn record(&self, desired: &mut Desired, ports: Ports) {
        let is_collected = matches!(desired.update, Update::Remove) && !self.host.views.has_records(self.domain);
        self.host.applied.send_modify(|all| {
            let applied = all.domains.entry(self.domain.clone()).or_default();
            (applied.pass, applied.root, applied.ports) = (self.number, desired.root, ports);
            match &mut desired.update {
                Update::Remove if is_collected => drop(all.domains.remove(self.domain)),
                Update::Remove => applied.conditions.clear(),
                Update::Replace(wanted) => std::mem::swap(&mut applied.conditions, &mut wanted.conditions),
                Update::Change(change) => change.update_conditions(&mut applied.conditions),
            }
        });
    }

    /// Withdraws this host's facts about endpoints that moved to another host, were deleted or were detached. Each fact
    /// is checked again first: the endpoint may have been recreated or reattached while the datapath removed its port.
    async fn withdraw_outdated(&self, mut outdated: Vec<OutdatedFact>) -> Result<(), String> {
        let (domain, membership) = (self.domain, &self.host.membership);
        let (scope, here) = (Scope::Domain(domain.clone()), membership.id());
        let ports = membership.read(|replica| {
            let own = LocalFacts {
                replica,
                scope: &scope,
                here,
            };
            outdated.retain(|fact| own.is_still_outdated(fact));
            Vec::from_iter(outdated.iter().filter_map(|fact| own.deleted_port(fact)))
        });
        for (name, port) in ports {
            let retained = Entry {
                deleted: Some(membership.stamp()),
                addresses: Vec::new(),
                port: Some(port),
            };
            self.host.retained.update(domain, name, |entry| *entry = retained);
        }
        let writes = Vec::from_iter(outdated.into_iter().map(|fact| (fact.write, fact.version)));
        if writes.is_empty() {
            return Ok(());
        }
        for (write, _) in &writes {
            tracing::info!(%domain, endpoint = %write.key.name, "attached elsewhere, deleted or detached: withdrawing the local attachment");
        }
        self.host.retained.save_or_warn();
        let written = membership.replace_facts(scope, writes).await;
        written.map(drop).map_err(|error| error.to_string())
    }
}

/// The reason why each waiting port is not programmed, by endpoint.
pub(crate) fn waiting_ports(applied_domain: &AppliedDomain) -> BTreeMap<String, String> {
    let waits = applied_domain.ports.iter().filter_map(|(endpoint, port)| match port {
        PortState::Waiting(why) => Some((endpoint.to_string(), why.clone())),
        PortState::Programmed { .. } => None,
    });
    waits.collect()
}
