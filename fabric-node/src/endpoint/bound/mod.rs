//! Attaches endpoints with a `binding` while their interface exists here, and subports while their parent does.

mod declared;
mod link_events;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use membership::id::{Label, Scope};
use membership::record::Body;
use membership::replica::Replica;
use membership::service::FactWrite;
use overlay::fact::{Attachment, Binding, Content as _};
use overlay::object::endpoint::NodeBinding;
use overlay::object::{Kind, Spec};
use overlay::view::workload::Bound;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::declared::{Declared, needed_action};
use self::link_events::LinkEvents;
use super::attach::{self, Cause};
use super::binding::check_interface;
use super::local::LocalEndpoints;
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
    /// The interface was replaced before its deletion was seen. The datapath follows it by name, but clients learn of
    /// the new interface only from the attachment's time.
    Restamp,
    Release,
}

/// An endpoint that is bound to this host, or was and is not released yet.
#[derive(Debug, Default)]
struct Tracked {
    /// `None` if it no longer names this host.
    binding: Option<Declared>,
    /// This host has nothing of it.
    is_absent: bool,
    /// The index of its interface when that was last seen, or 0.
    ifindex: u32,
    is_running: bool,
    /// The last action, if it failed, and when to repeat it.
    failed: Option<(Action, Instant)>,
}

struct Binder {
    local: Arc<LocalEndpoints>,
    node_name: String,
    cursor: ChangeCursor,
    /// The indexes of the interfaces that had a port before the daemon started.
    inherited: BTreeSet<u32>,
    tracked: BTreeMap<EndpointId, Tracked>,
    /// The tracked endpoints that may need an action.
    dirty: BTreeSet<EndpointId>,
}

/// Refuses a manual attach or detach, which the binding would undo.
pub(super) fn refuse_if_bound(local: &LocalEndpoints, domain: &Label, name: &Label) -> Result<(), ApiError> {
    let scope = Scope::Domain(domain.clone());
    let body = local.membership.read(|replica| stored_body(replica, &scope, name));
    match body.as_ref().and_then(Declared::read) {
        None => Ok(()),
        Some(declared) => Err(ApiError::refused(format!("{domain}/{name} {}", declared.refusal()))),
    }
}

/// Runs until stopped.
pub(crate) async fn run(local: Arc<LocalEndpoints>, inherited: BTreeSet<u32>, stop: CancellationToken) {
    if let Some(Err(error)) = stop.run_until_cancelled(follow(local, inherited)).await {
        tracing::error!(%error, "cannot follow this host's interfaces");
    }
}

async fn follow(local: Arc<LocalEndpoints>, inherited: BTreeSet<u32>) -> std::io::Result<()> {
    let (links, mut changes) = (LinkEvents::subscribe()?, local.membership.changes());
    let mut binder = Binder {
        node_name: local.views.node_name(),
        local,
        cursor: ChangeCursor::default(),
        inherited,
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
                binder.check_interfaces();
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
        let (here, mut changed, mut touched) = (self.local.membership.id(), Vec::new(), BTreeSet::new());
        self.local.membership.read(|replica| {
            for (scope, keys) in self.cursor.advance(replica) {
                let Scope::Domain(domain) = scope else { continue };
                let keys = keys.unwrap_or_else(|| {
                    let objects = replica.intents_of(scope, Kind::Endpoint.as_str()).map(|(key, _)| key);
                    let facts = replica.facts_from(scope, here).map(|fact| &fact.key);
                    objects.chain(facts).cloned().collect()
                });
                for name in keys.iter().filter_map(endpoint_of) {
                    // Decoding every endpoint of the cluster would be slow. Bodies hold nested keys and values verbatim.
                    let body = stored_body(replica, scope, &name).filter(|body| {
                        [&self.node_name, "interface", "parent"]
                            .iter()
                            .any(|text| contains(body, text))
                    });
                    let (is_bound, id) = (
                        Bound::read(replica, scope, here, &name).is_some(),
                        (domain.clone(), name),
                    );
                    touched.insert(id.clone());
                    if body.is_some() || is_bound || self.tracked.contains_key(&id) {
                        changed.push((id, body));
                    }
                }
            }
        });
        if !touched.is_empty() {
            for (id, tracked) in &self.tracked {
                if matches!(&tracked.binding, Some(Declared::Subport(trunk)) if touched.contains(&(id.0.clone(), trunk.parent.clone())))
                {
                    self.dirty.insert(id.clone());
                }
            }
        }
        for (id, body) in changed {
            // Keep the port of an endpoint that only a later release can read.
            if body
                .as_ref()
                .is_some_and(|it| Spec::decode(Kind::Endpoint, it).is_err())
            {
                continue;
            }
            let binding = body
                .as_ref()
                .and_then(Declared::read)
                .filter(|declared| declared.concerns(&self.node_name));
            self.tracked.entry(id.clone()).or_default().binding = binding;
            self.dirty.insert(id);
        }
    }

    /// Marks the endpoints that a change of the host's interfaces may concern. Every host tracks all bindings without a node.
    fn check_interfaces(&mut self) {
        let mut names = None;
        for (id, tracked) in &self.tracked {
            let is_concerned = match &tracked.binding {
                Some(Declared::Anywhere { interface, .. }) if tracked.is_absent => names
                    .get_or_insert_with(interface_names)
                    .as_ref()
                    .is_none_or(|names| names.contains(interface)),
                Some(Declared::Subport(_)) => false,
                _ => true,
            };
            if is_concerned {
                self.dirty.insert(id.clone());
            }
        }
    }

    /// Takes the next action that is due, and marks its endpoint as running.
    fn next_action(&mut self) -> Option<(EndpointId, Action)> {
        while let Some(id) = self.dirty.pop_first() {
            let Some(tracked) = self.tracked.get_mut(&id).filter(|it| !it.is_running) else {
                continue;
            };
            let wanted = tracked
                .binding
                .as_ref()
                .and_then(|declared| declared.wanted(&self.local, &self.node_name, &id));
            tracked.is_absent = wanted.is_none();
            let is_new = wanted.as_ref().is_some_and(|it| {
                std::mem::replace(&mut tracked.ifindex, it.ifindex) != it.ifindex
                    && !self.inherited.contains(&it.ifindex)
            });
            match needed_action(&self.local, &id, wanted).or(is_new.then_some(Action::Restamp)) {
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
        Action::Restamp => restamp(local, id).await,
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

/// Publishes this host's attachment again, if it has one.
async fn restamp(local: &LocalEndpoints, (domain, name): &EndpointId) -> Result<(), ApiError> {
    let _guard = local.writes.lock_facts(domain, name).await;
    let (scope, here, key) = (
        Scope::Domain(domain.clone()),
        local.membership.id(),
        Attachment::key(name),
    );
    let body = local
        .membership
        .read(|replica| replica.fact(&scope, here, &key)?.body.clone());
    if body.is_some() {
        local
            .membership
            .write_facts(scope, vec![FactWrite { key, body }])
            .await?;
    }
    Ok(())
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

fn interface_names() -> Option<BTreeSet<String>> {
    let interfaces = crate::blocking::blocking(nix::net::if_::if_nameindex).ok()?;
    Some(
        interfaces
            .iter()
            .map(|interface| interface.name().to_string_lossy().into_owned())
            .collect(),
    )
}

fn stored_body(replica: &Replica, scope: &Scope, name: &Label) -> Option<Body> {
    replica.intent(scope, &Kind::Endpoint.key(name))?.visible().body.clone()
}

fn contains(body: &Body, text: &str) -> bool {
    body.bytes.windows(text.len()).any(|it| it == text.as_bytes())
}
