//! Attaches each endpoint whose `binding` names this host while its interface exists, and detaches it otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use membership::id::{Label, Scope};
use membership::record::{Body, Key};
use membership::replica::Replica;
use membership::service::FactWrite;
use overlay::fact::{Attachment, Binding, Content as _};
use overlay::object::endpoint::NodeBinding;
use overlay::object::{Kind, Spec};
use overlay::view::workload::{Bound, Standby};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::attach::{self, Cause};
use super::binding::{check_interface, describe};
use super::link_events::LinkEvents;
use super::local::LocalEndpoints;
use super::placement::bound_to;
use super::{detach, standby};
use crate::api::types::Release;
use crate::api::types::error::ApiError;
use crate::changes::{ChangeCursor, endpoint_of};

/// The endpoints that are attached or detached at the same time.
const CONCURRENT_MAX: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A domain and an endpoint in it.
type EndpointId = (Label, Label);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Action {
    Attach {
        binding: Binding,
        /// Distinguishes an interface that was created again, so that a failed attach is retried at once.
        ifindex: u32,
        standby: bool,
    },
    Release,
}

/// An endpoint that is bound to this host, or was and is not released yet.
#[derive(Debug, Default)]
struct Tracked {
    /// `None` if it no longer names this host.
    binding: Option<NodeBinding>,
    is_running: bool,
    /// The last action, if it failed, and when to repeat it.
    failed: Option<(Action, Instant)>,
}

struct Binder {
    local: Arc<LocalEndpoints>,
    node_name: String,
    cursor: ChangeCursor,
    tracked: BTreeMap<EndpointId, Tracked>,
    /// The tracked endpoints that may need an action.
    dirty: BTreeSet<EndpointId>,
}

/// Refuses a manual attach or detach, which the binding would undo.
pub(super) fn refuse_if_bound(local: &LocalEndpoints, domain: &Label, name: &Label) -> Result<(), ApiError> {
    let scope = Scope::Domain(domain.clone());
    let body = local.membership.read(|replica| stored_body(replica, &scope, name));
    match body.as_ref().and_then(binding_of) {
        None => Ok(()),
        Some(bound) => Err(ApiError::refused(format!(
            "{domain}/{name} is bound to {} on {}; change its spec.binding instead",
            describe(&target(&bound)),
            bound.node
        ))),
    }
}

/// Runs until stopped.
pub(crate) async fn run(local: Arc<LocalEndpoints>, stop: CancellationToken) {
    if let Some(Err(error)) = stop.run_until_cancelled(follow(local)).await {
        tracing::error!(%error, "cannot follow this host's interfaces");
    }
}

async fn follow(local: Arc<LocalEndpoints>) -> std::io::Result<()> {
    let (links, mut changes) = (LinkEvents::subscribe()?, local.membership.changes());
    let mut binder = Binder {
        node_name: local.views.node_name(),
        local,
        cursor: ChangeCursor::default(),
        tracked: BTreeMap::new(),
        dirty: BTreeSet::new(),
    };
    let mut running = FuturesUnordered::new();
    loop {
        binder.read_changes();
        while running.len() < CONCURRENT_MAX
            && let Some((id, action)) = binder.next_action()
        {
            let local = binder.local.clone();
            running.push(AbortOnDropHandle::new(tokio::spawn(async move {
                let is_done = execute(&local, &id, &action).await;
                (id, (!is_done).then(|| (action, Instant::now() + RETRY_INTERVAL)))
            })));
        }
        let retry = binder.next_retry();
        tokio::select! {
            change = changes.recv() => if change == Err(RecvError::Closed) {
                return Ok(());
            },
            changed = links.changed() => {
                changed?;
                binder.dirty.extend(binder.tracked.keys().cloned());
            }
            () = sleep_until(retry.unwrap_or_else(Instant::now)), if retry.is_some() => binder.expire_failures(),
            Some(ended) = running.next() => {
                let (id, failed) = ended?;
                let tracked = binder.tracked.entry(id.clone()).or_default();
                (tracked.is_running, tracked.failed) = (false, failed);
                binder.dirty.insert(id);
            }
        }
    }
}

impl Binder {
    /// Reads the bindings of the endpoints whose object or facts have changed.
    fn read_changes(&mut self) {
        let (here, mut changed) = (self.local.membership.id(), Vec::new());
        self.local.membership.read(|replica| {
            for (scope, keys) in self.cursor.advance(replica) {
                let Scope::Domain(domain) = scope else { continue };
                let keys = keys.unwrap_or_else(|| {
                    let objects = replica.intents_of(scope, Kind::Endpoint.as_str()).map(|(key, _)| key);
                    let facts = replica.facts_from(scope, here).map(|fact| &fact.key);
                    objects.chain(facts).cloned().collect()
                });
                for name in keys.iter().filter_map(endpoint_of) {
                    // Decoding every endpoint of the cluster would be slow. A binding holds the node's name verbatim.
                    let body = stored_body(replica, scope, &name).filter(|it| contains(it, &self.node_name));
                    let (is_bound, id) = (
                        Bound::read(replica, scope, here, &name).is_some(),
                        (domain.clone(), name),
                    );
                    if body.is_some() || is_bound || self.tracked.contains_key(&id) {
                        changed.push((id, body));
                    }
                }
            }
        });
        for (id, body) in changed {
            // Keep the port of an endpoint that only a later release can read.
            if body
                .as_ref()
                .is_some_and(|it| Spec::decode(Kind::Endpoint, it).is_err())
            {
                continue;
            }
            let names_this_host = |it: &NodeBinding| {
                let mut nodes = std::iter::once(&it.node).chain(&it.standby_node);
                nodes.any(|node| node.as_str() == self.node_name)
            };
            let binding = body.as_ref().and_then(binding_of).filter(names_this_host);
            self.tracked.entry(id.clone()).or_default().binding = binding;
            self.dirty.insert(id);
        }
    }

    /// Takes the next action that is due, and marks its endpoint as running.
    fn next_action(&mut self) -> Option<(EndpointId, Action)> {
        while let Some(id) = self.dirty.pop_first() {
            let Some(tracked) = self.tracked.get_mut(&id).filter(|it| !it.is_running) else {
                continue;
            };
            match needed_action(&self.local, &self.node_name, &id, tracked.binding.as_ref()) {
                None if tracked.binding.is_none() => drop(self.tracked.remove(&id)),
                None => tracked.failed = None,
                Some(action) if tracked.failed.as_ref().is_some_and(|(failed, _)| *failed == action) => {}
                Some(action) => {
                    (tracked.is_running, tracked.failed) = (true, None);
                    return Some((id, action));
                }
            }
        }
        None
    }

    fn next_retry(&self) -> Option<Instant> {
        self.tracked.values().filter_map(|it| Some(it.failed.as_ref()?.1)).min()
    }

    fn expire_failures(&mut self) {
        for (id, tracked) in &mut self.tracked {
            if tracked.failed.take_if(|(_, due)| *due <= Instant::now()).is_some() {
                self.dirty.insert(id.clone());
            }
        }
    }
}

/// Compares an endpoint's binding with this host's facts about it.
fn needed_action(
    local: &LocalEndpoints,
    node_name: &str,
    (domain, name): &EndpointId,
    binding: Option<&NodeBinding>,
) -> Option<Action> {
    let (scope, here) = (Scope::Domain(domain.clone()), local.membership.id());
    let own = local
        .membership
        .read(|replica| Bound::read(replica, &scope, here, name));
    let index = |it: &NodeBinding| match it.host {
        true => Some(0),
        false => nix::net::if_::if_nametoindex(it.interface.as_str()).ok(),
    };
    let Some((binding, ifindex)) = binding.and_then(|it| Some((it, index(it)?))) else {
        return own.map(|_| Action::Release);
    };
    let (wanted, standby) = (target(binding), binding.node.as_str() != node_name);
    let has = |node, key: Key| {
        let read = |replica: &Replica| replica.fact(&scope, node, &key).and_then(bound_to);
        local.membership.read(read).as_ref() == Some(&wanted)
    };
    // After the cutover, the source's interface exists until the hypervisor has cleaned up.
    let has_migrated = binding.standby_node.as_ref().is_some_and(|destination| {
        let mut nodes = local.views.node_names().into_iter();
        !standby && nodes.any(|(id, it)| it == *destination && has(id, Attachment::key(name)))
    });
    let is_in_place = has(here, Attachment::key(name)) || standby && has(here, Standby::key(name));
    let is_done = has_migrated || is_in_place && own.is_some_and(|it| it.is_ready);
    (!is_done).then_some(Action::Attach {
        binding: wanted,
        ifindex,
        standby,
    })
}

pub(crate) fn target(binding: &NodeBinding) -> Binding {
    match binding.host {
        true => Binding::Host,
        false => Binding::Interface {
            name: binding.interface.clone(),
        },
    }
}

/// Returns whether the action succeeded.
async fn execute(local: &LocalEndpoints, id: &EndpointId, action: &Action) -> bool {
    let (domain, name) = id;
    let result = match action {
        Action::Attach { binding, standby, .. } => attach(local, id, binding.clone(), *standby).await,
        Action::Release => match detach::release(local, domain, name, &Release::default()).await {
            Ok(_) => publish(local, id, |_| None).await,
            Err(error) => Err(error),
        },
    };
    match &result {
        Ok(()) => tracing::info!(%domain, endpoint = %name, ?action, "followed the binding"),
        Err(error) => {
            tracing::warn!(%domain, endpoint = %name, ?action, error = error.message, "cannot follow the binding");
        }
    }
    result.is_ok()
}

async fn attach(local: &LocalEndpoints, id: &EndpointId, binding: Binding, standby: bool) -> Result<(), ApiError> {
    // The fact comes first, so that no crash leaves an attachment without it.
    publish(local, id, |current| {
        let error = current.and_then(|it| it.error);
        Some(Bound { is_ready: false, error })
    })
    .await?;
    let (domain, name) = id;
    let result = async {
        if let Binding::Interface { name } = &binding {
            check_interface(name)?;
        }
        match standby {
            true => standby::prepare(local, domain, name, binding).await,
            false => attach::bind(local, domain, name, binding, Cause::Binding).await,
        }
    };
    let result = result.await.map(drop);
    let error = result.as_ref().err().map(|it| it.message.clone());
    publish(local, id, |_| {
        Some(Bound {
            is_ready: error.is_none(),
            error,
        })
    })
    .await?;
    result
}

/// Writes or withdraws this host's fact, if `update` changes it.
async fn publish(
    local: &LocalEndpoints,
    (domain, name): &EndpointId,
    update: impl FnOnce(Option<Bound>) -> Option<Bound>,
) -> Result<(), ApiError> {
    let (scope, here) = (Scope::Domain(domain.clone()), local.membership.id());
    let current = local
        .membership
        .read(|replica| Bound::read(replica, &scope, here, name));
    let wanted = update(current.clone());
    if wanted != current {
        let (key, body) = (Bound::key(name), wanted.map(|it| it.encode()).transpose()?);
        local
            .membership
            .write_facts(scope, vec![FactWrite { key, body }])
            .await?;
    }
    Ok(())
}

fn stored_body(replica: &Replica, scope: &Scope, name: &Label) -> Option<Body> {
    replica.intent(scope, &Kind::Endpoint.key(name))?.visible().body.clone()
}

fn binding_of(body: &Body) -> Option<NodeBinding> {
    match Spec::decode(Kind::Endpoint, body).ok()? {
        Spec::Endpoint(spec) => spec.binding.map(|it| *it),
        _ => None,
    }
}

fn contains(body: &Body, text: &str) -> bool {
    body.bytes.windows(text.len()).any(|it| it == text.as_bytes())
}
