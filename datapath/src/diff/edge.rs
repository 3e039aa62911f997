//! Map operations for gateways and load balancers. Their order does not affect isolation: the programs check the domain
//! of every entry, and drop packets that have no translation.

use std::collections::{BTreeMap, BTreeSet};

use datapath_common::nat::{BlockKey, NatKey, ServiceKey};
use datapath_common::slot;

use super::{never, removals, writes};
use crate::table::registry::{Entry, Key, Operation, Prefix, Tables};

/// Orders additions before removals, and then invalidates the cached flows of `domains`.
pub(crate) fn diff(installed: &Tables, wanted: &Tables, domains: impl IntoIterator<Item = u32>) -> Vec<Operation> {
    let mut operations = Vec::new();
    macro_rules! tables {
        ($($field:ident $variant:ident),+) => {
            $(operations.extend(
                writes(&installed.$field, &wanted.$field, never).map(|(k, v)| Operation::Put(Entry::$variant(k, v))),
            );)+
            $(operations.extend(
                removals(&installed.$field, &wanted.$field, never).map(|k| Operation::Remove(Key::$variant(k))),
            );)+
        };
    }
    tables!(backends Backend, service_backends ServiceBackend, source_ranges SourceRange, services Service);
    tables!(port_owners PortOwner, port_blocks PortBlock);
    let former_owners = installed
        .port_owners
        .iter()
        .filter(|(key, owner)| wanted.port_owners.get(key) != Some(owner));
    let slots = BTreeSet::from_iter(former_owners.map(|(_, owner)| slot::station(owner.vni, owner.mac)));
    operations.extend(slots.into_iter().map(Operation::Bump));
    tables!(search_hosts SearchHost, host_shares HostShare, learned_routes LearnedRoute);
    tables!(vlan_exits VlanExit, vlans Vlan);
    // The tables above invalidate no whole domain.
    let uncached = operations.len();
    tables!(host_addresses HostAddress, host_routes HostRoute, gateways Gateway, externals External, floating Floating);
    if operations.len() > uncached {
        operations.extend(domains.into_iter().map(|domain| Operation::Bump(slot::domain(domain))));
    }
    operations
}

impl Tables {
    /// The gateway and load balancer entries that belong to a domain.
    pub(crate) fn edge_of(&self, domain: u32) -> Self {
        let block = |domain| BlockKey {
            domain,
            endpoint: 0,
            v4: 0,
            index: 0,
        };
        let mut own = Self {
            floating: domain_entries(&self.floating, domain),
            port_owners: domain_entries(&self.port_owners, domain),
            services: domain_entries(&self.services, domain),
            backends: domain_entries(&self.backends, domain),
            search_hosts: domain_entries(&self.search_hosts, domain),
            ..Self::default()
        };
        let service = |domain| ServiceKey {
            service: NatKey { domain, ..NatKey::ZERO },
            address: [0; 16],
        };
        let range = |domain| Prefix {
            data: service(domain),
            length: 0,
        };
        own.service_backends
            .extend(self.service_backends.range(service(domain)..service(domain + 1)));
        own.source_ranges
            .extend(self.source_ranges.range(range(domain)..range(domain + 1)));
        own.gateways
            .extend(self.gateways.iter().filter(|(_, it)| it.domain == domain));
        own.externals
            .extend(self.externals.iter().filter(|(_, it)| it.domain == domain));
        own.port_blocks
            .extend(self.port_blocks.range(block(domain)..block(domain + 1)));
        own
    }

    /// The pools that services refer to.
    pub(crate) fn pools(&self) -> BTreeSet<u64> {
        self.services.values().map(|it| it.pool).collect()
    }

    /// The domains that have a gateway.
    pub(crate) fn gateway_domains(&self) -> BTreeSet<u32> {
        self.gateways.values().map(|it| it.domain).collect()
    }
}

fn domain_entries<V: Copy>(table: &BTreeMap<NatKey, V>, domain: u32) -> BTreeMap<NatKey, V> {
    let first = |domain| NatKey {
        domain,
        number: 0,
        address: [0; 16],
    };
    table
        .range(first(domain)..first(domain + 1))
        .map(|(key, value)| (*key, *value))
        .collect()
}
