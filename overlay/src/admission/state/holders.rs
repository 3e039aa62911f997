//! Finds the endpoints that have a MAC or IP address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::contents::Contents;
use crate::object::EndpointSpec;
use crate::types::name::{EndpointName, Mac, NetworkName};

/// For fewer objects, scanning the endpoints is faster than indexing them.
const INDEXED_FROM: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AssignedAddress {
    Mac(Mac),
    Address(IpAddr),
}

pub(crate) struct Holders(Option<BTreeSet<(AssignedAddress, Option<EndpointName>)>>);

impl Holders {
    /// Builds an index if the number of `objects` to check justifies one.
    pub(crate) fn new(contents: &Contents, objects: usize) -> Self {
        Self((objects >= INDEXED_FROM).then(|| {
            contents
                .endpoints
                .iter()
                .flat_map(|(name, spec)| entries(name, spec))
                .collect()
        }))
    }

    /// Adds the values that were chosen for an endpoint.
    pub(crate) fn add(&mut self, name: &EndpointName, spec: &EndpointSpec) {
        if let Some(index) = &mut self.0 {
            index.extend(entries(name, spec));
        }
    }

    /// The endpoints of a network, other than `name`, that have the address, in name order.
    pub(crate) fn others<'a>(
        &'a self,
        contents: &'a Contents,
        (name, network): (&'a EndpointName, &'a NetworkName),
        held: AssignedAddress,
    ) -> impl Iterator<Item = &'a EndpointName> {
        let indexed = self
            .0
            .iter()
            .flat_map(move |index| index.range((held, None)..).take_while(move |(it, _)| *it == held));
        let scanned = contents
            .endpoints
            .iter()
            .take_while(|_| self.0.is_none())
            .filter(move |(_, spec)| all_held(spec).any(|it| it == held));
        let all = indexed
            .filter_map(|(_, name)| name.as_ref())
            .chain(scanned.map(|(name, _)| name));
        all.filter(move |other| {
            *other != name && contents.endpoints.get(*other).is_some_and(|it| it.network == *network)
        })
    }
}

fn all_held(spec: &EndpointSpec) -> impl Iterator<Item = AssignedAddress> {
    spec.addresses
        .iter()
        .copied()
        .map(AssignedAddress::Address)
        .chain(spec.mac.map(AssignedAddress::Mac))
}

fn entries(name: &EndpointName, spec: &EndpointSpec) -> impl Iterator<Item = (AssignedAddress, Option<EndpointName>)> {
    all_held(spec).map(|held| (held, Some(name.clone())))
}
