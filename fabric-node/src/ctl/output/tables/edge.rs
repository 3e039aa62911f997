//! The status of gateways and load balancers in `get` and `describe`.

use overlay::forwarding::backends::BackendState;
use overlay::object::load_balancer::{ServicePort, ServiceProtocol};
use serde::Deserialize as _;

use super::{grid, joined, section};
use crate::api::types::{Object, ObjectStatus};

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
        _ if status.active.as_ref() == Some(name) => "active",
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
    let sections = [
        ("Nodes", ["NODE", "STATE", "ROLE"], Vec::from_iter(nodes)),
        ("SNAT ports", ["ENDPOINT", "USED", "ALLOCATED"], ports.collect()),
        ("Backends", ["ENDPOINT", "ADDRESS", "STATE"], backends.collect()),
    ];
    sections
        .into_iter()
        .filter(|(.., rows)| !rows.is_empty())
        .map(|(title, header, rows)| section(title, &grid(&header, rows)))
        .collect()
}
