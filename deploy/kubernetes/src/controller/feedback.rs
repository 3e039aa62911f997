//! Writes events and the status of Services and Nodes to Kubernetes, in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, ObjectReference, Service};
use kube::Api;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::cluster::{Cluster, NETWORK_UNAVAILABLE, Name, Source};
use crate::pool;
use crate::render::node;

/// Kubernetes deletes an event after an hour, so a lasting problem is reported again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1800);
/// The API server's limit is 1,024 bytes.
const NOTE_MAX: usize = 1000;
/// A write that does not fit is repeated at a later synchronization.
const QUEUE_LENGTH: usize = 8192;

/// The reason of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Unsupported,
    Refused,
}

enum Write {
    Event(Box<ObjectReference>, Reason, String),
    Addresses(Name, Vec<IpAddr>),
    /// For the Node of this name.
    NetworkAvailable(String),
}

/// The problems of one object that were reported last.
struct Reported {
    uid: Option<String>,
    problems: BTreeSet<String>,
    at: Instant,
}

pub(super) struct Feedback {
    queue: mpsc::Sender<Write>,
    reported: BTreeMap<(Source, Reason), Reported>,
}

impl Feedback {
    pub(super) fn start(client: kube::Client) -> Self {
        let (queue, mut writes) = mpsc::channel(QUEUE_LENGTH);
        tokio::spawn(async move {
            let recorder = Recorder::new(client.clone(), "kube.fabric/controller".into());
            while let Some(next) = writes.recv().await {
                if let Err(error) = write(&client, &recorder, next).await {
                    tracing::warn!(%error, "cannot write to Kubernetes");
                }
            }
        });
        let reported = BTreeMap::new();
        Self { queue, reported }
    }

    /// Sends one event for a source's current problems, unless they are known.
    pub(super) fn report(&mut self, cluster: &Cluster, source: &Source, reason: Reason, problems: BTreeSet<String>) {
        let key = (source.clone(), reason);
        if problems.is_empty() {
            self.reported.remove(&key);
            return;
        }
        let reference = cluster.reference(source);
        let uid = reference.as_ref().and_then(|it| it.uid.clone());
        if self
            .reported
            .get(&key)
            .is_some_and(|it| it.uid == uid && it.problems == problems)
        {
            return;
        }
        let mut note = Vec::from_iter(problems.iter().map(String::as_str)).join("; ");
        note.truncate(note.floor_char_boundary(NOTE_MAX));
        tracing::warn!(?source, ?reason, note, "an object is not applied in full");
        if reference.is_none_or(|it| self.queue.try_send(Write::Event(it.into(), reason, note)).is_ok()) {
            let at = Instant::now();
            self.reported.insert(key, Reported { uid, problems, at });
        }
    }

    pub(super) fn problem_count(&self) -> usize {
        self.reported.len()
    }

    pub(super) fn expire(&mut self) {
        self.reported.retain(|_, it| it.at.elapsed() < REPEAT_INTERVAL);
    }

    /// Clears a Node's condition `NetworkUnavailable` once it has its host port.
    pub(super) fn publish_network(&self, cluster: &Cluster, name: &str) {
        let port = cluster.domain.get(&node::host_port(name));
        if cluster.nodes.get(name).is_some_and(|node| node.is_network_unavailable)
            && port.is_some_and(|port| port.status.attachment.is_some())
        {
            let _ = self.queue.try_send(Write::NetworkAvailable(name.to_owned()));
        }
    }

    /// Writes a Service's external addresses to its status, if they differ.
    pub(super) fn publish_addresses(&self, cluster: &Cluster, name: &Name) {
        let assigned = cluster.assigned.get(name).cloned().unwrap_or_default();
        let service = cluster
            .services
            .get(name)
            .filter(|it| pool::balanced(cluster, it).is_some());
        if service.is_some_and(|it| pool::published(it) != assigned) {
            let _ = self.queue.try_send(Write::Addresses(name.clone(), assigned));
        }
    }
}

async fn write(client: &kube::Client, recorder: &Recorder, write: Write) -> kube::Result<()> {
    match write {
        Write::Event(reference, reason, note) => {
            let event = Event {
                type_: EventType::Warning,
                reason: format!("{reason:?}"),
                // The recorder merges events with the same action, and would keep the first note.
                action: format!("Render-{}", crate::names::hash(&note)),
                note: Some(note),
                secondary: None,
            };
            recorder.publish(&event, &reference).await
        }
        Write::NetworkAvailable(name) => {
            let condition = json!({
                "type": NETWORK_UNAVAILABLE,
                "status": "False",
                "reason": "FabricIsUp",
                "message": "Fabric connects this node",
            });
            let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
            let nodes = Api::<Node>::all(client.clone());
            nodes
                .patch_status(&name, &PatchParams::default(), &patch)
                .await
                .map(drop)
        }
        Write::Addresses(Name { namespace, name }, addresses) => {
            let ingress = Vec::from_iter(addresses.iter().map(|it| json!({"ip": it})));
            let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": ingress}}}));
            let services = Api::<Service>::namespaced(client.clone(), &namespace);
            services
                .patch_status(&name, &PatchParams::default(), &patch)
                .await
                .map(drop)
        }
    }
}
