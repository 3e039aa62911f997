//! The owners of provider networks' VLANs, across all domains. If two networks have the same VLAN, the older one keeps it.

use std::collections::BTreeMap;

use membership::record::Intent;

use super::cluster::network;
use super::vni::Owner;
use crate::object::vlan::ProviderVlan;

/// The VLAN that a version of a Network asks for.
pub(super) fn requested(intent: &Intent) -> Option<(ProviderVlan, Owner)> {
    network(intent).and_then(|(spec, owner)| Some((spec.vlan()?, owner)))
}

/// The owner of each VLAN that several networks have.
pub(super) fn contested(requests: impl Iterator<Item = (ProviderVlan, Owner)>) -> BTreeMap<ProviderVlan, Owner> {
    let mut requests = Vec::from_iter(requests);
    requests.sort();
    let by_vlan = requests.chunk_by(|a, b| a.0 == b.0);
    by_vlan
        .filter(|rivals| rivals.len() > 1)
        .map(|rivals| rivals[0].clone())
        .collect()
}
