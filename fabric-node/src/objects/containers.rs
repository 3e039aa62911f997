//! Deletes the endpoints of this host's containers that ended without their runtime's clean-up, as after a crash or a
//! power cut.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use datapath::PortState;
use membership::id::{Label, Scope};
use overlay::fact::{Attachment, Binding, Content as _};
use overlay::object::{EndpointSpec, Kind};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::delete::{ObjectRef, delete};
use super::store::ObjectStore;
use crate::api::backend::Author;
use crate::api::types::DeleteQuery;
use crate::blocking::blocking;
use crate::locks::PerKey;
use crate::write_lock::Item;

/// An endpoint that two scans in a row find without a port was left by an interrupted set-up or teardown.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// Minimum time between two checks for ended containers, which limits the work during frequent changes.
const PAUSE: Duration = Duration::from_millis(200);

/// Held from finding an endpoint dead until it is deleted, so that a new endpoint of the same name is never deleted
/// instead.
static DELETING: LazyLock<PerKey<Id, Mutex<()>>> = LazyLock::new(PerKey::default);

/// A domain and an endpoint.
type Id = (Label, Label);

pub(crate) async fn run(store: &ObjectStore, stop: CancellationToken) {
    let (mut applied, mut scans) = (store.context.reconcile.applied(), tokio::time::interval(SCAN_INTERVAL));
    scans.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut suspects = BTreeSet::new();
    loop {
        delete_ended(store, |_| true).await;
        tokio::time::sleep(PAUSE).await;
        tokio::select! {
            () = stop.cancelled() => return,
            Ok(()) = applied.changed() => {}
            _ = scans.tick() => {
                let earlier = std::mem::replace(&mut suspects, blocking(|| without_port(store)));
                for id in earlier.intersection(&suspects) {
                    delete_if_dead(store, id).await;
                }
            }
        }
    }
}

/// Deletes the endpoints of the wanted domains whose ports have lost their namespace.
pub(crate) async fn delete_ended(store: &ObjectStore, is_wanted: impl Fn(&Label) -> bool) {
    let mut waiting = Vec::new();
    for (domain, applied) in &store.context.reconcile.applied().borrow().domains {
        let ports = applied
            .ports
            .iter()
            .filter(|(_, port)| matches!(port, PortState::Waiting(_)));
        waiting.extend(ports.map(|(name, _)| (domain.clone(), name.clone())));
    }
    waiting.retain(|id| is_wanted(&id.0) && own_binding(store, id).is_some());
    for id in &waiting {
        delete_if_dead(store, id).await;
    }
}

fn without_port(store: &ObjectStore) -> BTreeSet<Id> {
    let (node, mut found) = (store.membership.id().to_string(), BTreeSet::new());
    for domain in store.views.domains() {
        let catalogue = store.views.catalogue([&domain]);
        let endpoints = catalogue
            .domain(&domain)
            .into_iter()
            .flat_map(|contents| contents.endpoints.iter());
        let own = endpoints.filter(|(_, spec)| runs_on(spec, &node));
        found.extend(own.map(|(name, _)| (domain.clone(), name.clone())));
    }
    let applied = store.context.reconcile.applied();
    let domains = &applied.borrow().domains;
    found.retain(|(domain, name)| {
        domains
            .get(domain)
            .is_some_and(|applied| !applied.ports.contains_key(name))
    });
    found
}

async fn delete_if_dead(store: &ObjectStore, id @ (domain, name): &Id) {
    let (_deleting, node) = (
        DELETING.of(id.clone()).lock_owned().await,
        store.membership.id().to_string(),
    );
    let catalogue = store.views.catalogue([domain]);
    let spec = catalogue
        .domain(domain)
        .and_then(|contents| contents.endpoints.get(name));
    if !spec.is_some_and(|spec| runs_on(spec, &node)) {
        return;
    }
    let _attaching = store.writes.lock(Item::Attach(domain.clone(), name.clone())).await;
    if is_dead(store, id).await {
        let endpoint = ObjectRef {
            kind: Kind::Endpoint,
            domain,
            name,
        };
        match delete(
            store,
            &Author::Local("fabric-node".into()),
            &endpoint,
            DeleteQuery::default(),
            None,
        )
        .await
        {
            Ok(_) => tracing::info!(%domain, endpoint = %name, "deleted the endpoint of a container that has ended"),
            Err(error) => {
                tracing::debug!(%domain, endpoint = %name, %error, "cannot delete the endpoint of a container that has ended")
            }
        }
    }
}

async fn is_dead(store: &ObjectStore, id: &Id) -> bool {
    let (domain, name) = id.clone();
    match own_binding(store, id) {
        Some(Binding::Namespace { path, .. }) => {
            let ended = store
                .context
                .reconcile
                .with_datapath(move |it| Ok(it.namespace_has_ended(&domain, &name, &path)));
            ended.await.unwrap_or(false)
        }
        Some(Binding::Interface { .. } | Binding::Host | Binding::Subport { .. }) => false,
        None => store
            .views
            .endpoint(&domain, &name)
            .is_some_and(|view| view.endpoints.get(&name).is_some_and(|it| it.attachment.is_none())),
    }
}

fn runs_on(spec: &EndpointSpec, node: &str) -> bool {
    spec.container.as_ref().is_some_and(|it| it.node.as_str() == node)
}

fn own_binding(store: &ObjectStore, (domain, name): &Id) -> Option<Binding> {
    store.membership.read(|replica| {
        let fact = replica.fact(
            &Scope::Domain(domain.clone()),
            store.membership.id(),
            &Attachment::key(name),
        )?;
        Some(Attachment::decode(fact.body.as_ref()?).ok()?.binding)
    })
}
