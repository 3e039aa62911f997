//! Assigns the addresses of the gateway's pool to Services: those of type LoadBalancer, and those with `externalIPs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use kube::ResourceExt as _;

use crate::cluster::{Cluster, Name, Source};
use crate::domain::LOAD_BALANCER;

const CLASS: &str = "kube.fabric/gateway";
const RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// The Service's spec, if Fabric is responsible for its external addresses. Without a pool, those that name no class are left
/// to another controller.
pub(crate) fn balanced<'a>(cluster: &Cluster, service: &'a Service) -> Option<&'a ServiceSpec> {
    let spec = service.spec.as_ref()?;
    let is_ours = || match &spec.load_balancer_class {
        Some(class) => class == CLASS,
        None => !cluster.domain.pool().is_empty(),
    };
    (spec.type_.as_deref() == Some("LoadBalancer") && is_ours()).then_some(spec)
}

/// The clients that may use the addresses in the status; empty for all. As in kube-proxy, a family without a range is open.
pub(crate) fn source_ranges(service: &Service) -> Vec<IpNet> {
    let field = service
        .spec
        .iter()
        .flat_map(|spec| spec.load_balancer_source_ranges.iter().flatten());
    let annotation = service
        .annotations()
        .get(RANGES_ANNOTATION)
        .filter(|_| field.clone().next().is_none());
    let texts = field.chain(annotation).flat_map(|text| text.split(','));
    let mut ranges = Vec::from_iter(texts.filter_map(|text| Some(text.trim().parse::<IpNet>().ok()?.trunc())));
    let families = [IpNet::V4(Default::default()), IpNet::V6(Default::default())];
    for all in families {
        if !ranges.iter().any(|range| all.contains(range)) {
            ranges.push(all);
        }
    }
    if families.iter().all(|all| ranges.contains(all)) {
        ranges.clear();
    }
    ranges
}

pub(crate) fn is_restricted(service: &Service) -> bool {
    !source_ranges(service).is_empty()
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

/// The addresses that others have chosen: `externalIPs`, and those from another controller unless it proxies the traffic.
pub(crate) fn external_ips(cluster: &Cluster, service: &Service) -> Vec<IpAddr> {
    let Some(spec) = &service.spec else { return Vec::new() };
    let status = service.status.as_ref().filter(|_| balanced(cluster, service).is_none());
    let ingress = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let direct = ingress
        .into_iter()
        .flatten()
        .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
    let texts = spec
        .external_ips
        .iter()
        .flatten()
        .chain(direct.filter_map(|ingress| ingress.ip.as_ref()));
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// One family of a Service.
struct Request<'a> {
    name: &'a Name,
    spec: &'a ServiceSpec,
    ipv4: bool,
    requested: Option<IpAddr>,
    current: Option<IpAddr>,
    address: Option<IpAddr>,
}

/// The use of the pool. Services may share an address if their ports differ.
struct Usage<'a> {
    pool: &'a [IpNet],
    /// The addresses of Fabric's other objects.
    reserved: BTreeSet<IpAddr>,
    /// The Service that has each protocol and port of an address.
    ports: BTreeMap<IpAddr, BTreeMap<(&'a str, i32), &'a Name>>,
}

impl<'a> Usage<'a> {
    /// Takes the Service's ports on an address, if all are free or its own.
    fn claim(&mut self, address: IpAddr, name: &'a Name, spec: &'a ServiceSpec) -> bool {
        self.pool.iter().any(|prefix| prefix.contains(&address)) && self.claim_anywhere(address, name, spec)
    }

    /// The same for an address that may lie outside the pool.
    fn claim_anywhere(&mut self, address: IpAddr, name: &'a Name, spec: &'a ServiceSpec) -> bool {
        if self.reserved.contains(&address) {
            return false;
        }
        let wanted = spec
            .ports
            .iter()
            .flatten()
            .map(|it| (it.protocol.as_deref().unwrap_or("TCP"), it.port));
        let used = self.ports.entry(address).or_default();
        let is_free = wanted.clone().all(|port| used.get(&port).is_none_or(|it| *it == name));
        if is_free {
            used.extend(wanted.map(|port| (port, name)));
        }
        is_free
    }
}

/// Updates the assignments, and outdates the Services that this changes. The status is the only lasting record, so a
/// Service keeps its address before others get those that they name. The remaining Services get unused addresses.
pub fn assign(cluster: &mut Cluster) {
    if std::mem::replace(&mut cluster.is_pool_assigned, true) {
        return;
    }
    let (pool, services) = (cluster.domain.pool(), external_services(cluster));
    let mut requests = requests(cluster, &services);
    let mut usage = Usage {
        pool: &pool,
        reserved: used_by_others(cluster),
        ports: BTreeMap::new(),
    };
    for it in &mut requests {
        let is_wanted = |current: &IpAddr| it.requested.is_none_or(|requested| requested == *current);
        it.address = it
            .current
            .filter(|current| is_wanted(current) && usage.claim(*current, it.name, it.spec));
    }
    // A Service that is edited must not displace a younger one.
    for &(name, service) in &services {
        for (spec, address) in service
            .spec
            .iter()
            .flat_map(|spec| external_ips(cluster, service).into_iter().map(move |it| (spec, it)))
        {
            if cluster.external_ips.get(name).is_some_and(|it| it.contains(&address)) {
                usage.claim_anywhere(address, name, spec);
            }
        }
    }
    let mut served = BTreeMap::<Name, Vec<IpAddr>>::new();
    for &(name, service) in &services {
        let claimed = service
            .spec
            .iter()
            .flat_map(|spec| external_ips(cluster, service).into_iter().map(move |it| (it, spec)));
        let claimed = claimed.filter(|(address, spec)| usage.claim_anywhere(*address, name, spec));
        served.insert(name.clone(), claimed.map(|(address, _)| address).collect());
    }
    for it in requests.iter_mut().filter(|it| it.address.is_none()) {
        it.address = it.requested.filter(|address| usage.claim(*address, it.name, it.spec));
    }
    for ipv4 in [true, false] {
        let prefixes = pool.iter().filter(|it| it.addr().is_ipv4() == ipv4);
        let mut candidates = prefixes.flat_map(|it| it.hosts().skip((!ipv4 && it.prefix_len() < 127).into()));
        let waiting = requests
            .iter_mut()
            .filter(|it| it.ipv4 == ipv4 && it.address.or(it.requested).is_none());
        for it in waiting {
            it.address = candidates
                .find(|address| !usage.ports.contains_key(address) && usage.claim(*address, it.name, it.spec));
        }
    }
    let mut assigned = BTreeMap::<Name, Vec<IpAddr>>::new();
    for it in requests {
        assigned.entry(it.name.clone()).or_default().extend(it.address);
    }
    for (old, new) in [(&mut cluster.assigned, assigned), (&mut cluster.external_ips, served)] {
        let changed = new.iter().filter(|(name, it)| old.get(name) != Some(it));
        cluster
            .outdated
            .extend(changed.map(|(name, _)| Source::Service(name.clone())));
        *old = new;
    }
}

/// The Services that want addresses of the pool, oldest first, so that a new one displaces none.
fn external_services(cluster: &Cluster) -> Vec<(&Name, &Service)> {
    let is_external = |it: &Service| balanced(cluster, it).is_some() || !external_ips(cluster, it).is_empty();
    let mut services = Vec::from_iter(cluster.services.iter().filter(|(_, it)| is_external(it)));
    services.sort_by_key(|(_, it)| &it.metadata.creation_timestamp);
    services
}

fn requests<'a>(cluster: &Cluster, services: &[(&'a Name, &'a Service)]) -> Vec<Request<'a>> {
    let mut requests = Vec::new();
    for &(name, service) in services {
        let Some(spec) =
            balanced(cluster, service).filter(|_| !(cluster.is_before_version_8 && is_restricted(service)))
        else {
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
            spec,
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
    gateway.chain(floating).chain(balancers).map(|it| it.addr()).collect()
}
