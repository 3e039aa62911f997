//! Finds the domains whose objects a watch must read again.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use membership::id::{Label, Scope};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use crate::context::Context;
use crate::reconcile::applied::AppliedState;

/// How long a change waits for the reconciler, so that an object and its conditions arrive in one event.
const RECONCILE_TIMEOUT: Duration = Duration::from_millis(250);

/// A position in the replica's changes and in the reconciler's passes.
struct Follower {
    context: Context,
    changes: broadcast::Receiver<Scope>,
    applied: watch::Receiver<AppliedState>,
    change_count: u64,
    pass: u64,
}

/// Yields all domains, and from then on those that have changed since the previous item.
pub(crate) fn changed_domains(context: &Context) -> BoxStream<'static, BTreeSet<Label>> {
    let follower = Follower {
        context: context.clone(),
        changes: context.membership.changes(),
        applied: context.reconcile.applied(),
        change_count: context.membership.read(|replica| replica.change_count()),
        pass: context.reconcile.passes_started().saturating_sub(1),
    };
    let changed = stream::unfold(follower, |mut follower| async move {
        Some((follower.next().await?, follower))
    });
    stream::iter([context.views.domains()]).chain(changed).boxed()
}

impl Follower {
    /// Returns `None` when the node shuts down.
    async fn next(&mut self) -> Option<BTreeSet<Label>> {
        loop {
            let mut domains = self.written();
            let targets = Vec::from_iter(domains.iter().map(|it| (it, self.context.target(it))));
            let is_reconciled = |state: &AppliedState| targets.iter().all(|(it, target)| state.reached(it, *target));
            // A domain that fails to apply never gets there.
            drop(tokio::time::timeout(RECONCILE_TIMEOUT, self.applied.wait_for(is_reconciled)).await);
            domains.extend(self.reconciled());
            if !domains.is_empty() {
                return Some(domains);
            }
            tokio::select! {
                change = self.changes.recv() => if change == Err(RecvError::Closed) {
                    return None;
                },
                changed = self.applied.changed() => changed.ok()?,
            }
        }
    }

    /// The domains whose records have changed since the last call.
    fn written(&mut self) -> BTreeSet<Label> {
        self.context.membership.read(|replica| {
            let since = std::mem::replace(&mut self.change_count, replica.change_count());
            let domains = replica.changed_scopes(since).filter_map(|scope| match scope {
                Scope::Domain(domain) => Some(domain.clone()),
                Scope::System => None,
            });
            domains.collect()
        })
    }

    /// The domains that the reconciler has applied since the last call.
    fn reconciled(&mut self) -> Vec<Label> {
        let (applied, since) = (self.applied.borrow_and_update(), self.pass);
        let newer = applied.domains.iter().filter(|(_, it)| it.pass > since);
        self.pass = newer.clone().map(|(_, it)| it.pass).max().unwrap_or(since);
        newer.map(|(domain, _)| domain.clone()).collect()
    }
}
