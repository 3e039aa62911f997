//! Compiles what provider networks have in addition to others.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::evpn::fdb_entry;
use super::ruleset::Selectors;
use crate::forwarding::{Forwarding, Location, Port, Services};
use crate::types::name::Mac;

/// Adds the FDB entry that stands for each VLAN's other machines.
pub(super) fn add_machines(selectors: &Selectors, forwarding: &mut Forwarding) {
    for segment in forwarding.networks.values() {
        if let Some(provider) = &segment.services.provider {
            let entry = fdb_entry(&provider.labels, selectors, None, Location::Unknown);
            forwarding.stations.insert((segment.vni, Mac::MACHINES), entry);
        }
    }
}

/// The site's routers that a port's addresses can use. A link-local one serves every IPv6 subnet.
pub(super) fn gateways(services: &Services, port: &Port) -> BTreeSet<IpAddr> {
    let subnet_of = |address: IpAddr| services.subnets.iter().find(|subnet| subnet.contains(address));
    let serves = |gateway: IpAddr, own: IpAddr| subnet_of(gateway).map_or(own.is_ipv6(), |subnet| subnet.contains(own));
    let all = services
        .provider
        .iter()
        .flat_map(|provider| provider.gateways.iter().copied());
    all.filter(|gateway| port.addresses.keys().any(|own| serves(*gateway, *own)))
        .collect()
}
