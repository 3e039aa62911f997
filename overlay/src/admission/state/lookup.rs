//! Indexes of a domain's objects, which keep admission linear. Each is built on first use.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use ipnet::IpNet;

use super::contents::Contents;
use crate::object::{EndpointSpec, RouterSpec};
use crate::types::name::{EndpointName, NetworkName, RouterName};
use crate::types::prefix_index::PrefixIndex;
use crate::types::subnet::Subnet;

type ByNetwork<'a, T> = OnceCell<BTreeMap<&'a NetworkName, Vec<T>>>;

pub(crate) struct Lookup<'a> {
    contents: &'a Contents,
    /// Each subnet's network, and its position there.
    subnets: OnceCell<PrefixIndex<(&'a NetworkName, usize)>>,
    endpoints: ByNetwork<'a, (&'a EndpointName, &'a EndpointSpec)>,
    routers: ByNetwork<'a, (&'a RouterName, &'a RouterSpec)>,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(contents: &'a Contents) -> Self {
        Self {
            contents,
            subnets: OnceCell::new(),
            endpoints: OnceCell::new(),
            routers: OnceCell::new(),
        }
    }

    /// The subnets that overlap a prefix or contain an address, each with its network.
    pub(crate) fn subnets(&self, prefix: impl Into<IpNet>) -> impl Iterator<Item = (&'a NetworkName, Subnet)> {
        let networks = &self.contents.networks;
        let index = self.subnets.get_or_init(|| {
            let subnets = networks.iter().flat_map(|(name, (spec, _))| {
                let subnets = spec.subnets.iter().enumerate();
                subnets.map(move |(position, it)| (it.net(), (name, position)))
            });
            subnets.collect()
        });
        let found = index.overlapping(prefix.into());
        found.map(move |(_, &(name, position))| (name, networks[name].0.subnets[position]))
    }

    pub(crate) fn endpoints_of(&self, network: &NetworkName) -> &[(&'a EndpointName, &'a EndpointSpec)] {
        let all = self.contents.endpoints.iter().map(|it| (&it.1.network, it));
        self.endpoints
            .get_or_init(|| group(all))
            .get(network)
            .map_or(&[], Vec::as_slice)
    }

    /// The routers that list a network. There is more than one only after concurrent writes.
    pub(crate) fn routers_of(&self, network: &NetworkName) -> &[(&'a RouterName, &'a RouterSpec)] {
        let routers = self.contents.routers.iter();
        let all = routers.flat_map(|it| it.1.networks.iter().map(move |network| (network, it)));
        self.routers
            .get_or_init(|| group(all))
            .get(network)
            .map_or(&[], Vec::as_slice)
    }
}

pub(crate) fn group<K: Ord, T>(entries: impl Iterator<Item = (K, T)>) -> BTreeMap<K, Vec<T>> {
    let mut groups = BTreeMap::<K, Vec<T>>::new();
    entries.for_each(|(key, value)| groups.entry(key).or_default().push(value));
    groups
}
