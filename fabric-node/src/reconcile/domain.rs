//! One pass over a domain: compiles it, applies the result and records what was applied.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use datapath::PortState;
use membership::id::Scope;
use overlay::forwarding::Change;
use overlay::name::{DomainName, EndpointName};
use tokio::time::Instant;

use super::Reconciler;
use super::applied::AppliedDomain;
use super::incremental::{Desired, Update};
use super::local_ids::LocalIds;
use super::quarantine::Attempt;
use super::queue::Job;
use super::withdraw::{LocalFacts, OutdatedFact};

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

impl Reconciler {
    /// Compiles and applies a domain, unless it is quarantined because of earlier crashes.
    pub(super) async fn reconcile_domain(&mut self, domain: &DomainName) -> Result<(), String> {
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
    pub(super) fn install_if_idle(&mut self, domain: &DomainName) -> Result<(), datapath::Error> {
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
}

pub(super) fn is_waiting(port: &PortState) -> bool {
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
