//! The status of gateways, load balancers and EVPN in `get` and `describe`.

use fabric_client::types::{Object, ObjectStatus};
use overlay::forwarding::backends::BackendState;
use overlay::object::load_balancer::{ServicePort, ServiceProtocol};
use serde::Deserialize as _;

use super::{grid, joined, section};

/// A load balancer's ports, such as `80:8080/tcp`.
pub(super) fn ports(object: &Object) -> Option<String> {
    let ports = Vec::<ServicePort>::deserialize(&object.spec["ports"])
        .ok()?
        .into_iter()
        .map(|it| {
            let protocol = if it.protocol == ServiceProtocol::Tcp {
                "tcp"
            } else {
                "udp"
            };
            format!("{}:{}/{protocol}", it.port.get(), it.target())
        });
    Some(joined(&Vec::from_iter(ports)))
}

pub(super) fn healthy(status: &ObjectStatus) -> String {
    let healthy = status.backends.iter().filter(|it| it.state == BackendState::Healthy);
    format!("{}/{}", healthy.count(), status.backends.len())
}

pub(super) fn sections(status: &ObjectStatus) -> String {
    let role = |name, state: &str| match state {
        _ if status.is_active(name) => "active",
        "down" | "unreachable" => "-",
        _ => "standby",
    };
    let nodes = status
        .nodes
        .iter()
        .map(|it| vec![it.name.clone(), it.state.clone(), role(&it.name, &it.state).to_owned()]);
    let ports = status
        .ports
        .iter()
        .map(|it| vec![it.endpoint.clone(), it.used.to_string(), it.allocated.to_string()]);
    let backends = status
        .backends
        .iter()
        .map(|it| vec![it.endpoint.clone(), it.address.clone(), it.state.as_str().to_owned()]);
    let announced = status
        .bgp
        .iter()
        .map(|it| vec![it.name.clone(), joined(&it.announced), joined(&it.standby)]);
    let learned = status.bgp.iter().flat_map(|node| {
        let routes = node.learned_routes.iter();
        let routes = routes.map(|it| vec![node.name.clone(), it.prefix.clone(), joined(&it.next_hops)]);
        let more = node.learned_count.saturating_sub(node.learned_routes.len());
        routes.chain((more > 0).then(|| vec![node.name.clone(), format!("{more} not shown")]))
    });
    let hosts = status.evpn.iter().flat_map(|it| &it.hosts);
    let hosts = hosts.map(|it| {
        vec![
            it.name.clone(),
            it.announced.to_string(),
            it.learned.to_string(),
            joined(&it.vteps),
        ]
    });
    let machines = status.evpn.iter().flat_map(|it| &it.machines);
    let machines = machines.map(|it| vec![it.mac.clone(), it.vtep.clone(), joined(&it.addresses)]);
    let sections = [
        ("Nodes", &["NODE", "STATE", "ROLE"][..], Vec::from_iter(nodes)),
        (
            "Announced prefixes",
            &["NODE", "READY", "LAST RESORT"],
            announced.collect(),
        ),
        ("Learned routes", &["NODE", "PREFIX", "NEXT HOPS"], learned.collect()),
        (
            "EVPN hosts",
            &["HOST", "ANNOUNCED", "LEARNED", "VTEPS"],
            hosts.collect(),
        ),
        ("External machines", &["MAC", "VTEP", "ADDRESSES"], machines.collect()),
        ("SNAT ports", &["ENDPOINT", "USED", "ALLOCATED"], ports.collect()),
        ("Backends", &["ENDPOINT", "ADDRESS", "STATE"], backends.collect()),
    ];
    sections
        .into_iter()
        .filter(|(.., rows)| !rows.is_empty())
        .map(|(title, header, rows)| section(title, &grid(header, rows)))
        .collect()
}
