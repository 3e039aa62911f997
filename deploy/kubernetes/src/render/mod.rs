//! Renders the Fabric objects of one source.
//!
//! Fabric takes the first rule that matches, whereas NetworkPolicies add up. All their allow rules therefore share one
//! priority, above that of the rules that isolate the selected pods.

mod backends;
pub(crate) mod host_ports;
pub(crate) mod node;
pub(crate) mod policy;
mod selector;
mod service;

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use self::selector::Selector;
use crate::cluster::{Cluster, Source};
use crate::domain::{Id, POLICY};
use crate::names::{ISOLATED_LABEL, NODE_LABEL};

type Problems = BTreeSet<String>;

/// The priorities of the rendered policies. All are below Fabric's default, so an operator's policies come first.
#[derive(Debug, Clone, Copy)]
enum Priority {
    OwnNode = 110,
    IsolateFully = 105,
    Allow = 100,
    Isolate = 99,
    Default = 98,
}

/// A Fabric object to apply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub id: Id,
    /// Set for a change of an object that is not the controller's own. Only this version is changed.
    pub version: Option<Value>,
    pub spec: Value,
}

/// The objects of a source, and what they cannot express.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rendered {
    pub objects: Vec<Object>,
    pub problems: BTreeSet<String>,
}

/// Renders any number of sources from one state.
#[derive(Debug)]
pub struct Renderer<'a> {
    cluster: &'a Cluster,
    subnets: Vec<IpNet>,
    node_addresses: BTreeSet<IpAddr>,
}

impl Object {
    /// Its form in `POST /v1/apply`.
    #[must_use]
    pub fn manifest(&self, domain: &str) -> Value {
        let mut manifest = json!({"kind": self.id.kind, "domain": domain, "name": self.id.name, "spec": self.spec});
        if let Some(version) = &self.version {
            manifest["version"] = version.clone();
        }
        manifest
    }
}

impl Rendered {
    fn add(&mut self, id: Id, spec: Value) {
        self.objects.push(Object {
            id,
            version: None,
            spec,
        });
    }
}

impl<'a> Renderer<'a> {
    #[must_use]
    pub fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            subnets: cluster.domain.subnets(),
            node_addresses: cluster.nodes.values().flat_map(|it| &it.addresses).copied().collect(),
        }
    }

    /// A deleted source has no objects.
    #[must_use]
    pub fn render(&self, source: &Source) -> Rendered {
        let rendered = match source {
            Source::Isolated => Some(isolated_policy()),
            Source::Node(name) => node::render(self.cluster, name),
            Source::Pod(key) => self.relabel(key),
            Source::Policy(name) => policy::render(self.cluster, name),
            Source::Default => Some(default_policy()),
            Source::Service(name) => service::render(self, name),
            Source::HostPorts(key) => host_ports::render(self.cluster, key),
        };
        rendered.unwrap_or_default()
    }

    fn is_inside(&self, address: IpAddr) -> bool {
        self.node_addresses.contains(&address) || self.subnets.iter().any(|subnet| subnet.contains(&address))
    }

    /// The pod's endpoints whose labels are outdated, or to which release 0.3 gave the pod's name as an alias.
    fn relabel(&self, key: &str) -> Option<Rendered> {
        let (pod, mut rendered) = (self.cluster.pods.get(key)?, Rendered::default());
        let used = || policy::used_keys(self.cluster.policies.values());
        let labels = json!(pod.labels(used).unwrap_or_else(|error| {
            rendered.problems.insert(format!("{error}, so the pod is isolated"));
            pod.isolating_labels()
        }));
        for endpoint in self.cluster.domain.endpoints_of(key) {
            let mut spec = endpoint.spec.clone();
            spec["labels"] = labels.clone();
            if let Some(aliases) = spec.get_mut("aliases").and_then(Value::as_array_mut) {
                aliases.retain(|it| it.as_str() != pod.reference.name.as_deref());
            }
            if spec != endpoint.spec {
                let (id, version) = (endpoint.id.clone(), Some(endpoint.version.clone()));
                rendered.objects.push(Object { id, version, spec });
            }
        }
        Some(rendered)
    }
}

fn isolated_policy() -> Rendered {
    let spec = json!({
        "description": "Isolates the pods that have more labels than NetworkPolicies can see",
        "priority": Priority::IsolateFully as u16,
        "appliesTo": Selector::default().having(ISOLATED_LABEL),
        "ingress": [{"action": "deny"}],
        "egress": [{"action": "deny"}],
    });
    let mut rendered = Rendered::default();
    rendered.add(Id::new(POLICY, "kubernetes-isolated"), spec);
    rendered
}

fn default_policy() -> Rendered {
    let spec = json!({
        "description": "Allows pods and nodes all that no NetworkPolicy isolates",
        "priority": Priority::Default as u16,
        "appliesTo": Selector::default().having(NODE_LABEL),
        "ingress": [{"action": "allow"}],
        "egress": [{"action": "allow"}],
    });
    let mut rendered = Rendered::default();
    rendered.add(Id::new(POLICY, "kubernetes-default"), spec);
    rendered
}
