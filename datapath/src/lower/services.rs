//! Lowers load balancers to services and pools.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use datapath_common::nat::{
    BACKEND_ACTIVE, BACKEND_EXTERNAL, NatKey, SERVICE_LISTED, SERVICE_RESTRICTED, SHARD_SHIFT, Service, ServiceKey,
};
use membership::id::NodeId;
use overlay::forwarding::edge::{Balancer, Frontend};
use overlay::forwarding::targets::{Target, Targets};
use overlay::object::LoadBalancerSpec;
use overlay::object::load_balancer::{Affinity, AffinityTimeout, ServicePort};

use super::edge::{LocalEdge, Pools};
use super::flag;
use super::maglev::{self, Member};
use crate::table::registry::{Prefix, Tables};
use crate::table::tables::{address, ip};

/// Entries multiply by ports and addresses. No map holds more, so further ones would only use memory.
const ENTRIES_MAX: usize = 524_288;

pub(super) fn lower(local: &LocalEdge, tables: &mut Tables) -> Pools {
    let (all, mut pools) = (Targets::new(&local.edge), Pools::new());
    let host_ports = local
        .edge
        .members
        .values()
        .filter(|member| member.host_labels.is_some());
    let hosts = BTreeMap::from_iter(host_ports.map(|member| (member.host, &*member.addresses)));
    let specs = local.edge.balancers.values().map(|balancer| &balancer.spec);
    let external = BTreeSet::from_iter(specs.flat_map(|spec| spec.backends.external.iter().copied()));
    for (name, balancer) in &local.edge.balancers {
        let spec = &balancer.spec;
        let timeout = spec.affinity_timeout.map_or(0, AffinityTimeout::seconds);
        let at_host = host_frontends(balancer, &hosts);
        for (position, frontend) in balancer.frontends.iter().chain(&at_host).enumerate() {
            let Some(&(_, router_mac)) = frontend.scope.first().and_then(|network| local.segments.get(network)) else {
                continue;
            };
            let targets = all.of(name, frontend);
            let ids = add_pools(&targets, &mut pools);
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
                if is_listed && tables.service_backends.len() < ENTRIES_MAX {
                    list_backends(key, port, &targets, &external, tables);
                }
                if tables.source_ranges.len() < ENTRIES_MAX {
                    add_source_ranges(key, spec, tables);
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
                    tables.services.insert(NatKey { number, ..key }, service);
                }
            }
        }
    }
    pools.remove(&0);
    pools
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
    tables: &mut Tables,
) {
    tables.service_backends.extend(targets.iter().map(|target| {
        let address = address(target.address);
        (
            ServiceKey { service, address },
            u32::from(target.port(port))
                | flag(target.is_active, BACKEND_ACTIVE)
                | flag(external.contains(&target.address), BACKEND_EXTERNAL),
        )
    }));
}

fn add_source_ranges(service: NatKey, spec: &LoadBalancerSpec, tables: &mut Tables) {
    let ranges = spec.source_ranges.iter().map(|range| range.net());
    for range in ranges.filter(|range| range.addr().is_ipv4() == ip(service.address).is_ipv4()) {
        let address = address(range.network());
        let length = 8 * size_of::<ServiceKey>() as u32 - u32::from(range.max_prefix_len() - range.prefix_len());
        let data = ServiceKey { service, address };
        tables.source_ranges.insert(Prefix { data, length }, 0);
    }
}
