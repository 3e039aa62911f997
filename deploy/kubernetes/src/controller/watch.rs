//! Turns the watch streams of Kubernetes and Fabric into changes.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use fabric_client::types::watch::WatchEvent;
use futures::StreamExt as _;
use kube::api::ObjectMeta;
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::Sender;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Patience;
use crate::cluster::{Change, Update};
use crate::domain::{Id, Stored};
use crate::fabric;

/// The interval of the comparison with all of Fabric's objects.
const LISTING_INTERVAL: Duration = Duration::from_secs(50);

/// All of Fabric's objects of the kinds that the controller writes.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) began: Instant,
    pub(super) objects: Vec<Stored>,
    pub(super) cluster_version: u16,
}

#[derive(Debug)]
pub(super) enum Message {
    Change(Change),
    Listing(Listing),
    /// A watch has sent all existing objects. Each watch sends this once.
    Listed,
    Failed(fabric::Error),
}

/// The watches run until the result is dropped.
pub(super) fn start(client: &kube::Client, daemon: &fabric::Client, sender: &Sender<Message>) -> JoinSet<Option<()>> {
    let mut tasks = JoinSet::new();
    tasks.spawn(kubernetes(client.clone(), sender.clone(), Change::Namespace));
    tasks.spawn(kubernetes(client.clone(), sender.clone(), Change::Node));
    tasks.spawn(kubernetes(client.clone(), sender.clone(), Change::Pod));
    tasks.spawn(kubernetes(client.clone(), sender.clone(), Change::Policy));
    tasks.spawn(kubernetes(client.clone(), sender.clone(), Change::Service));
    tasks.spawn(kubernetes(client.clone(), sender.clone(), Change::Slice));
    tasks.spawn(domain(daemon.clone(), sender.clone()));
    tasks.spawn(listings(daemon.clone(), sender.clone()));
    tasks
}

async fn kubernetes<K>(client: kube::Client, sender: Sender<Message>, wrap: fn(Update<K>) -> Change) -> Option<()>
where
    K: Resource<DynamicType = ()> + Clone + Debug + Default + DeserializeOwned + Send + 'static,
{
    let mut events = watcher(Api::<K>::all(client), watcher::Config::default())
        .default_backoff()
        .boxed();
    let change = |object, is_deleted| {
        Message::Change(wrap(Update {
            object: Box::new(object),
            is_deleted,
        }))
    };
    // A new listing reports no deletions, so they follow from the objects that it lacks.
    let (mut known, mut missing, mut is_listed) = (BTreeMap::new(), BTreeMap::new(), false);
    loop {
        match events.next().await? {
            Err(error) => tracing::warn!(kind = %K::kind(&()), %error, "cannot watch Kubernetes"),
            Ok(watcher::Event::Init) => missing.append(&mut known),
            Ok(watcher::Event::InitApply(mut object) | watcher::Event::Apply(mut object)) => {
                let key = (object.namespace(), object.name_any());
                missing.remove(&key);
                known.insert(key, object.meta().labels.clone());
                object.meta_mut().managed_fields = None;
                sender.send(change(object, false)).await.ok()?;
            }
            Ok(watcher::Event::Delete(object)) => {
                known.remove(&(object.namespace(), object.name_any()));
                sender.send(change(object, true)).await.ok()?;
            }
            Ok(watcher::Event::InitDone) => {
                for ((namespace, name), labels) in std::mem::take(&mut missing) {
                    let mut object = K::default();
                    *object.meta_mut() = ObjectMeta {
                        namespace,
                        name: Some(name),
                        labels,
                        ..ObjectMeta::default()
                    };
                    sender.send(change(object, true)).await.ok()?;
                }
                if !std::mem::replace(&mut is_listed, true) {
                    sender.send(Message::Listed).await.ok()?;
                }
            }
        }
    }
}

/// Load balancers and policies are left to `listings`: while the domain changes, a watch makes the daemon read all its
/// objects every few seconds.
async fn domain(daemon: fabric::Client, sender: Sender<Message>) -> Option<()> {
    let mut watch = daemon.watch("networks,routers,gateways,floatingips,endpoints", None);
    let mut listed = Some(Message::Listed);
    let mut patience = Patience::new();
    loop {
        match watch.next().await {
            Ok(events) => {
                patience = Patience::new();
                for (id, object) in events.into_iter().filter_map(new_state) {
                    sender.send(Message::Change(Change::Fabric(id, object))).await.ok()?;
                }
                if let Some(listed) = listed.take() {
                    sender.send(listed).await.ok()?;
                }
            }
            Err(error) => {
                if let Err(error) = patience.wait(error.into()).await {
                    return sender.send(Message::Failed(error)).await.ok();
                }
            }
        }
    }
}

/// The object after an event, or `None` in its place if it was deleted.
fn new_state(event: WatchEvent) -> Option<(Id, Option<Stored>)> {
    match event {
        WatchEvent::Added { object } | WatchEvent::Modified { object } => {
            Some((Id::new(&object.kind, &object.name), Some(object.into())))
        }
        WatchEvent::Deleted { kind, name, .. } => Some((Id { kind, name }, None)),
        WatchEvent::Synced => None,
    }
}

async fn listings(daemon: fabric::Client, sender: Sender<Message>) -> Option<()> {
    let mut listed = Some(Message::Listed);
    loop {
        let mut patience = Patience::new();
        let listing = loop {
            let error = match list(&daemon).await {
                Ok(listing) => break listing,
                Err(error) => error,
            };
            if let Err(error) = patience.wait(error).await {
                return sender.send(Message::Failed(error)).await.ok();
            }
        };
        for message in [Message::Listing(listing)].into_iter().chain(listed.take()) {
            sender.send(message).await.ok()?;
        }
        sleep(LISTING_INTERVAL).await;
    }
}

async fn list(daemon: &fabric::Client) -> Result<Listing, fabric::Error> {
    let began = Instant::now();
    let cluster_version = daemon.cluster_version().await?;
    let events = daemon
        .watch("endpoints,securitypolicies,loadbalancers", Some(0))
        .next()
        .await?;
    Ok(Listing {
        began,
        objects: events.into_iter().filter_map(|event| new_state(event)?.1).collect(),
        cluster_version,
    })
}
