//! Finds the domains whose objects a watch must read again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use membership::id::{Label, Scope};
use membership::record::Key;
use overlay::object::Kind;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

use crate::api::backend::ChangedDomains;
use crate::changes::{ChangeCursor, endpoint_of};
use crate::context::Context;
use crate::reconcile::applied::AppliedState;

/// How long a change waits for the reconciler, so that an object and its conditions arrive in one event.
const RECONCILE_TIMEOUT: Duration = Duration::from_millis(250);

/// A position in the replica's changes and in the reconciler's passes.
struct Follower {
    context: Context,
    changes: broadcast::Receiver<Scope>,
    applied: watch::Receiver<AppliedState>,
    cursor: ChangeCursor,
    pass: u64,
}

/// Yields all domains, and from then on those that have changed since the previous item.
pub(crate) fn changed_domains(context: &Context) -> BoxStream<'static, ChangedDomains> {
    let mut follower = Follower {
        context: context.clone(),
        changes: context.membership.changes(),
        applied: context.reconcile.applied(),
        cursor: ChangeCursor::default(),
        pass: context.reconcile.passes_started().saturating_sub(1),
    };
    let all = follower.written();
    let changed = stream::unfold(follower, |mut follower| async move {
        Some((follower.next().await?, follower))
    });
    stream::iter([all]).chain(changed).boxed()
}

impl Follower {
    /// Returns `None` when the node shuts down.
    async fn next(&mut self) -> Option<ChangedDomains> {
        loop {
            let mut domains = self.written();
            let targets = Vec::from_iter(domains.keys().map(|it| (it, self.context.target(it))));
            let is_reconciled = |state: &AppliedState| targets.iter().all(|(it, target)| state.reached(it, *target));
            // A domain that fails to apply never gets there.
            drop(tokio::time::timeout(RECONCILE_TIMEOUT, self.applied.wait_for(is_reconciled)).await);
            for domain in self.reconciled() {
                domains.entry(domain).or_default();
            }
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
    fn written(&mut self) -> ChangedDomains {
        self.context.membership.read(|replica| {
            let domains = self.cursor.advance(replica).filter_map(|(scope, keys)| match scope {
                Scope::Domain(domain) => Some((domain.clone(), keys.as_ref().and_then(changed_objects))),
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

/// The objects that these keys are about, or `None` if one of them may matter to many others.
fn changed_objects(keys: &BTreeSet<Key>) -> Option<BTreeMap<Kind, BTreeSet<Label>>> {
    let mut objects = BTreeMap::<_, BTreeSet<_>>::new();
    for key in keys {
        let object = Kind::of_key(key).filter(|(kind, _)| matches!(kind, Kind::SecurityPolicy | Kind::LoadBalancer));
        let (kind, name) = object.or_else(|| Some((Kind::Endpoint, endpoint_of(key)?)))?;
        objects.entry(kind).or_default().insert(name);
    }
    Some(objects)
}
