//! Handles to the parts of a running node, and waiting until it has applied a write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use datapath::Datapath;
use membership::id::{Label, NodeId, Scope};
use membership::service::{Liveness, Mark, Membership};
use overlay::name::DomainName;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::api::reports::Report;
use crate::api::types::error::ApiError;
use crate::packages::Packages;
use crate::reconcile::Handle;
use crate::reconcile::applied::{AppliedState, Target};
use crate::reconcile::views::ViewReader;

/// The replica, the datapath and the package store of this node.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) membership: Membership,
    pub(crate) views: ViewReader,
    pub(crate) reconcile: Handle,
    pub(crate) packages: Packages,
    /// Each host's last report of its gateways, and when it arrived.
    pub(crate) gateway_reports: Arc<Mutex<BTreeMap<NodeId, GatewayReports>>>,
}

pub(crate) type GatewayReports = (Instant, Arc<[Report]>);

impl Context {
    /// Waits until the writes that `marks` identify are applied on this host. Returns false at the deadline.
    pub(crate) async fn await_applied(&self, marks: &[Mark], deadline: Instant) -> bool {
        let wait = async {
            for mark in marks {
                self.await_replicated(mark).await;
                let (Mark::Facts { scope, .. } | Mark::Intents { scope, .. }) = mark;
                if let Scope::Domain(domain) = scope {
                    self.await_target(domain, self.target(domain)).await;
                }
            }
        };
        tokio::time::timeout_at(deadline, wait).await.is_ok()
    }

    /// The target that stands for the domain's current records in the replica.
    pub(crate) fn target(&self, domain: &DomainName) -> Target {
        let root = self.views.root(&Scope::Domain(domain.clone()));
        Target {
            root,
            passes_started: self.reconcile.passes_started(),
        }
    }

    /// The hosts that are involved in a domain, plus this one.
    pub(crate) fn hosts(&self, domain: &Label) -> BTreeSet<NodeId> {
        let mut hosts = self.views.involved_hosts(domain);
        hosts.insert(self.membership.id());
        hosts
    }

    /// The other nodes that have not been declared dead.
    pub(crate) fn live_peers(&self) -> Vec<NodeId> {
        let members = self.membership.members().into_iter();
        members
            .filter(|member| member.liveness != Liveness::Dead && member.id != self.membership.id())
            .map(|member| member.id)
            .collect()
    }

    /// Writes a package to disk, and retries the chain steps whose package was missing.
    pub(crate) async fn store_package(&self, bytes: Vec<u8>) -> Result<(), ApiError> {
        let packages = self.packages.clone();
        let stored = tokio::task::spawn_blocking(move || packages.put(&bytes))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        stored.map_err(|error| ApiError::internal(format!("cannot store the package: {error}")))?;
        Ok(self.reconcile.with_datapath(Datapath::retry_packages).await?)
    }

    async fn await_replicated(&self, mark: &Mark) {
        let mut changes = self.membership.changes();
        while !self.membership.holds(mark) {
            match changes.recv().await {
                Ok(_) | Err(RecvError::Lagged(_)) => {}
                // The node is shutting down. The caller gives up at its deadline.
                Err(RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    async fn await_target(&self, domain: &DomainName, target: Target) {
        let mut applied = self.reconcile.applied();
        let is_deleted = |state: &AppliedState| !state.domains.contains_key(domain) && !self.views.has_records(domain);
        let reached = applied.wait_for(|state| state.reached(domain, target) || is_deleted(state));
        if reached.await.is_err() {
            // The node is shutting down.
            std::future::pending::<()>().await;
        }
    }
}
