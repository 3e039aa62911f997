//! Waits until a write is applied here and on other hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use membership::id::{Label, NodeId, Scope};
use membership::service::{Liveness, Mark, Member, Membership};
use overlay::name::DomainName;
use tokio::time::Instant;

use super::Handle;
use super::applied::{Force, Target};

use super::views::Sight;
use super::wire::{self, Request, Response};
use crate::api::types::Programmed;
use crate::packages::Packages;

/// The part of the timeout that is reserved for the RPC's round trip.
const TRAVEL: Duration = Duration::from_millis(50);

/// Waits for writes to be applied to the datapath, and calls other nodes.
#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    pub(crate) membership: Membership,
    pub(crate) sight: Sight,
    pub(crate) reconcile: Handle,
    pub(crate) packages: Packages,
}

pub(crate) fn scope(mark: &Mark) -> &Scope {
    match mark {
        Mark::Facts { scope, .. } | Mark::Intents { scope, .. } => scope,
    }
}

impl Waiter {
    /// Waits until the writes that `marks` identify are applied on this host. Returns false at the deadline.
    pub(crate) async fn here(&self, marks: &[Mark], deadline: Instant) -> bool {
        let wait = async {
            for mark in marks {
                self.held(mark).await;
                if let Scope::Domain(domain) = scope(mark) {
                    self.obeyed(domain, self.target(domain)).await;
                }
            }
        };
        tokio::time::timeout_at(deadline, wait).await.is_ok()
    }

    /// The target that stands for the domain's current records in the replica.
    pub(crate) fn target(&self, domain: &DomainName) -> Target {
        let root = self.sight.root(&Scope::Domain(domain.clone()));
        Target {
            root,
            begun: self.reconcile.begun(),
        }
    }

    async fn held(&self, mark: &Mark) {
        let mut changes = self.membership.changes();
        while !self.membership.holds(mark) {
            match changes.recv().await {
                Ok(_) | Err(tokio::sync::broadcast::error::RecvError::Lagged(_)) => {}
                // The node is shutting down. The caller gives up at its deadline.
                Err(tokio::sync::broadcast::error::RecvError::Closed) => std::future::pending().await,
            }
        }
    }

    async fn obeyed(&self, domain: &DomainName, target: Target) {
        let mut force = self.reconcile.force();
        let is_forgotten =
            |force: &Force| !force.domains.contains_key(domain) && !self.sight.domains().contains(domain);
        let obeyed = force.wait_for(|force| force.reached(domain, target) || is_forgotten(force));
        if obeyed.await.is_err() {
            // The node is shutting down.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until `hosts`, which may include this one, have applied the writes that `marks` identify, or until the
    /// deadline.
    pub(crate) async fn everywhere(&self, marks: &[Mark], hosts: &BTreeSet<NodeId>, deadline: Instant) -> Programmed {
        let members = self.membership.members();
        let asked = hosts.iter().map(|host| {
            let member = members.iter().find(|member| member.id == *host);
            self.on_host(marks, *host, member, deadline)
        });
        let mut programmed = Programmed::default();
        for (name, state) in join_all(asked).await {
            let list = match state {
                State::Programmed => &mut programmed.hosts,
                State::Pending => &mut programmed.pending,
                State::Unreachable => &mut programmed.unreachable,
            };
            list.push(name);
        }
        for list in [
            &mut programmed.hosts,
            &mut programmed.pending,
            &mut programmed.unreachable,
        ] {
            list.sort();
        }
        programmed
    }

    async fn on_host(
        &self,
        marks: &[Mark],
        host: NodeId,
        member: Option<&Member>,
        deadline: Instant,
    ) -> (String, State) {
        let name = member.map_or_else(|| host.to_string(), |member| member.record.name.to_string());
        // A suspect node may still reply, and the call fails at once if there is no connection.
        let reachable = member.is_some_and(|member| member.liveness != Liveness::Dead);
        let state = if host == self.membership.id() {
            if self.here(marks, deadline).await {
                State::Programmed
            } else {
                State::Pending
            }
        } else if !reachable {
            State::Unreachable
        } else {
            self.ask(marks, host, deadline).await
        };
        (name, state)
    }

    async fn ask(&self, marks: &[Mark], host: NodeId, deadline: Instant) -> State {
        let left = deadline.saturating_duration_since(Instant::now());
        let millis = u32::try_from(left.saturating_sub(TRAVEL).as_millis()).unwrap_or(u32::MAX);
        let Ok(request) = wire::encode(&Request::AwaitProgrammed {
            marks: marks.to_vec(),
            millis,
        }) else {
            return State::Pending;
        };
        match self.membership.call(host, request, left).await {
            Ok(answer) => match wire::decode(&answer) {
                Ok(Response::Programmed) => State::Programmed,
                Ok(_) | Err(_) => State::Pending,
            },
            Err(membership::service::CallError::NotConnected(_)) => State::Unreachable,
            Err(error) => {
                tracing::debug!(%host, %error, "no confirmation that the change is applied");
                State::Pending
            }
        }
    }

    /// The hosts that are involved in a domain, plus this one.
    pub(crate) fn hosts(&self, domain: &Label) -> BTreeSet<NodeId> {
        let view = self.sight.read(domain).view;
        let mut hosts = view.map(|it| it.involved_hosts()).unwrap_or_default();
        hosts.insert(self.membership.id());
        hosts
    }

    /// The other nodes that have not been declared dead.
    pub(crate) fn live_peers(&self) -> Vec<NodeId> {
        let members = self.membership.members().into_iter();
        members
            .filter(|it| it.liveness != Liveness::Dead && it.id != self.membership.id())
            .map(|it| it.id)
            .collect()
    }

    /// Sends a request to any host, including this one.
    pub(crate) async fn call(&self, host: NodeId, request: Request, timeout: Duration) -> Result<Response, String> {
        if host == self.membership.id() {
            return self.answer(request).await.map_err(|error| error.message);
        }
        let request = wire::encode(&request).map_err(|error| error.to_string())?;
        let answer = self
            .membership
            .call(host, request, timeout)
            .await
            .map_err(|error| error.to_string())?;
        wire::decode(&answer).map_err(|error| error.to_string())
    }
}

enum State {
    Programmed,
    Pending,
    Unreachable,
}
