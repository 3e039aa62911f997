//! Indexes a domain's endpoints by their MAC and IP addresses.

use std::net::IpAddr;

use rpds::RedBlackTreeSetSync;

use crate::object::EndpointSpec;
use crate::types::name::{EndpointName, Mac};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AssignedAddress {
    Mac(Mac),
    Address(IpAddr),
    /// A single address in `allowedAddresses`.
    Allowed(IpAddr),
    /// A subport's VLAN ID.
    Tag(u16),
}

/// Cheap to clone. A name is `None` only as the start of a range.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Holders(RedBlackTreeSetSync<(AssignedAddress, Option<EndpointName>)>);

impl Holders {
    /// Records that an endpoint was created, changed or deleted.
    pub(super) fn update(&mut self, name: &EndpointName, old: Option<&EndpointSpec>, new: Option<&EndpointSpec>) {
        let [old, new] = [old, new].map(|spec| Vec::from_iter(spec.into_iter().flat_map(addresses)));
        for address in old.iter().filter(|address| !new.contains(address)) {
            self.0.remove_mut(&(*address, Some(name.clone())));
        }
        for address in new.iter().filter(|address| !old.contains(address)) {
            self.0.insert_mut((*address, Some(name.clone())));
        }
    }

    /// The endpoints of all networks that have the address, in name order.
    pub(crate) fn of(&self, address: AssignedAddress) -> impl Iterator<Item = &EndpointName> {
        let entries = self.0.range((address, None)..);
        entries.map_while(move |(held, name)| name.as_ref().filter(|_| *held == address))
    }
}

fn addresses(spec: &EndpointSpec) -> impl Iterator<Item = AssignedAddress> {
    let own = spec.addresses.iter().copied().map(AssignedAddress::Address);
    let allowed = spec.allowed_addresses.iter().filter_map(|prefix| prefix.host_address());
    own.chain(allowed.map(AssignedAddress::Allowed))
        .chain(spec.mac.map(AssignedAddress::Mac))
        .chain(spec.trunk.as_ref().map(|trunk| AssignedAddress::Tag(trunk.vlan.get())))
}
