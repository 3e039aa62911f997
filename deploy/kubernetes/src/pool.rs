//! Assigns the addresses of the gateway's pool to the Services of type LoadBalancer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServiceSpec};

use crate::cluster::{Cluster, Name, Source};
use crate::domain::LOAD_BALANCER;

const CLASS: &str = "kube.fabric/gateway";

/// The Service's spec, if Fabric is responsible for its external addresses.
pub(crate) fn balanced(service: &Service) -> Option<&ServiceSpec> {
    let spec = service.spec.as_ref()?;
    let is_ours = spec.load_balancer_class.as_ref().is_none_or(|it| it == CLASS);
    (spec.type_.as_deref() == Some("LoadBalancer") && is_ours).then_some(spec)
}

/// Whether only some clients may use the external addresses. Fabric cannot enforce that, so it assigns none.
pub(crate) fn is_restricted(service: &Service) -> bool {
    let field = service
        .spec
        .iter()
        .flat_map(|it| it.load_balancer_source_ranges.iter().flatten());
    let annotations = service.metadata.annotations.as_ref();
    let annotation = annotations.and_then(|it| it.get("service.beta.kubernetes.io/load-balancer-source-ranges"));
    let ranges = Vec::from_iter(field.chain(annotation).flat_map(|it| it.split(',')).map(str::trim));
    let is_open = |address: IpAddr| ranges.contains(&if address.is_ipv4() { "0.0.0.0/0" } else { "::/0" });
    !ranges.is_empty() && !service.spec.iter().flat_map(cluster_ips).all(is_open)
}

pub(crate) fn cluster_ips(spec: &ServiceSpec) -> Vec<IpAddr> {
    spec.cluster_ips
        .iter()
        .flatten()
        .filter_map(|it| it.parse().ok())
        .collect()
}

/// The external addresses in a Service's status.
pub(crate) fn published(service: &Service) -> Vec<IpAddr> {
    let status = service.status.as_ref().and_then(|it| it.load_balancer.as_ref());
    let ingress = status.into_iter().flat_map(|it| it.ingress.iter().flatten());
    ingress.filter_map(|it| it.ip.as_ref()?.parse().ok()).collect()
}

/// One family of a Service.
struct Request<'a> {
    name: &'a Name,
    ipv4: bool,
    requested: Option<IpAddr>,
    current: Option<IpAddr>,
    address: Option<IpAddr>,
}

/// Updates the assignments, and outdates the Services that this changes. The status is the only lasting record, so a
/// Service keeps its address before another gets the one that it requests, and those come before all others.
pub fn assign(cluster: &mut Cluster) {
    let (pool, mut taken, mut requests) = (cluster.domain.pool(), used_by_others(cluster), requests(cluster));
    let mut take = |address: &IpAddr| pool.iter().any(|it| it.contains(address)) && taken.insert(*address);
    for it in &mut requests {
        let is_wanted = |current: &IpAddr| it.requested.is_none_or(|requested| requested == *current);
        it.address = it.current.filter(is_wanted).filter(&mut take);
    }
    for it in requests.iter_mut().filter(|it| it.address.is_none()) {
        it.address = it.requested.filter(&mut take);
    }
    for ipv4 in [true, false] {
        let prefixes = pool.iter().filter(|it| it.addr().is_ipv4() == ipv4);
        let mut candidates = prefixes.flat_map(|it| it.hosts().skip((!ipv4 && it.prefix_len() < 127).into()));
        let waiting = requests
            .iter_mut()
            .filter(|it| it.ipv4 == ipv4 && it.address.or(it.requested).is_none());
        waiting.for_each(|it| it.address = candidates.find(&mut take));
    }
    let mut assigned = BTreeMap::<Name, Vec<IpAddr>>::new();
    for it in requests {
        assigned.entry(it.name.clone()).or_default().extend(it.address);
    }
    let changed = assigned
        .iter()
        .filter(|(name, it)| cluster.assigned.get(name) != Some(it));
    cluster
        .outdated
        .extend(changed.map(|(name, _)| Source::Service(name.clone())));
    cluster.assigned = assigned;
}

fn requests(cluster: &Cluster) -> Vec<Request<'_>> {
    let mut requests = Vec::new();
    for (name, service) in &cluster.services {
        let Some(spec) = balanced(service).filter(|_| !is_restricted(service)) else {
            continue;
        };
        let current = cluster
            .assigned
            .get(name)
            .cloned()
            .unwrap_or_else(|| published(service));
        let requested = spec.load_balancer_ip.as_ref().and_then(|it| it.parse::<IpAddr>().ok());
        requests.extend(cluster_ips(spec).iter().map(IpAddr::is_ipv4).map(|ipv4| Request {
            name,
            ipv4,
            requested: requested.filter(|it| it.is_ipv4() == ipv4),
            current: current.iter().copied().find(|it| it.is_ipv4() == ipv4),
            address: None,
        }));
    }
    requests
}

fn used_by_others(cluster: &Cluster) -> BTreeSet<IpAddr> {
    let domain = &cluster.domain;
    let fields = ["snatAddresses", "virtualAddresses", "nextHops"];
    let gateway = domain
        .gateway()
        .into_iter()
        .flat_map(|it| fields.map(|field| it.prefixes(field)))
        .flatten();
    let floating = domain.all("FloatingIP").flat_map(|it| it.prefixes("address"));
    let balancers = domain.all(LOAD_BALANCER).flat_map(|it| it.prefixes("addresses"));
    let specs = cluster.services.values().filter_map(|it| it.spec.as_ref());
    let external = specs
        .flat_map(|it| it.external_ips.iter().flatten())
        .filter_map(|it| it.parse().ok());
    let addresses = gateway.chain(floating).chain(balancers).map(|it| it.addr());
    addresses.chain(external).collect()
}
