//! What the network needs of a pod: the labels of its endpoint, and its host ports.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt as _;

use crate::names::{self, ISOLATED_LABEL, NAMESPACE_LABEL, NODE_LABEL};

/// The number of labels that an endpoint may have.
const LABELS_MAX: usize = 32;

pub type Labels = BTreeMap<String, String>;

/// What the network needs to know about a pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Pod {
    pub(crate) reference: core::ObjectReference,
    /// All labels that its endpoint should have.
    labels: Labels,
    /// The labels that stand for its named ports.
    pub(crate) named_ports: Labels,
    pub(crate) node: String,
    /// The ports that have a `hostPort`, until the pod has ended.
    pub(crate) host_ports: Vec<core::ContainerPort>,
}

/// Policies use more of a pod's labels than its endpoint can have.
#[derive(Debug, thiserror::Error)]
#[error("NetworkPolicies use more of the pod's labels and named ports than the {LABELS_MAX} that an endpoint can have")]
pub struct TooManyLabels;

impl Pod {
    /// Returns `None` for a pod that has no endpoint: it is not scheduled, or uses the host's network.
    #[must_use]
    pub fn new(pod: &core::Pod) -> Option<Self> {
        let spec = pod.spec.as_ref().filter(|it| it.host_network != Some(true))?;
        let sidecars = spec
            .init_containers
            .iter()
            .flatten()
            .filter(|it| it.restart_policy.is_some());
        let ports = sidecars
            .chain(&spec.containers)
            .flat_map(|it| it.ports.iter().flatten());
        let phase = pod.status.as_ref().and_then(|it| it.phase.as_deref());
        let has_ended = matches!(phase, Some("Succeeded" | "Failed"));
        // kubelet does not map the ports of init containers.
        let host_ports = spec.containers.iter().flat_map(|it| it.ports.iter().flatten());
        let host_ports = host_ports.filter(|it| it.host_port.is_some_and(|port| port > 0) && !has_ended);
        let named_ports = Labels::from_iter(ports.filter_map(|port| {
            let key = names::port_label(&names::protocol(port.protocol.as_deref()), port.name.as_ref()?);
            Some((key, port.container_port.to_string()))
        }));
        let own = pod
            .labels()
            .iter()
            .map(|(key, value)| (names::label_key(key), value.clone()));
        let mut labels = Labels::from_iter(own.chain(named_ports.clone()));
        labels.insert(NAMESPACE_LABEL.into(), pod.namespace()?);
        labels.insert(NODE_LABEL.into(), names::label_value(spec.node_name.as_ref()?));
        Some(Self {
            reference: crate::cluster::reference(pod),
            labels,
            named_ports,
            node: spec.node_name.clone()?,
            host_ports: host_ports.cloned().collect(),
        })
    }

    /// The description of its endpoint, by which the controller finds that.
    #[must_use]
    pub fn description(pod: &core::Pod) -> String {
        names::description("Pod", &pod.namespace().unwrap_or_default(), &pod.name_any())
    }

    pub(crate) fn has_too_many_labels(&self) -> bool {
        self.labels.len() > LABELS_MAX
    }

    /// The labels with which it is cut off from all but its node.
    pub(crate) fn isolating_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        labels.retain(|key, _| key == NAMESPACE_LABEL || key == NODE_LABEL);
        labels.insert(ISOLATED_LABEL.into(), "true".into());
        labels
    }

    /// The labels of its endpoint. If not all fit, those whose keys are in `used` come first.
    pub fn labels(&self, used: impl FnOnce() -> BTreeSet<String>) -> Result<Labels, TooManyLabels> {
        if !self.has_too_many_labels() {
            return Ok(self.labels.clone());
        }
        let used = used();
        let is_needed = |key: &String| used.contains(key) || key == NAMESPACE_LABEL || key == NODE_LABEL;
        let (mut needed, others): (Labels, Labels) = self.labels.clone().into_iter().partition(|it| is_needed(&it.0));
        let room = LABELS_MAX.checked_sub(needed.len()).ok_or(TooManyLabels)?;
        needed.extend(others.into_iter().take(room));
        Ok(needed)
    }
}
