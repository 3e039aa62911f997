//! Lowers load balancers to services and pools.

mod changes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use datapath_common::nat::{
    BACKEND_ACTIVE, BACKEND_EXTERNAL, NatKey, SERVICE_LISTED, SERVICE_RESTRICTED, SHARD_SHIFT, Service, ServiceKey,
};
use membership::id::{Label, NodeId};
use overlay::forwarding::edge::{Balancer, Edge, EdgeEndpoint, Frontend};
use overlay::forwarding::targets::{Target, Targets};
use overlay::object::LoadBalancerSpec;
use overlay::object::load_balancer::{Affinity, AffinityTimeout, ServicePort};

use super::edge::{LocalEdge, LoweredEdge, Pools};
use super::flag;
use super::maglev::{self, Member};
use crate::table::registry::{Prefix, Tables};
use crate::table::tables::{address, ip};

/// Entries multiply by ports and addresses. No map holds more, so further ones would only use memory.
const ENTRIES_MAX: usize = 524_288;

/// The entries of one load balancer.
#[derive(Debug, Default)]
pub(super) struct Entries {
    services: Vec<(NatKey, Service)>,
    backends: Vec<(ServiceKey, u32)>,
    source_ranges: Vec<(Prefix<ServiceKey>, u32)>,
    pools: Vec<u64>,
}

/// What the next update can reuse, sorted by name.
pub(super) type Cache = Vec<(Label, Arc<Entries>)>;

struct Lowering<'a> {
    local: &'a LocalEdge,
    targets: Targets<'a>,
    hosts: BTreeMap<NodeId, &'a [IpAddr]>,
    external: BTreeSet<IpAddr>,
    backend_count: usize,
    range_count: usize,
}

/// Takes the entries of the unchanged load balancers from `previous`.
pub(super) fn lower(local: &LocalEdge, previous: Option<&LoweredEdge>, tables: &mut Tables) -> (Pools, Cache) {
    let reuse = previous
        .filter(|previous| !previous.cache.is_empty())
        .and_then(|previous| Some((previous, changes::changed_balancers(&previous.local, local)?)));
    let excerpt = reuse
        .as_ref()
        .map(|(_, changed)| changes::excerpt(&local.edge, changed));
    let mut lowering = Lowering {
        local,
        targets: Targets::new(excerpt.as_ref().unwrap_or(&local.edge)),
        hosts: host_ports(&local.edge)
            .map(|member| (member.host, &*member.addresses))
            .collect(),
        external: external_backends(&local.edge),
        backend_count: 0,
        range_count: 0,
    };
    let (mut pools, mut cache) = (Pools::new(), Cache::new());
    let mut cached = previous.iter().flat_map(|previous| &previous.cache);
    for (name, balancer) in &local.edge.balancers {
        let entries = if let Some((previous, changed)) = &reuse
            && !changed.contains(name)
            && let Some((_, entries)) = cached.find(|(other, _)| other == name)
        {
            for (id, members) in entries.pools.iter().filter_map(|id| previous.pools.get_key_value(id)) {
                pools.entry(*id).or_insert_with(|| members.clone());
            }
            entries.clone()
        } else {
            Arc::new(lowering.balancer(name, balancer, &mut pools))
        };
        lowering.backend_count += entries.backends.len();
        lowering.range_count += entries.source_ranges.len();
        cache.push((name.clone(), entries));
    }
    let all = || cache.iter().map(|(_, entries)| entries);
    tables.services = all().flat_map(|entries| &entries.services).copied().collect();
    tables.service_backends = all().flat_map(|entries| &entries.backends).copied().collect();
    tables.source_ranges = all().flat_map(|entries| &entries.source_ranges).copied().collect();
    if lowering.backend_count.max(lowering.range_count) >= ENTRIES_MAX {
        // Some load balancers may be incomplete.
        cache.clear();
    }
    pools.remove(&0);
    (pools, cache)
}

fn host_ports(edge: &Edge) -> impl Iterator<Item = &Arc<EdgeEndpoint>> {
    edge.members.values().filter(|member| member.host_labels.is_some())
}

fn external_backends(edge: &Edge) -> BTreeSet<IpAddr> {
    let specs = edge.balancers.values().map(|balancer| &balancer.spec);
    specs.flat_map(|spec| spec.backends.external.iter().copied()).collect()
}

impl Lowering<'_> {
    fn balancer(&self, name: &Label, balancer: &Balancer, pools: &mut Pools) -> Entries {
        let Self { local, external, .. } = self;
        let mut entries = Entries::default();
        let spec = &balancer.spec;
        let timeout = spec.affinity_timeout.map_or(0, AffinityTimeout::seconds);
        let at_host = host_frontends(balancer, &self.hosts);
        for (position, frontend) in balancer.frontends.iter().chain(&at_host).enumerate() {
            let Some(&(_, router_mac)) = frontend.scope.first().and_then(|network| local.segments.get(network)) else {
                continue;
            };
            let targets = self.targets.of(name, frontend);
            let ids = add_pools(&targets, pools);
            entries.pools.extend(&ids);
            for port in spec.ports.iter() {
                let number = if position < balancer.frontends.len() {
                    Some(port.port)
                } else {
                    port.node_port
                };
                let Some(number) = number else { continue };
                let key = local.key(
                    (port.protocol as u32) << 16 | u32::from(number.get()),
                    address(frontend.address),
                );
                let is_listed = timeout != 0
                    || targets.iter().any(|target| external.contains(&target.address))
                    || targets.iter().any(|target| target.port(port) != port.target());
                if is_listed && self.backend_count + entries.backends.len() < ENTRIES_MAX {
                    list_backends(key, port, &targets, external, &mut entries);
                }
                if self.range_count + entries.source_ranges.len() < ENTRIES_MAX {
                    add_source_ranges(key, spec, &mut entries);
                }
                for (shard, &pool) in (0..).zip(&ids) {
                    let service = Service {
                        pool,
                        previous: 0,
                        router_mac,
                        target_port: port.target(),
                        affinity: flag(spec.affinity == Some(Affinity::ClientAddress), 1 + timeout),
                        zero: (ids.len() as u32 - 1)
                            | flag(is_listed, SERVICE_LISTED)
                            | flag(!spec.source_ranges.is_empty(), SERVICE_RESTRICTED),
                    };
                    let number = key.number | shard << SHARD_SHIFT;
                    entries.services.push((NatKey { number, ..key }, service));
                }
            }
        }
        entries
    }
}

/// With `nodes.local`, endpoints reach their own host's node ports without its stack, and so keep their addresses.
fn host_frontends(balancer: &Balancer, hosts: &BTreeMap<NodeId, &[IpAddr]>) -> Vec<Frontend> {
    let is_local = balancer.spec.nodes.as_ref().is_some_and(|nodes| nodes.local);
    let here = balancer
        .frontends
        .iter()
        .find_map(|frontend| frontend.client_host)
        .filter(|_| is_local);
    let addresses = here.and_then(|here| hosts.get(&here).copied()).unwrap_or_default();
    let frontends = addresses.iter().filter_map(|&address| {
        let first = balancer
            .frontends
            .iter()
            .find(|frontend| frontend.address.is_ipv4() == address.is_ipv4())?;
        Some(Frontend {
            address,
            only_host: None,
            ..first.clone()
        })
    });
    frontends.collect()
}

/// Returns the IDs, of which there is at least one.
fn add_pools(targets: &[Target<'_>], pools: &mut Pools) -> Vec<u64> {
    let members = targets.iter().filter(|target| target.is_active).map(|target| Member {
        address: address(target.address),
        weight: target.weight(),
    });
    let shards = maglev::split(members.collect());
    let ids = Vec::from_iter(shards.iter().map(|members| maglev::id(members)));
    pools.extend(ids.iter().copied().zip(shards));
    ids
}

/// Inactive backends are listed too, because a gateway node may still choose one.
fn list_backends(
    service: NatKey,
    port: &ServicePort,
    targets: &[Target<'_>],
    external: &BTreeSet<IpAddr>,
    entries: &mut Entries,
) {
    entries.backends.extend(targets.iter().map(|target| {
        let address = address(target.address);
        (
            ServiceKey { service, address },
            u32::from(target.port(port))
                | flag(target.is_active, BACKEND_ACTIVE)
                | flag(external.contains(&target.address), BACKEND_EXTERNAL),
        )
    }));
}

fn add_source_ranges(service: NatKey, spec: &LoadBalancerSpec, entries: &mut Entries) {
    let ranges = spec.source_ranges.iter().map(|range| range.net());
    for range in ranges.filter(|range| range.addr().is_ipv4() == ip(service.address).is_ipv4()) {
        let address = address(range.network());
        let length = 8 * size_of::<ServiceKey>() as u32 - u32::from(range.max_prefix_len() - range.prefix_len());
        let data = ServiceKey { service, address };
        entries.source_ranges.push((Prefix { data, length }, 0));
    }
}
