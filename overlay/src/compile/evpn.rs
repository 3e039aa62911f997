//! Compiles the machines behind external VTEPs. The routing daemon installs all that it hears, so this pass filters it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use super::endpoints::CompiledEndpoint;
use super::ruleset::Selectors;
use crate::forwarding::{FdbEntry, Forwarding, Location, Stretch};
use crate::object::endpoint::Labels;
use crate::types::name::{EndpointName, Mac};
use crate::view::View;
use crate::view::evpn::EvpnRoutes;

/// Adds each segment's [`Stretch`], and its machines to the FDB. A MAC or IP address of an endpoint or router is ignored.
pub(super) fn add(
    view: &View,
    admitted: &BTreeMap<EndpointName, CompiledEndpoint<'_>>,
    selectors: &Selectors,
    forwarding: &mut Forwarding,
) {
    let nothing = EvpnRoutes::default();
    for (name, segment) in &mut forwarding.networks {
        let Some(spec) = view.networks[name]
            .spec
            .evpn
            .as_deref()
            .filter(|_| view.spec.permits_evpn())
        else {
            continue;
        };
        let (vni, routes) = (segment.vni, view.evpn.get(&segment.vni).unwrap_or(&nothing));
        let endpoints = admitted.values().filter(|it| it.vni == vni);
        let router = segment.router.as_ref().and_then(|it| forwarding.routers.get(it));
        let macs = endpoints
            .clone()
            .flat_map(|it| it.held.macs.iter().copied().chain([it.mac]));
        let macs = BTreeSet::from_iter(macs.chain(router.map(|it| it.mac)));
        let mut taken = BTreeSet::from_iter(macs.iter().map(|it| IpAddr::from(it.link_local())));
        taken.extend(endpoints.flat_map(|it| it.own_addresses().chain(it.held_host_addresses())));
        taken.extend(
            router
                .iter()
                .flat_map(|it| it.addresses.get(name))
                .flat_map(BTreeMap::keys),
        );

        let is_trusted = |vtep: &Ipv4Addr| spec.trusts(*vtep) && !view.edge.node_addresses.contains(&(*vtep).into());
        let flood = BTreeSet::from_iter(routes.flood.iter().copied().filter(is_trusted));
        let mut vteps = flood.clone();
        for (mac, machine) in &routes.machines {
            if is_trusted(&machine.vtep) && !macs.contains(mac) {
                let addresses = machine.addresses.iter().copied();
                let entry = FdbEntry {
                    addresses: addresses.filter(|it| spec.accepts(*it) && taken.insert(*it)).collect(),
                    ..fdb_entry(&spec.labels, selectors, Some(*mac), Location::External(machine.vtep))
                };
                forwarding.stations.insert((vni, *mac), entry);
                vteps.insert(machine.vtep);
            }
        }
        forwarding.stations.insert(
            (vni, Mac::MACHINES),
            fdb_entry(&spec.labels, selectors, None, Location::Unknown),
        );
        let detached = admitted
            .iter()
            .filter(|(_, it)| it.vni == vni && !forwarding.stations.contains_key(&(vni, it.mac)));
        let reserved = detached.map(|(name, it)| {
            (
                name.clone(),
                Vec::from_iter(it.own_addresses().filter(|it| spec.accepts(*it))),
            )
        });
        let (reserved, spec) = (reserved.filter(|(_, it)| !it.is_empty()).collect(), spec.clone());
        segment.stretch = Some(Arc::new(Stretch {
            spec,
            flood,
            vteps,
            reserved,
        }));
    }
}

/// The FDB entry of a machine, without addresses.
pub(super) fn fdb_entry(labels: &Labels, selectors: &Selectors, mac: Option<Mac>, place: Location) -> FdbEntry {
    let suffix = mac.map_or_else(|| "machine".into(), |it| it.to_string().replace(':', ""));
    FdbEntry {
        endpoint: format!("external-{suffix}")
            .parse()
            .expect("it has only letters, digits and a hyphen"),
        place,
        addresses: BTreeSet::new(),
        prefixes: BTreeSet::new(),
        identity: labels.identity(),
        groups: selectors.groups(labels),
        sharing: None,
    }
}
