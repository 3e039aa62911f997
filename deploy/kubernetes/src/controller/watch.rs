//! Turns the watch streams of Kubernetes and Fabric into changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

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
use crate::fabric::{self, Event};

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
    let (mut known, mut is_listed, mut patience) = (BTreeSet::<Id>::new(), false, Patience::new());
    loop {
        let mut missing = known.clone();
        let stream = async {
            let mut watch = daemon
                .watch("kinds=networks,routers,gateways,floatingips,endpoints")
                .await?;
            while let Some(events) = watch.next().await? {
                let mut messages = Vec::new();
                let change = |id, object| Message::Change(Change::Fabric(id, object));
                for event in events {
                    match event {
                        Event::Added { object } => {
                            missing.remove(&object.id);
                            known.insert(object.id.clone());
                            messages.push(change(object.id.clone(), Some(object)));
                        }
                        Event::Deleted(id) => {
                            known.remove(&id);
                            messages.push(change(id, None));
                        }
                        Event::Synced => {
                            while let Some(id) = missing.pop_first() {
                                known.remove(&id);
                                messages.push(change(id, None));
                            }
                            messages.extend((!std::mem::replace(&mut is_listed, true)).then_some(Message::Listed));
                            patience = Patience::new();
                        }
                    }
                }
                for message in messages {
                    // The receiver ends only with this task.
                    let _ = sender.send(message).await;
                }
            }
            Ok(())
        };
        if let Err(error) = stream.await
            && let Err(error) = patience.wait(error).await
        {
            return sender.send(Message::Failed(error)).await.ok();
        }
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
    let (began, mut objects) = (Instant::now(), Vec::new());
    let cluster_version = daemon.cluster_version().await?;
    let mut watch = daemon
        .watch("kinds=endpoints,securitypolicies,loadbalancers&seconds=0")
        .await?;
    while let Some(events) = watch.next().await? {
        for event in events {
            match event {
                Event::Added { object } => objects.push(object),
                Event::Deleted(_) => {}
                Event::Synced => {
                    return Ok(Listing {
                        began,
                        objects,
                        cluster_version,
                    });
                }
            }
        }
    }
    Err(fabric::Error::Unavailable("its list of objects ended early".into()))
}
