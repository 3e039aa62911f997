//! Lists the workloads that a host's traffic history may mention.

use std::collections::BTreeMap;

use super::endpoints::CompiledEndpoint;
use crate::forwarding::{RecordedEndpoint, Recording, Segment};
use crate::types::name::{EndpointName, NetworkName};
use crate::view::View;

pub(super) fn compile(
    view: &View,
    networks: &BTreeMap<NetworkName, Segment>,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
) -> Option<Recording> {
    view.spec.traffic_history?;
    let mut recording = Recording::default();
    for network in view.networks.values() {
        let external = network.spec.evpn.iter().map(|evpn| &evpn.labels);
        for labels in external.chain(network.spec.provider.iter().map(|provider| &provider.labels)) {
            recording.machines.insert(labels.identity(), labels.clone());
        }
    }
    for (name, endpoint) in admitted {
        if endpoint.attachment.is_some() && networks.contains_key(endpoint.network) {
            let addresses = endpoint.own_addresses().chain(endpoint.held_host_addresses());
            let recorded = RecordedEndpoint {
                identity: endpoint.labels.identity(),
                labels: endpoint.labels.clone(),
                addresses: addresses.chain([endpoint.mac.link_local().into()]).collect(),
            };
            recording.endpoints.insert(name.clone(), recorded);
        }
    }
    Some(recording)
}
