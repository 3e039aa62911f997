//! The state that rendering reads, and which renderings a change of it outdates.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{self as core, ObjectReference, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::{Resource, ResourceExt};

use crate::domain::{Domain, ENDPOINT, Id, Stored};
use crate::names::NODE_LABEL;
use crate::pod::{Labels, Pod};

/// A condition of a Node.
pub(crate) const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";

/// The name of a namespaced object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub namespace: String,
    pub name: String,
}

/// What a group of Fabric objects is rendered from, in the order in which they are applied.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The policy for the pods whose labels do not fit their endpoints.
    Isolated,
    Node(String),
    /// By the description of its endpoint.
    Pod(String),
    Policy(Name),
    /// The policy that allows what no NetworkPolicy isolates. It follows them, so that a first start opens no pod.
    Default,
    Service(Name),
    /// Those of a pod, by the description of its endpoint.
    HostPorts(String),
}

/// An object that was created, changed or deleted.
#[derive(Debug)]
pub struct Update<K> {
    pub object: Box<K>,
    pub is_deleted: bool,
}

/// A change on either side.
#[derive(Debug)]
pub enum Change {
    Namespace(Update<core::Namespace>),
    Node(Update<core::Node>),
    Pod(Update<core::Pod>),
    Policy(Update<NetworkPolicy>),
    Service(Update<Service>),
    Slice(Update<EndpointSlice>),
    Fabric(Id, Option<Stored>),
}

#[derive(Debug, PartialEq)]
pub(crate) struct Node {
    pub(crate) reference: ObjectReference,
    /// The name of its Fabric node.
    pub(crate) host: String,
    /// The addresses that the domain routes to it.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// Its `ExternalIP`s in families that also have an `InternalIP`. They may belong to a NAT device in front of the node.
    pub(crate) external: BTreeSet<IpAddr>,
    pub(crate) zone: Option<String>,
    /// A former network or a cloud controller has set the condition that keeps pods away.
    pub(crate) is_network_unavailable: bool,
}

/// The Kubernetes objects, and the Fabric domain.
#[derive(Debug, Default)]
pub struct Cluster {
    pub(crate) namespaces: BTreeMap<String, Labels>,
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) pods: BTreeMap<String, Pod>,
    /// For each label of a named port: how many pods have each number.
    pub(crate) named_ports: BTreeMap<String, BTreeMap<String, usize>>,
    pub(crate) policies: BTreeMap<Name, NetworkPolicy>,
    pub(crate) services: BTreeMap<Name, Service>,
    /// By service, and then by their own name.
    pub(crate) slices: BTreeMap<Name, BTreeMap<String, EndpointSlice>>,
    /// The Service of each slice.
    slice_owners: BTreeMap<Name, Name>,
    /// The external addresses of the Services of type LoadBalancer.
    pub(crate) assigned: BTreeMap<Name, Vec<IpAddr>>,
    /// Only pods and slices have changed since the addresses were assigned.
    pub(crate) is_pool_assigned: bool,
    /// The `externalIPs` that are served.
    pub(crate) external_ips: BTreeMap<Name, Vec<IpAddr>>,
    pub(crate) domain: Domain,
    /// Fabric's cluster version is too old for load balancers with `intercept`, `extends` and other recent fields.
    pub(crate) is_before_version_8: bool,
    /// Fabric's nodes are named by `names::node_name`, and not by the first DNS label.
    pub(crate) has_full_node_names: bool,
    /// The clients that nodes forward to pods and ClusterIPs.
    pub(crate) forward_from: Vec<ipnet::IpNet>,
    /// Unless it is Kubernetes' default.
    pub node_port_range: Option<std::ops::RangeInclusive<u16>>,
    /// The sources that must be rendered again.
    pub outdated: BTreeSet<Source>,
}

impl Name {
    fn of(object: &impl ResourceExt) -> Self {
        Self {
            namespace: object.namespace().unwrap_or_default(),
            name: object.name_any(),
        }
    }
}

impl<K> Update<K> {
    fn current(self) -> Option<K> {
        (!self.is_deleted).then_some(*self.object)
    }
}

impl Cluster {
    /// `network` is the Network of the pods.
    #[must_use]
    pub fn new(network: &str) -> Self {
        let mut cluster = Self::default();
        cluster.domain.network = network.to_owned();
        cluster.outdate_all();
        cluster
    }

    pub fn apply(&mut self, change: Change) {
        self.is_pool_assigned &= matches!(change, Change::Pod(_) | Change::Slice(_));
        match change {
            Change::Namespace(it) => {
                let (name, labels) = (it.object.name_any(), it.current().map(|it| it.labels().clone()));
                if set(&mut self.namespaces, name, labels) {
                    self.outdate_policies();
                }
            }
            Change::Node(it) => {
                let name = it.object.name_any();
                let current = it.current().map(|current| node(&current, self.has_full_node_names));
                if set(&mut self.nodes, name.clone(), current) {
                    self.outdated.insert(Source::Node(name));
                    self.outdate_users_of_nodes();
                }
            }
            Change::Pod(it) => self.set_pod(Pod::description(&it.object), it.current().as_ref().and_then(Pod::new)),
            Change::Policy(it) => {
                let name = Name::of(&*it.object);
                if set(&mut self.policies, name.clone(), it.current()) {
                    let crowded = self.pods.iter().filter(|(_, it)| it.has_too_many_labels());
                    self.outdated.extend(crowded.map(|(key, _)| Source::Pod(key.clone())));
                    self.outdated.insert(Source::Policy(name));
                }
            }
            Change::Service(it) => {
                let name = Name::of(&*it.object);
                set(&mut self.services, name.clone(), it.current());
                self.outdated.insert(Source::Service(name));
            }
            Change::Slice(it) => self.set_slice(it),
            Change::Fabric(id, object) => self.set_fabric(&id, object),
        }
    }

    pub(crate) fn outdate_all(&mut self) {
        self.is_pool_assigned = false;
        self.outdated.extend([Source::Isolated, Source::Default]);
        self.outdated.extend(self.nodes.keys().cloned().map(Source::Node));
        self.outdated.extend(self.pods.keys().cloned().map(Source::Pod));
        self.outdate_users_of_nodes();
    }

    fn outdate_policies(&mut self) {
        self.outdated.extend(self.policies.keys().cloned().map(Source::Policy));
    }

    fn outdate_users_of_nodes(&mut self) {
        self.outdate_policies();
        self.outdated.extend(self.services.keys().cloned().map(Source::Service));
        let mapped = self.pods.iter().filter(|(_, it)| !it.host_ports.is_empty());
        self.outdated
            .extend(mapped.map(|(key, _)| Source::HostPorts(key.clone())));
    }

    /// The object that events about a source refer to.
    pub(crate) fn reference(&self, source: &Source) -> Option<ObjectReference> {
        match source {
            Source::Node(name) => self.nodes.get(name).map(|it| it.reference.clone()),
            Source::Pod(key) | Source::HostPorts(key) => self.pods.get(key).map(|it| it.reference.clone()),
            Source::Policy(name) => self.policies.get(name).map(reference),
            Source::Service(name) => self.services.get(name).map(reference),
            Source::Isolated | Source::Default => None,
        }
    }

    fn set_pod(&mut self, key: String, pod: Option<Pod>) {
        if self.pods.get(&key) == pod.as_ref() {
            return;
        }
        let mut has_new_numbers = false;
        for (label, number) in pod.iter().flat_map(|it| it.named_ports.clone()) {
            let count = self.named_ports.entry(label).or_default().entry(number).or_default();
            has_new_numbers |= *count == 0;
            *count += 1;
        }
        // A rule for a number that no pod has is harmless, and goes with the policy's next rendering.
        for (label, number) in self.pods.remove(&key).into_iter().flat_map(|it| it.named_ports) {
            let numbers = self.named_ports.entry(label).or_default();
            numbers.entry(number).and_modify(|count| *count -= 1);
            numbers.retain(|_, count| *count > 0);
        }
        if has_new_numbers {
            self.outdate_policies();
        }
        set(&mut self.pods, key.clone(), pod);
        self.outdated.extend([Source::Pod(key.clone()), Source::HostPorts(key)]);
    }

    fn set_slice(&mut self, update: Update<EndpointSlice>) {
        let slice = Name::of(&*update.object);
        let name = update.object.labels().get("kubernetes.io/service-name").cloned();
        let service = name.map(|name| Name { name, ..slice.clone() });
        let former = self.slice_owners.remove(&slice);
        if let Some(former) = former.filter(|it| Some(it) != service.as_ref()) {
            self.set_slice_of(former, slice.name.clone(), None);
        }
        let Some(service) = service else { return };
        if !update.is_deleted {
            self.slice_owners.insert(slice.clone(), service.clone());
        }
        self.set_slice_of(service, slice.name, update.current());
    }

    fn set_slice_of(&mut self, service: Name, name: String, slice: Option<EndpointSlice>) {
        let mut slices = self.slices.remove(&service).unwrap_or_default();
        set(&mut slices, name, slice);
        set(
            &mut self.slices,
            service.clone(),
            Some(slices).filter(|it| !it.is_empty()),
        );
        self.outdated.insert(Source::Service(service));
    }

    fn set_fabric(&mut self, id: &Id, object: Option<Stored>) {
        let previous = self.domain.set(id, object);
        let current = self.domain.get(id);
        let Some(either) = current.or(previous.as_ref()) else {
            return;
        };
        if let Some(description) = either.container() {
            self.outdated
                .extend([Source::Pod, Source::HostPorts].map(|it| it(description.to_owned())));
        } else if id.kind != ENDPOINT {
            if current.map(|it| &it.spec) != previous.as_ref().map(|it| &it.spec) {
                self.outdate_all();
            }
        } else if either.is_rendered() && current != previous.as_ref() {
            self.outdated.extend(self.nodes.keys().cloned().map(Source::Node));
            self.outdate_policies();
        }
    }
}

/// A reference that stays the same while the object changes.
pub(crate) fn reference(object: &impl Resource<DynamicType = ()>) -> ObjectReference {
    object.object_ref(&())
}

fn node(node: &core::Node, has_full_name: bool) -> Node {
    let name = node.name_any();
    let addresses = node.status.iter().flat_map(|it| it.addresses.iter().flatten());
    let [internal, external] = ["InternalIP", "ExternalIP"].map(|kind| {
        let of_kind = addresses.clone().filter(|address| address.type_ == kind);
        BTreeSet::<IpAddr>::from_iter(of_kind.filter_map(|address| address.address.parse().ok()))
    });
    let has_internal = |address: &IpAddr| internal.iter().any(|other| other.is_ipv4() == address.is_ipv4());
    let (external, sole): (BTreeSet<_>, _) = external.into_iter().partition(has_internal);
    let host = match node.annotations().get(NODE_LABEL) {
        _ if has_full_name => crate::names::node_name(&name),
        Some(annotated) => annotated.clone(),
        None => name.split('.').next().unwrap_or_default().to_owned(),
    };
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    Node {
        reference: reference(node),
        host,
        addresses: &internal | &sole,
        external,
        zone: node.labels().get("topology.kubernetes.io/zone").cloned(),
        is_network_unavailable: conditions
            .any(|condition| condition.type_ == NETWORK_UNAVAILABLE && condition.status == "True"),
    }
}

/// Sets or removes an entry, and returns whether that changes it.
fn set<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> bool {
    let changes = map.get(&key) != value.as_ref();
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
    changes
}
